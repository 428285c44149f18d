"""Tests the mutants that cargo-mutants lists. Start it with ci/mutants.sh. Needs Linux and Python 3.11.

One build per mutant would take hours. So in a copy of the tree, each function becomes a `match` with an arm for each of
its mutants, and an environment variable selects the arm.

No verdict depends on wall time, because a busy machine would then catch mutants that no test does.
"""

import argparse
import json
import os
import re
import resource
import select
import signal
import subprocess
import sys
import tomllib
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from typing import Any

PACKAGE = "lockattr-runtime"
CONFIG = tomllib.loads(Path(".cargo/mutants.toml").read_text())
OUT = Path("target/mutants").resolve()
TREE, LOG, RESULTS = OUT / "tree", OUT / "test.log", OUT / "results.json"
SETTLED = ("caught", "unviable")

# A test loops forever if it needs this many times the CPU time of its unmutated run, plus the margin.
CPU_FACTOR, CPU_MARGIN_SECONDS = 20, 2
BASELINE_CPU_SECONDS = 120
# A test is deadlocked if it is asleep and has used no CPU time in this many consecutive samples.
IDLE_SAMPLES, SAMPLE_SECONDS = 50, 0.1
MEMORY_BYTES = 2 << 30

SELECTOR = """
fn selected_mutant() -> usize {
    static ID: std::sync::OnceLock<usize> = std::sync::OnceLock::new();
    *ID.get_or_init(|| std::env::var("LOCKATTR_MUTANT").unwrap().parse().unwrap())
}
"""

Span = tuple[int, int]


@dataclass(frozen=True)
class Mutant:
    id: int
    name: str
    file: str
    span: Span
    replacement: str
    body: Span | None  # The enclosing function's body, or `None` if it cannot be switched at run time.


def output(*command: str) -> str:
    return subprocess.check_output(command, text=True)


def offsets(source: str, span: dict[str, dict[str, int]]) -> Span:
    starts = [0, *(newline.end() for newline in re.finditer("\n", source))]
    start, end = (starts[at["line"] - 1] + at["column"] - 1 for at in (span["start"], span["end"]))
    return start, end


def list_mutants() -> list[Mutant]:
    def listed(*options: str) -> Any:
        return json.loads(output("cargo", "mutants", "--package", PACKAGE, "--list", "--json", *options))

    wanted = listed()
    sources = {entry["file"]: Path(entry["file"]).read_text() for entry in wanted}
    bodies: dict[tuple[str, str], Span] = {}
    # Only a mutant that replaces a whole body gives its span, and the configuration may exclude that one.
    for entry in listed("--no-config", *(f"--file={file}" for file in sources)):
        if entry["genre"] == "FnValue":
            source, function = sources[entry["file"]], entry["function"]
            body = offsets(source, entry["span"])
            signature = source[offsets(source, function["span"])[0] : body[0]]
            # A `const fn` cannot read the environment, and the arms of an `impl Trait` would differ in type.
            if "const fn" not in signature and not re.search(r"\bimpl\b", function["return_type"]):
                bodies[entry["file"], str(function)] = body
    mutants = []
    for number, entry in enumerate(wanted, 1):
        file = entry["file"]
        span, enclosing = offsets(sources[file], entry["span"]), bodies.get((file, str(entry["function"])))
        mutants.append(Mutant(number, entry["name"], file, span, f" {entry['replacement']} ", enclosing))
    return mutants


def write(file: str, content: bytes) -> None:
    """Leaves an unchanged file alone, so that Cargo does not rebuild it."""
    path = TREE / file
    if not path.exists() or path.read_bytes() != content:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)


def copy_tree() -> None:
    listed = output("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0")
    files = {file for file in listed if Path(file).is_file()}
    for path in list(TREE.rglob("*.rs")):
        if str(path.relative_to(TREE)) not in files:
            path.unlink()
    for file in files:
        write(file, Path(file).read_bytes() + (SELECTOR.encode() if file == f"{PACKAGE}/src/lib.rs" else b""))


def write_switches(file: str, mutants: list[Mutant]) -> dict[Mutant, range]:
    """Returns the lines of each mutant's arm."""
    source, text, done, arms = Path(file).read_text(), "", 0, {}
    for start, end in sorted({mutant.body for mutant in mutants if mutant.body}):
        assert done <= start, f"{file}: nested functions are not supported"
        text += source[done:start] + "match crate::selected_mutant() {\n"
        for mutant in (mutant for mutant in mutants if mutant.body == (start, end)):
            first = text.count("\n") + 1
            body = source[start : mutant.span[0]] + mutant.replacement + source[mutant.span[1] : end]
            # With `return`, a wrong type is reported in its own arm, rather than in the next.
            text += f"{mutant.id} => return {{ {body} }},\n"
            arms[mutant] = range(first, text.count("\n") + 1)
        text += f"_ => {{ {source[start:end]} }} }}"
        done = end
    write(file, (text + source[done:]).encode())
    return arms


def build() -> tuple[str, list[Any]]:
    """Returns the test binary, or else the compiler's errors."""
    command = ["cargo", "test", "--no-run", "--message-format=json", "--package", PACKAGE]
    env = os.environ | {"CARGO_TARGET_DIR": str(OUT / "build"), "CARGO_INCREMENTAL": "1"}
    # A lint must not make a mutant unviable.
    env["RUSTFLAGS"] = "--cap-lints=allow"
    cargo = subprocess.run(command + CONFIG["additional_cargo_args"], cwd=TREE, env=env, capture_output=True)
    lines = [json.loads(line) for line in cargo.stdout.splitlines()]
    if cargo.returncode == 0:
        return next(line["executable"] for line in lines if line.get("executable")), []
    messages = [line["message"] for line in lines if "message" in line]
    errors = [message for message in messages if message["level"] == "error" and message["spans"]]
    if not errors:
        sys.exit(cargo.stderr.decode())
    return "", errors


def build_switches(mutants: list[Mutant]) -> tuple[str, dict[Mutant, str]]:
    """Returns the test binary, and the error of each mutant that had to be left out."""
    unviable: dict[Mutant, str] = {}
    while True:
        arms: dict[Mutant, range] = {}
        for file in {mutant.file for mutant in mutants}:
            arms |= write_switches(file, [m for m in mutants if m.file == file and m not in unviable])
        binary, errors = build()
        if binary:
            return binary, unviable
        for error in errors:
            span = next(span for span in error["spans"] if span["is_primary"])
            while span["expansion"]:
                span = span["expansion"]["span"]
            culprits = [m for m in arms if m.file == span["file_name"] and span["line_start"] in arms[m]]
            if not culprits:
                sys.exit(f"no mutant explains this:\n{error['rendered']}")
            unviable[culprits[0]] = error["message"]


def cpu_ticks_if_asleep(pid: int) -> int | None:
    """`None` if a thread runs, waits for a core or a disk, is stopped, or has just ended."""
    try:
        threads = [path.read_text().rpartition(")")[2].split() for path in Path(f"/proc/{pid}/task").glob("*/stat")]
    except OSError:
        return None
    if any(fields[0] != "S" for fields in threads):
        return None
    return sum(int(fields[11]) + int(fields[12]) for fields in threads)


def run_test(binary: str, test: str, mutant_id: int, cpu_seconds: int) -> tuple[str | None, float]:
    """Returns how the test failed, if it did, and its CPU time."""
    env = os.environ | {"LOCKATTR_MUTANT": str(mutant_id), "RUST_BACKTRACE": "0"}
    limits = ["prlimit", f"--cpu={cpu_seconds}:", f"--data={MEMORY_BYTES}", "--core=0"]
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    with LOG.open("w") as log:
        process = subprocess.Popen([*limits, binary, "--exact", test], env=env, stdout=log, stderr=log)
    try:
        idle, ticks = 0, None
        with open(os.pidfd_open(process.pid), "rb", buffering=0) as ended:
            while not select.select([ended], [], [], SAMPLE_SECONDS)[0]:
                previous, ticks = ticks, cpu_ticks_if_asleep(process.pid)
                idle = idle + 1 if ticks is not None and ticks == previous else 0
                if idle == IDLE_SAMPLES:
                    return "deadlocks", 0
    finally:
        process.kill()
        status = process.wait()
    failures = {0: None, 101: "fails", -signal.SIGXCPU: "loops", -signal.SIGABRT: "aborts"}
    if status not in failures:
        sys.exit(f"{test} ended with status {status}, which says nothing about the mutant; see {LOG}")
    return failures[status], sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before


def measure_baseline(binary: str) -> dict[str, float]:
    """Returns the CPU time of each test."""
    filters = [argument for argument in CONFIG["additional_cargo_test_args"] if argument != "--"]
    baseline = {}
    for test in re.findall(r"^(.*): test$", output(binary, "--list", *filters), re.MULTILINE):
        failure, baseline[test] = run_test(binary, test, 0, BASELINE_CPU_SECONDS)
        if failure:
            sys.exit(f"{test} {failure} without a mutant:\n{LOG.read_text()}")
    return baseline


def judge(binary: str, mutant: Mutant, baseline: dict[str, float]) -> str:
    module = mutant.file.removeprefix(f"{PACKAGE}/src/").removesuffix(".rs").split("/")

    def nearest_then_quickest(test: str) -> tuple[int, float]:
        return -len(os.path.commonprefix([module, test.split("::")])), baseline[test]

    for test in sorted(baseline, key=nearest_then_quickest):
        failure, _ = run_test(binary, test, mutant.id, round(baseline[test] * CPU_FACTOR) + CPU_MARGIN_SECONDS)
        if failure:
            return f"caught: {test} {failure}"
    return "survived"


def rebuild_and_judge(mutant: Mutant, baseline: dict[str, float]) -> str:
    copy_tree()
    source = Path(mutant.file).read_text()
    write(mutant.file, (source[: mutant.span[0]] + mutant.replacement + source[mutant.span[1] :]).encode())
    binary, errors = build()
    return judge(binary, mutant, baseline) if binary else f"not run: {errors[0]['message']}"


def main() -> None:
    parser = argparse.ArgumentParser(prog="ci/mutants.sh")
    parser.add_argument("--iterate", action="store_true", help="skip mutants that were caught or unviable before")
    earlier = json.loads(RESULTS.read_text()) if parser.parse_args().iterate and RESULTS.exists() else {}
    mutants = list_mutants()
    results: dict[str, str] = {mutant.name: earlier.get(mutant.name, "not run") for mutant in mutants}
    mutants = [mutant for mutant in mutants if not results[mutant.name].startswith(SETTLED)]
    copy_tree()
    binary, unviable = build_switches(mutants)
    baseline = measure_baseline(binary)
    print(f"{len(mutants)} mutants, {len(baseline)} tests", flush=True)
    # Rebuilds come last, because they overwrite the binary.
    for mutant in sorted(mutants, key=lambda mutant: mutant.body is None):
        if mutant in unviable:
            result = f"unviable: {unviable[mutant]}"
        else:
            result = judge(binary, mutant, baseline) if mutant.body else rebuild_and_judge(mutant, baseline)
        results[mutant.name] = result
        RESULTS.write_text(json.dumps(results, indent=1))
        if not result.startswith(SETTLED):
            print(f"{mutant.name}: {result}", flush=True)
    counts = Counter(result.partition(":")[0] for result in results.values())
    print(", ".join(f"{count} {verdict}" for verdict, count in counts.most_common()))
    sys.exit(any(verdict not in SETTLED for verdict in counts))


if __name__ == "__main__":
    main()
