// A worker process that uses the lock of a JavaScript library. ../src/job.rs describes what it must do.

const fs = require("node:fs");
const readline = require("node:readline/promises");
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");

const [name, url, expiry] = [process.argv[2], process.argv[3], Number(process.argv[4])];
const tried = 100;
const client = new Redis(url);
const now = process.hrtime.bigint;

// Each entry returns a function that waits for the lock, and returns the function that releases it.
const libraries = {
  redlock() {
    const Redlock = require("redlock");
    const settings = { driftFactor: 0.01, retryCount: 10, retryDelay: 200, retryJitter: 200 };
    const redlock = new Redlock([client], settings);
    return async (key) => {
      for (;;) {
        try {
          const lock = await redlock.lock(key, expiry);
          return () => lock.unlock();
        } catch (error) {
          // All ten attempts have failed. Try again, because the other libraries wait without a limit.
          if (error.name !== "LockError") throw error;
        }
      }
    };
  },
  "redis-semaphore"() {
    const { Mutex } = require("redis-semaphore");
    return async (key) => {
      let lost;
      const onLockLost = (error) => (lost = error);
      const mutex = new Mutex(client, key, { lockTimeout: expiry, acquireTimeout: 1e9, onLockLost });
      await mutex.acquire();
      return async () => {
        await mutex.release();
        if (lost) throw lost;
      };
    };
  },
};

async function takePart(lock, job, number, done, asked) {
  const key = job.own_keys ? `${job.key}-${number}` : job.key;
  await sleep(Math.max(0, Number(BigInt(job.from) - now())) / 1e6);
  for (let times = 0; job.times === 0 || times < job.times; times++) {
    const since = (asked[number] = now());
    const unlock = await lock(job.new_keys ? `${key}-${times}` : key);
    const entered = now();
    if (job.section) await sleep(job.section / 1e3);
    const left = now();
    let told = 0n;
    await unlock().catch(() => (told = 1n));
    done.push([BigInt(number), since, entered, left, now(), told]);
    asked[number] = 0n;
    const [least, most] = job.away;
    if (most) await sleep((least + Math.random() * (most - least)) / 1e3);
  }
}

async function main() {
  const lock = libraries[name]();
  for (let cycle = 0; cycle < tried; cycle++) await (await lock(`tried-${process.pid}`))();
  // By its path, since a package need not export its manifest.
  console.log(`ready ${require(`${process.env.NODE_PATH}/${name}/package.json`).version}`);
  const lines = readline.createInterface({ input: process.stdin });
  const job = JSON.parse((await lines[Symbol.asyncIterator]().next()).value);
  const [done, asked] = [[], Array(job.tasks).fill(0n)];
  const tasks = asked.map((_, number) => takePart(lock, job, number, done, asked));
  await Promise.race([Promise.all(tasks), sleep(Number(BigInt(job.until) - now()) / 1e6)]);
  const waiting = [...asked.entries()].filter(([, since]) => since);
  const unserved = waiting.map(([number, since]) => [BigInt(number), since, 0n, 0n, 0n, 0n]);
  const history = BigUint64Array.from([...done, ...unserved].flat());
  fs.writeFileSync(job.history, new Uint8Array(history.buffer));
  process.exit(0);
}

main();
