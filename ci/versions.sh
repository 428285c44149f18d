#!/usr/bin/env bash
# Runs processes of the first published version beside those of these sources, on one key: `ci/versions.sh redis sqlite`,
# or without arguments on every store. See tests/versions/main.rs. It needs the repository's history.
#
#   ci/versions.sh --build redis sqlite     only builds the older process
#   ci/versions.sh --release redis sqlite   with optimized processes of both versions, to compare their speed
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

version=d75f702
build_only=
profile=dev
folder=debug
drivers="lockattr-drivers = { path = \"$PWD/tests/drivers\" }"
case ${1:-} in
    --build)
        build_only=yes
        shift
        ;;
    --release)
        profile=release
        folder=release
        drivers=
        shift
        ;;
esac
stores=("$@")
if [ $# = 0 ]; then stores=(sqlite redis postgres mysql mongodb); fi

if ! git cat-file -e "$version^{commit}" 2>/dev/null; then
    echo "This copy of the repository lacks the commit $version, the first version, which today's processes have to get on"
    echo "with. \`git fetch --unshallow\` brings it."
    exit 1
fi

target=$(cargo metadata --format-version 1 --no-deps | sed -n 's/.*"target_directory":"\([^"]*\)".*/\1/p')
old=$target/versions/$version
mkdir -p "$old/worker/src"
git archive "$version" | tar -x -C "$old"
# Both versions share the built dependencies, and Cargo tells packages apart by name and number alone. With the drivers
# beside it, the older one has them as the other checks have compiled them.
sed -i 's/"\(=\{0,1\}\)0\.1\.0"/"\10.0.1"/' "$old/Cargo.toml"
cp -p tests/versions/worker.rs "$old/worker/src/main.rs"
cp Cargo.lock "$old/worker"
cat >"$old/worker/Cargo.toml" <<TOML
[package]
name = "lockattr-old-worker"
edition = "2024"

[dependencies]
lockattr = { path = "..", features = [$(printf '"%s", ' "${stores[@]}")] }
$drivers
tokio = { version = "1", features = ["macros", "rt", "time"] }

[profile.dev]
debug = false

[workspace]
TOML
cargo build --profile "$profile" --manifest-path "$old/worker/Cargo.toml" --target-dir "$target"
if [ -z "$build_only" ]; then
    LOCKATTR_OLD_WORKER=$target/$folder/lockattr-old-worker \
        cargo test --locked --profile "$profile" --workspace --all-features --test versions -- "${stores[@]}"
fi
