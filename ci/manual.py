#!/usr/bin/env python3
"""Checks that the examples of the manual and the API reference compile on editions 2021 and 2024, and that their
free `async fn`s can be spawned. A doc test shows neither.

usage: ci/manual.py CARGO_OPTION…
"""
import re
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

# `isolate` is bound to its thread on purpose, and `conformance!` needs a module.
SKIPPED = re.compile(r"isolate|conformance!")
# The tutorial's blocks are `ignore`d, since they are the parts of this file.
PROGRAMS = ["examples/shop.rs"]
PRELUDE = """#![allow(warnings)]
trait Spawnable<Arguments> {}
macro_rules! arities {
    ($(($($A:ident)*))*) => {$(impl<F: FnOnce($($A),*) -> R, R: Send, $($A),*> Spawnable<($($A,)*)> for F {})*};
}
arities!(() (A) (A B) (A B C) (A B C D) (A B C D E));
fn spawnable<A>(_: impl Spawnable<A>) {}
fn main() {}
"""


def examples(path: Path) -> list[tuple[int, str]]:
    """The line and the code of each example that rustdoc compiles."""
    text = path.read_text()
    if path.suffix == ".rs":
        lines = (re.match(r" *//[/!] ?(.*)", line) for line in text.splitlines())
        text = "\n".join(line[1] if line else "" for line in lines)

    found = []
    for block in re.finditer(r"^```(.*)\n((?s:.*?))^```", text, re.M):
        tags = block[1].split(",")
        is_rust = tags[0] in ("rust", "no_run") or (tags == [""] and path.suffix == ".rs")
        if is_rust and not {"ignore", "compile_fail"} & set(tags):
            found.append((text.count("\n", 0, block.start()) + 1, re.sub(r"(?m)^ *#( |$)", "", block[2])))
    return found


def checked(code: str, location: str) -> str:
    """The example in a closure, with a check of each function. Empty if it has no `async fn`."""
    code = re.sub(r"#\[(tokio::|cfg\(feature).*?\] *|extern crate lockattr_runtime.*", "", code)
    functions = re.findall(r"^(?:pub )?async fn (\w+)(.*)", code, re.M)
    checks = [f"spawnable({name}); // {location}\n" for name, rest in functions if not re.match(r"<|.*: &?impl ", rest)]
    return f"let _ = || {{\n{''.join(checks)}{code}}};\n" if functions and not SKIPPED.search(code) else ""


def dependency_flags(options: list[str]) -> list[str]:
    """The flags that Cargo gives an example, which it shows only while it compiles one."""
    Path("examples/guard.rs").touch()
    command = ["cargo", "build", *options, "--example", "guard", "--verbose", "--color=never"]
    log = subprocess.run(command, check=True, stderr=subprocess.PIPE, text=True).stderr
    words = shlex.split(re.search(r"Running `(.*--crate-name guard .*)`", log)[1])
    return [word for pair in zip(words, words[1:]) if pair[0] in ("--extern", "-L") for word in pair]


def main() -> None:
    pages = [Path("README.md")]
    for directory in ("docs", "src", "lockattr-runtime/src"):
        pages += sorted(path for path in Path(directory).rglob("*") if path.suffix in (".md", ".rs"))
    body = "".join(checked(code, f"{page}:{line}") for page in pages for line, code in examples(page))
    count = body.count("spawnable(")
    assert count > 100, f"only {count} functions were found"

    flags = dependency_flags(sys.argv[1:])
    with tempfile.TemporaryDirectory() as directory:
        manual = Path(directory, "manual.rs")
        manual.write_text(f"{PRELUDE}fn examples() {{\n{body}}}\n")
        for edition in ("2021", "2024"):
            for source in (manual, *PROGRAMS):
                command = ["rustc", "--edition", edition, "--emit=metadata", "--out-dir", directory, source, *flags]
                if subprocess.run(command).returncode != 0:
                    sys.exit(f"An example fails on edition {edition}.")
    print(f"{count} functions can be spawned on both editions.")


main()
