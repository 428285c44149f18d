#!/usr/bin/env bash
# Packs the three crates as they would be published, and runs the README's first example in a new project that has
# them from there. So a file that a package lacks is noticed here, and not by the first user.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# With the drivers beside it, the project has the dependencies as the other checks have compiled them.
target=$(cargo metadata --format-version 1 --no-deps --offline | sed -n 's/.*"target_directory":"\([^"]*\)".*/\1/p')
project=$target/tmp/package
rm -rf "$project"
mkdir -p "$project/src" "$project/crates"

crates=(lockattr lockattr-macros lockattr-runtime)
cargo package --locked --no-verify --allow-dirty --target-dir "$project/packed" "${crates[@]/#/--package=}"
for crate in "${crates[@]}"; do
    # In a folder of their own: Cargo names what it builds after a crate's path in its workspace. With the path that the
    # sources have, this build would replace the macro that the tests use meanwhile.
    mkdir "$project/crates/$crate"
    tar -xzf "$project/packed/package/$crate"-[0-9]*.crate -C "$project/crates/$crate" --strip-components 1
    for file in README.md LICENSE-APACHE LICENSE-MIT; do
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
name = "payments"
edition = "2024"

[dependencies]
lockattr = { path = "crates/lockattr", features = ["sqlite"] }
lockattr-drivers = { path = "$drivers" }
tokio = { version = "1", features = ["macros", "rt-multi-thread", "time"] }

[patch.crates-io]
lockattr-macros = { path = "crates/lockattr-macros" }
lockattr-runtime = { path = "crates/lockattr-runtime" }

[profile.dev]
debug = false

[workspace]
TOML
awk '/^```rust/ { on = 1; next } /^```/ && on { exit } on' crates/lockattr/README.md >src/main.rs
export CARGO_TARGET_DIR=$target
cargo run --offline --package payments | tee output
grep --quiet 'paid$' output
# The compiler reads the pages of the documentation only with `--cfg doc`. A wrapper adds that to the project's own crates,
# so that the dependencies are not compiled again.
printf '#!/bin/sh\nexec "$@" --cfg doc\n' >documented
chmod +x documented
RUSTC_WORKSPACE_WRAPPER=$PWD/documented cargo check --offline
