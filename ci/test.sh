#!/usr/bin/env bash
# The checks that every change must pass; full.sh has the rest. Needs a Rust toolchain; what else it uses it
# installs, and it starts and ends the servers it needs on ports of their own. Fails at the first step that fails.

# shellcheck source=ci/steps.sh
source "$(dirname "${BASH_SOURCE[0]}")/steps.sh"
# shellcheck source=ci/tools.sh
source ci/tools.sh

say_what_is_missing
echo "Then runs the checks: 20 to 30 minutes on two cores, and 12 to 20 once everything is compiled."

# What makes the next build quick makes the first one slow.
if [ -z "$(ls -A "$target/debug/incremental" 2>/dev/null)" ]; then export CARGO_INCREMENTAL=0; fi

# The same packages and features in each command, so that dependencies are compiled once.
all=(--locked --workspace --all-features)
# The latest release runs beside this build on these stores. full.sh covers every release and store.
compared=(sqlite redis postgres etcd)
if ! missing=$(ci/versions.sh --check); then
    compared=()
    summary+=("NOT RUN: the comparison with the latest release. $missing")
    if [ "${CI:-}" = true ]; then exit 1; fi
    echo "${summary[0]}"
fi

step "tools" 600 tools
absent=()
if ! has_mongodb; then absent+=(mongodb); fi
if ! has_kubernetes; then absent+=(kubernetes-server kubernetes-client); fi
if [ ${#absent[@]} != 0 ]; then meanwhile step "servers" 900 ci/server.sh "${absent[@]}"; fi
step "dependencies" 300 cargo fetch --locked
step "format" 60 cargo fmt --all --check
# By a pattern, since `--tests` leaves out those that have a command of their own.
step "clippy" 1200 cargo clippy "${all[@]}" --lib --bins --examples --benches --test '*' -- --deny warnings
# With an example the dependencies have the features that they have for clippy.
RUSTDOCFLAGS="--deny warnings" step "documentation" 900 cargo doc "${all[@]}" --no-deps --lib --example guard
step "build the tests" 1800 cargo test "${all[@]}" --lib --bins --test '*' --no-run
step "build the examples" 900 cargo build "${all[@]}" --examples
if [ ${#compared[@]} != 0 ]; then step "build the latest release" 900 ci/versions.sh --latest --build "${compared[@]}"; fi
joined
step "CPU-bound tests" 1200 nextest --profile cpu-bound
step "doc tests" 600 cargo test "${all[@]}" --doc

# From here on, leases of a second run on the real clock, so nothing may compile.
step "real-clock tests" 1800 nextest --profile real-clock
step "torture" 1500 cargo test "${all[@]}" --test torture
if [ ${#compared[@]} != 0 ]; then step "latest release" 600 ci/versions.sh --latest "${compared[@]}"; fi
step "nothing runs on" 60 nothing_runs_on
echo "Per-test times are in $target/nextest/*/junit.xml."
