#!/usr/bin/env bash
# Runs the applications in tests/consumers against real servers. Each is built with lockattr's dependencies at the
# lowest versions that Cargo.toml allows. The exception is `year-old`, which tests the README's installation commands on
# an old lock file.
#
#   ci/consumers.sh minimal   only this application
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=ci/tools.sh
source ci/tools.sh

export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}/consumers CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0
copy=$CARGO_TARGET_DIR/source
rm -rf "$copy"
mkdir -p "$copy"
tar -c --exclude target ./*.md benches/stores docs examples lockattr-* src tests | tar -x -C "$copy"

# Prints Cargo.toml with the matching workspace dependencies pinned to their minimum. `-Z direct-minimal-versions` would
# raise each minimum to what the most demanding driver needs, also for applications without that driver.
pin() {
    sed -E '/^\[workspace.dependencies\]/,/^$/ {
        s/^(('"$1"') = (\{ version = )?)"(>=)?([0-9.]+)[^"]*"/\1"=\5.0.0"/
        s/"=([0-9]+\.[0-9]+\.[0-9]+)[.0]*"/"=\1"/
    }' Cargo.toml
}

add_to_year_old_project() {
    local original=$PWD/tests/consumers/year-old project=$CARGO_TARGET_DIR/year-old features tokio
    cp Cargo.toml "$copy"
    git -C "$copy" init --quiet
    git -C "$copy" add --all
    git -C "$copy" -c user.name=CI -c user.email= commit --quiet --no-gpg-sign --message Snapshot
    mkdir -p "$project"
    cd "$project"
    for features in redis postgres sqlite redis,postgres,sqlite; do
        cp "$original"/{Cargo.lock,Cargo.toml,main.rs} .
        tokio=$(cargo pkgid tokio)
        cargo add --quiet lockattr --path "$copy" --features "$features"
        cargo add --quiet lockattr --git "file://$copy"
        # Fails unless the commands above left a complete lock file.
        cargo update --quiet --workspace --locked
        if [ "$(cargo pkgid tokio)" != "$tokio" ]; then
            echo "adding lockattr with $features must not update tokio"
            exit 1
        fi
        echo "$features: added"
    done
    cargo check --locked --package lockattr
}

if [ $# = 0 ]; then set -- year-old minimal bson2 aws-lc both-providers drivers; fi
for name in "$@"; do (
    if [ "$name" = year-old ]; then
        add_to_year_old_project
        exit
    fi
    # The applications select the drivers; `absent` must not appear in the build.
    case $name in
        minimal) pinned='[a-z0-9_-]+' absent='ring v' ;;
        bson2) pinned='mongodb|tokio' absent='bson v3' ;;
        aws-lc) pinned='etcd-client|sqlx|tonic|zookeeper-client' absent='ring v|libsqlite3-sys .*bundled' ;;
        both-providers) pinned='etcd-client|sqlx|tonic|zookeeper-client' absent='libsqlite3-sys .*bundled' ;;
        drivers) pinned='sqlx' absent='libsqlite3-sys v|pq-sys v' ;;
        *) echo "there is no application named $name" && exit 2 ;;
    esac
    pin "$pinned" >"$copy/Cargo.toml"
    cd "$copy/tests/consumers/$name"
    cargo tree --package lockattr-runtime --package lockattr-macros --depth 1
    crates=$(cargo tree --prefix none --format '{p} {f}')
    if grep -E "^($absent)" <<<"$crates"; then
        echo "$name must build without these crates"
        exit 1
    fi
    stores=(etcd kubernetes redis postgres mysql mongodb nats sqlite)
    case $name in
        # With both providers, ZooKeeper's driver needs one to be installed, as its page says.
        aws-lc) stores+=(zookeeper) ;;
        both-providers) for provider in aws-lc-rs ring; do grep "^$provider v" <<<"$crates" | sort -u; done ;;
        *) cargo run; exit ;;
    esac
    for store in "${stores[@]}"; do cargo run -- "$store"; done
) done
