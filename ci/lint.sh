#!/usr/bin/env bash
# Checks the format, runs clippy and rustdoc on all code, tests included, and compares rustc's errors with their snapshots.
# Each Rust release changes these, so the compiler is pinned. Installs what the build needs.
#
#   ci/lint.sh format clippy   only the steps whose names have these prefixes

# shellcheck source=ci/steps.sh
source "$(dirname "${BASH_SOURCE[0]}")/steps.sh"
# shellcheck source=ci/tools.sh
source ci/tools.sh

# This script starts no server, and must not end the processes of tests that run beside it.
running() { :; }

# Including an example gives the dependencies the same features as for clippy, so they are not rebuilt.
document() { RUSTDOCFLAGS="--deny warnings" cargo doc "${all[@]}" --no-deps --lib --example guard "$@"; }

# Checks the pages as docs.rs shows them. With private items, links to hidden ones would work.
public_links() {
    rm -rf "$target/doc"
    document
    python3 ci/links.py "$target/doc/lockattr"
}

with_nextest() {
    if ! has cargo-nextest; then ci/server.sh cargo-nextest; fi
    nextest "$@"
}

step "build tools" 600 build_tools
pinned=1.100
# With the standard library's sources installed, errors quote them.
if [[ $(rustc --version) != "rustc $pinned."* ]] || [ -d "$(rustc --print sysroot)/lib/rustlib/src" ]; then
    use_rust "$pinned"
fi
only=("$@")
step "format" 60 cargo fmt --all --check
# Select tests by pattern, since `--tests` skips those that are run by a separate command.
step "clippy" 1200 cargo clippy "${all[@]}" --lib --bins --examples --benches --test '*' -- --deny warnings
step "documentation" 900 document --document-private-items
step "links" 900 public_links
step "compiler errors" 900 cargo test "${all[@]}" --test rustc
step "pinned tests" 1800 with_nextest --profile pinned --run-ignored only
if [ ${#summary[@]} = 1 ]; then
    echo "no step begins with \`$*\`"
    exit 2
fi
