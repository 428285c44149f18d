#!/usr/bin/env bash
# Packages the crates as they would be published, runs the README's "Try it" in a new project that depends on those
# packages, and builds them with every feature. This catches files that are missing from a package.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# The project also depends on tests/drivers, so that it reuses the dependencies that the other checks have compiled.
target=$(cargo metadata --format-version 1 --no-deps --offline | sed -n 's/.*"target_directory":"\([^"]*\)".*/\1/p')
project=$target/tmp/package
rm -rf "$project"
mkdir -p "$project/src" "$project/crates"

crates=(lockattr lockattr-cli lockattr-macros lockattr-runtime)
cargo package --locked --no-verify --allow-dirty --target-dir "$project/packed" "${crates[@]/#/--package=}"
for crate in "${crates[@]}"; do
    # Unpack into a separate folder: Cargo names its artifacts after a crate's path in its workspace. With the sources'
    # own path, this build would replace the macro while the tests use it.
    mkdir "$project/crates/$crate"
    # Packaged files have a fixed date, with which Cargo would reuse an earlier build.
    tar -xmzf "$project/packed/package/$crate"-[0-9]*.crate -C "$project/crates/$crate" --strip-components 1
    # The other two have none, so that they do not look like the crate to install.
    readme=
    if [[ $crate == lockattr || $crate == lockattr-cli ]]; then readme=README.md; fi
    for file in $readme LICENSE-APACHE LICENSE-MIT; do
        if [ ! -s "$project/crates/$crate/$file" ]; then
            echo "the package $crate has no $file"
            exit 1
        fi
    done
done

cp Cargo.lock "$project"
drivers=$PWD/tests/drivers
cd "$project"
cat >Cargo.toml <<TOML
[package]
name = "search"
edition = "2024"

[dependencies]
lockattr = { path = "crates/lockattr", features = ["sqlite"] }
lockattr-drivers = { path = "$drivers" }
tokio = { version = "1", features = ["macros", "rt-multi-thread", "time"] }

[patch.crates-io]
lockattr = { path = "crates/lockattr" }
lockattr-macros = { path = "crates/lockattr-macros" }
lockattr-runtime = { path = "crates/lockattr-runtime" }

[profile.dev]
debug = false

[workspace]
members = ["crates/*"]
TOML
awk '/^## Try it/ { found = 1 } found && /^```rust/ { on = 1; next } /^```/ && on { exit } on' \
    crates/lockattr/README.md >src/main.rs
export CARGO_TARGET_DIR=$target
LOCKATTR_URL=sqlite://$PWD/locks.db cargo run --offline --package search | tee output
grep --quiet 'done$' output
cargo build --offline --workspace --all-features
if [ -e crates/lockattr-cli/tests ]; then
    echo "the package lockattr-cli has tests that do not compile without the repository"
    exit 1
fi
# The compiler reads the pages of the documentation only with `--cfg doc`. A wrapper adds that to the project's own crates,
# so that the dependencies are not compiled again.
printf '#!/bin/sh\nexec "$@" --cfg doc\n' >documented
chmod +x documented
RUSTC_WORKSPACE_WRAPPER=$PWD/documented cargo build --offline
