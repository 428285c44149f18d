#!/usr/bin/env python3
"""Builds writer.rs against earlier releases, and saves the records that it leaves in dumps/, for tests/on_servers/formats.

    tests/formats/record.py RELEASE…

It needs Linux, the repository's history, the servers of ci/test.sh, and sqlite3, psql, pg_dump, mariadb and
mariadb-dump.

A dump differs from the store's contents in three ways. Times that were minutes or more ahead are moved by a century, so
that leases stay live: one that ends more than one TTL ahead counts for one TTL. On a store without a clock, so are
the tokens of a group's minimum holds. SQLite's boot ID is a placeholder, whose clock starts with the writer.
The system identifier in the key of PostgreSQL's marker is a placeholder too.
"""

import datetime
import json
import pathlib
import re
import shutil
import subprocess
import sys
import time

# Each release that introduced a format: its commit, stores, and the writer's groups of states.
RELEASES = {
    "0.1.0": ("d75f702", "sqlite redis postgres mysql mongodb", "locks"),
    "0.1.1": ("c73f257", "etcd zookeeper", "locks"),
    "0.1.2": ("1abb116", "kubernetes sqlite redis", "locks tickets waiters"),
    "0.1.3": ("635c1db", "sqlite redis postgres", "tickets reruns waiters"),
    "0.1.4": ("6f87945f", "s3", "locks tickets reruns"),
    "0.1.5": ("daac31a1", "redis etcd", "waiters"),
    "0.1.11": ("e01868d7", "nats postgres mysql", "locks tickets reruns one-off"),
    "0.1.13": ("824bf661", "sqlite redis", "pause"),
    "0.1.14": ("c842f947", "sqlite redis", "outcomes"),
    "0.1.15": ("5c803625", "dynamodb nats sqlite", "locks tickets reruns one-off pause outcomes"),
    "0.2.0": ("5c40c445", "redis postgres mysql", "locks marker"),
    "0.3.0": (
        "9c3ae5a2",
        "sqlite redis postgres mysql mongodb etcd zookeeper kubernetes s3 nats dynamodb",
        "locks tickets reruns one-off pause outcomes counts notes",
    ),
}
WITHOUT_CLOCK = ("etcd", "zookeeper", "kubernetes", "s3", "nats", "dynamodb")
HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parent.parent
CENTURY = 36500 * 86400
# Longer than a writer runs, and shorter than its leases.
SOON = 300


def output(*command):
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout


def build(target, directory, source, dependencies, features=()):
    """Depending on tests/drivers reuses the dependencies that the other checks have compiled."""
    name = f"lockattr-{source}-{directory.parent.name}"
    directory.mkdir(parents=True, exist_ok=True)
    shutil.copy(ROOT / "Cargo.lock", directory)
    (directory / "Cargo.toml").write_text(f"""
        package = {{ name = "{name}", edition = "2024" }}
        bin = [{{ name = "{name}", path = "{HERE / source}.rs" }}]
        lints.rust = {{ unexpected_cfgs = "allow", unused = "allow" }}
        profile.dev.debug = false
        [workspace]
        [dependencies]
        lockattr-drivers.path = "{ROOT}/tests/drivers"
        tokio = {{ version = "1", features = ["macros", "rt", "time"] }}
        {dependencies}
    """)
    flags = [f'--cfg=feature="{feature}"' for feature in features]
    output("cargo", "rustc", "--manifest-path", directory / "Cargo.toml", "--target-dir", target, "--", *flags)
    return target / "debug" / name


def build_recorder(target):
    drivers = ["data-encoding", "mongodb", "redis", "serde_json", "tempfile", "zookeeper-client"]
    dependencies = [f'{name} = {{ version = "*", default-features = false }}' for name in drivers]
    dependencies.append(f'lockattr-servers = {{ path = "{ROOT}/tests/servers", features = ["mongodb"] }}')
    return build(target, target / "formats/current/recorder", "recorder", "\n".join(dependencies))


def build_writer(target, commit, stores, groups):
    sources = target / "formats" / commit
    sources.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x", "-C", sources], input=output("git", "archive", commit), check=True)
    # Cargo tells packages apart by name and version, and the manifests of the first two releases both say 0.1.0.
    manifest = sources / "Cargo.toml"
    manifest.write_text(re.sub(r'"(=?)0\.1\.0"', rf'"\g<1>0.0.1-{commit}"', manifest.read_text()))
    features = [*stores, "cron"] if "notes" in groups else stores
    dependency = f'lockattr = {{ path = "..", features = {json.dumps(features)} }}'
    return build(target, sources / "writer", "writer", dependency, groups)


def postpone(dump, started):
    """Moves the Unix times and dates that lie ahead, and DynamoDB's time of writing, from which its leases count."""

    def number(match):
        per_second = 10 ** (len(match[0]) - 10)
        is_ahead = started + SOON < int(match[0]) / per_second < started + CENTURY / 50
        return str(int(match[0]) + is_ahead * CENTURY * per_second)

    def date(match):
        moment = datetime.datetime.fromisoformat(match[0] + "+00:00")
        is_ahead = moment.timestamp() > started + SOON
        return f"{moment + datetime.timedelta(seconds=is_ahead * CENTURY):%Y-%m-%d %H:%M:%S}"

    def hex_group(match):
        return "0x" + postpone(bytes.fromhex(match[1]).decode(), started).encode().hex().upper()

    dump = re.sub(r"(?<![\w-])\d{13}(\d{3}){0,2}\b", number, dump)
    dump = re.sub(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d", date, dump)
    dump = re.sub(r'(?<="lockattr_written_ms":\{"N":")\d+', lambda match: str(int(match[0]) + CENTURY * 1000), dump)
    return re.sub(rf"0x({b'lockattr group '.hex().upper()}\w*)", hex_group, dump)


def postpone_holds(dump: str) -> str:
    """Moves the tokens of a group's minimum holds, by which a store without a clock ends them."""
    return re.sub(r"(?<=\\n- )\d{16}(?= )", lambda match: str(int(match[0]) + CENTURY * 10**6), dump)


def detach_from_boot(dump, started):
    def number(match):
        elapsed = int(match[0]) - started
        return str(elapsed + (elapsed > SOON * 10**9) * CENTURY * 10**9) if 0 <= elapsed < 3 * SOON * 10**9 else match[0]

    dump = dump.replace(pathlib.Path("/proc/sys/kernel/random/boot_id").read_text().strip(), "BOOT_ID")
    return re.sub(r"(?<=[, ])\d{10,}(?=[, ])", number, dump)


def record(recorder, writer, directory, store, groups):
    started, uptime = time.time(), time.clock_gettime_ns(time.CLOCK_BOOTTIME)
    output(recorder, directory, store, writer, *groups)
    (path,) = (path for path in directory.glob(f"{store}.*") if path.suffix != ".tickets")
    dump = postpone(path.read_text(), started)
    if store in WITHOUT_CLOCK:
        dump = postpone_holds(dump)
    if store == "sqlite":
        dump = detach_from_boot(dump, uptime)
    if store == "postgres":
        dump = re.sub(r"(?<='\x01server:)-?\d+", "SYSTEM_ID", dump)
    # Comments, and commands for the dump program's own client.
    path.write_text(re.sub(r"(?m)^(--.*|\\.*|/\*.*|SET .*|)\n", "", dump))


def main(releases):
    target = pathlib.Path(json.loads(output("cargo", "metadata", "--format-version=1", "--no-deps"))["target_directory"])
    recorder = build_recorder(target)
    for release in releases:
        commit, stores, groups = RELEASES[release]
        writer = build_writer(target, commit, stores.split(), groups.split())
        directory = HERE / "dumps" / release
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        (directory / "groups").write_text(groups + "\n")
        for store in stores.split():
            record(recorder, writer, directory, store, groups.split())


if __name__ == "__main__":
    if not sys.argv[1:] or set(sys.argv[1:]) - set(RELEASES):
        sys.exit(f"name some of these releases: {' '.join(RELEASES)}")
    main(sys.argv[1:])
