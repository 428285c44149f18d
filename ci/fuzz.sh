#!/usr/bin/env bash
# Fuzzes the parsers, on stable Rust. Needs a C++ compiler for libFuzzer, and protoc.
#
#   ci/fuzz.sh url record   only these targets
#   ci/fuzz.sh --no-run     only builds them
#
#   FUZZ_SECONDS=60         how long each target runs
#
# The corpus grows in fuzz/corpus, and failing inputs are saved in fuzz/artifacts. Add those to fuzz/seeds with the fix.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=ci/tools.sh
source ci/tools.sh

if ! has c++; then install g++; fi
if ! has cargo-fuzz; then cargo install --debug --locked --root "$servers" cargo-fuzz@0.13.2; fi

if [ $# = 0 ]; then cargo fmt --manifest-path fuzz/Cargo.toml --check; fi

# Other compiler flags would invalidate the main build.
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}/fuzz
# Lints the targets as they are built. `cargo clippy` would check every driver again.
export RUSTC_WORKSPACE_WRAPPER=clippy-driver
# Fuzz the versions of the drivers that the other tests use.
cp Cargo.lock fuzz/

# Sanitizers need nightly Rust, and the parsers have no unsafe code.
build=(--dev --sanitizer none)
if [ "${1:-}" = --no-run ]; then exec cargo fuzz build "${build[@]}"; fi

targets=${*:-$(cargo fuzz list)}
for name in $targets; do
    mkdir -p "fuzz/corpus/$name"
    cargo fuzz run "${build[@]}" "$name" "fuzz/corpus/$name" "fuzz/seeds/$name" -- \
        -dict=fuzz/dictionary -max_len=1024 -max_total_time="${FUZZ_SECONDS:-60}" -timeout=20 \
        -verbosity=0 -print_funcs=0 -print_final_stats=1
done
