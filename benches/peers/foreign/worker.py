"""A worker process that uses the lock of a Python library; see ../src/job.rs. Its tasks are threads."""

import json
import os
import random
import struct
import sys
import threading
import time
from importlib.metadata import version

import redis
import redis_lock

NAME, URL, EXPIRY = sys.argv[1], sys.argv[2], int(sys.argv[3]) / 1000
TRIED = 100
client = redis.Redis.from_url(URL)


def lock_of_redis_py(key):
    return client.lock(key, timeout=EXPIRY)


def lock_of_python_redis_lock(key):
    return redis_lock.Lock(client, key, expire=int(EXPIRY))


new_lock = {"redis-py": lock_of_redis_py, "python-redis-lock": lock_of_python_redis_lock}[NAME]
now = time.monotonic_ns


def take_part(job, number, done, asked):
    key = f"{job['key']}-{number}" if job["own_keys"] else job["key"]
    time.sleep(max(0, job["from"] - now()) / 1e9)
    times = 0
    while job["times"] == 0 or times < job["times"]:
        asked[number] = since = now()
        lock = new_lock(f"{key}-{times}" if job["new_keys"] else key)
        lock.acquire()
        entered = now()
        if job["section"]:
            time.sleep(job["section"] / 1e6)
        left, told = now(), 0
        try:
            lock.release()
        except Exception:
            told = 1
        done.append((number, since, entered, left, now(), told))
        asked[number] = 0
        times += 1
        if job["away"][1]:
            time.sleep(random.uniform(*job["away"]) / 1e6)


def main():
    for _ in range(TRIED):
        lock = new_lock(f"tried-{os.getpid()}")
        lock.acquire()
        lock.release()
    print("ready", version({"redis-py": "redis"}.get(NAME, NAME)), flush=True)
    job = json.loads(sys.stdin.readline())
    done, asked = [], [0] * job["tasks"]
    tasks = [
        threading.Thread(target=take_part, args=(job, number, done, asked), daemon=True)
        for number in range(job["tasks"])
    ]
    for task in tasks:
        task.start()
    for task in tasks:
        task.join(max(0, job["until"] - now()) / 1e9)
    waiting = [(number, since, 0, 0, 0, 0) for number, since in enumerate(asked) if since]
    with open(job["history"], "wb") as history:
        for section in done + waiting:
            history.write(struct.pack("<6Q", *section))
    # Do not wait for the threads: some may still be waiting for a lock.
    os._exit(0)


main()
