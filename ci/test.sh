#!/usr/bin/env bash
# Every check there is but the long ones, which are in full.sh. Needs a Rust toolchain; what else it uses it
# installs, and it starts and ends the servers it needs on ports of their own. Fails at the first step that fails.

# shellcheck source=ci/steps.sh
source "$(dirname "${BASH_SOURCE[0]}")/steps.sh"
# shellcheck source=ci/tools.sh
source ci/tools.sh

say_what_is_missing
echo "Then checks everything: about 18 minutes on two cores, and a part of that where it has run before."

# What makes the next build quick makes the first one slow.
if [ ! -d "$target/debug/incremental" ]; then export CARGO_INCREMENTAL=0; fi

# The same packages and features in each command, so that dependencies are compiled once.
all=(--locked --workspace --all-features)
one=(--locked --lib --package lockattr --package lockattr-drivers)
# Processes of earlier releases run beside today's on these stores; on all of them in full.sh.
compared=(sqlite redis etcd zookeeper)
if ! missing=$(ci/versions.sh --check); then
    compared=()
    summary+=("NOT RUN: the comparison with earlier releases. $missing")
    if [ "${CI:-}" = true ]; then exit 1; fi
    echo "${summary[0]}"
fi

# What needs processors and no quiet, so that it can go on while tests wait.
compile() {
    local feature
    renice -n 19 -p "$BASHPID" >/dev/null
    # The tests need the build directory for a moment first.
    sleep 5
    # With an example the dependencies have the features that they have for clippy.
    RUSTDOCFLAGS="--deny warnings" step "documentation" 900 \
        cargo doc "${all[@]}" --no-deps --lib --example guard
    # Each feature has to compile without the others. With the drivers at its side, all that they share has been compiled
    # before; full.sh checks each with nothing but what it brings itself.
    step "clippy, no features" 900 cargo clippy "${one[@]}" -- --deny warnings
    for feature in $(features); do
        step "clippy, $feature alone" 900 cargo clippy "${one[@]}" --features "$feature" -- --deny warnings
    done
    step "packages" 900 ci/package.sh
    if [ ${#compared[@]} != 0 ]; then step "build earlier releases" 900 ci/versions.sh --build "${compared[@]}"; fi
}

step "tools" 600 tools
absent=()
if ! has_mongodb; then absent+=(mongodb); fi
if ! has_kubernetes; then absent+=(kubernetes-server kubernetes-client); fi
if [ ${#absent[@]} != 0 ]; then meanwhile step "servers" 900 ci/server.sh "${absent[@]}"; fi
step "dependencies" 300 cargo fetch --locked
step "format" 60 cargo fmt --all --check
# By a pattern, since `--tests` leaves out those that have a command of their own.
step "clippy" 900 cargo clippy "${all[@]}" --lib --bins --examples --benches --test '*' -- --deny warnings
step "build the tests" 900 cargo test "${all[@]}" --lib --bins --test '*' --no-run
step "build the examples" 900 cargo build "${all[@]}" --examples
joined
meanwhile compile
# Unit tests, the integration tests (attribute, conformance, simulation, processes, examples, features,
# layers), and wrong uses.
step "tests" 1800 nextest
joined
step "doc tests" 600 cargo test "${all[@]}" --doc
# Processes that are killed, stopped and cut off, over every store that is here; see tests/torture/main.rs. Their
# leases last a second or so and would run out on a busy machine, so nothing is compiled meanwhile.
step "torture" 1500 cargo test "${all[@]}" --test torture
if [ ${#compared[@]} != 0 ]; then step "earlier releases" 600 ci/versions.sh "${compared[@]}"; fi
step "nothing runs on" 60 nothing_runs_on
