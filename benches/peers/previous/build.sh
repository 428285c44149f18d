#!/usr/bin/env bash
# Builds the current worker against an earlier release, as `lockattr-previous`. It has the benchmark's manifest and
# target directory, so the two share their compiled dependencies.
#
#   build.sh COMMIT TARGET_DIRECTORY PROFILE
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
commit=$1 target=$2 profile=$3

if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "This checkout lacks the released commit $commit. Use a full clone, or run \`git fetch --unshallow\`."
    exit 1
fi

old=$target/previous/$commit
worker=$old/benches/peers
mkdir -p "$worker/src"
git -C ../.. archive "$commit" | tar -x -C "$old" --exclude=benches/peers
cp -Rp src/lib.rs src/job.rs src/worker previous/main.rs "$worker/src"
cp Cargo.lock "$worker"
sed 's/"lockattr-peers"/"lockattr-previous"/' Cargo.toml >"$worker/Cargo.toml"
# `cargo run` sets these, and ring is rebuilt whenever they change.
unset "${!CARGO_PKG_@}" "${!CARGO_MANIFEST_@}"
cargo build --profile "$profile" --manifest-path "$worker/Cargo.toml" --target-dir "$target"
