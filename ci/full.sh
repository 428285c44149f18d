#!/usr/bin/env bash
# The long checks, run manually before a release. They continue past a failure, and end with a summary.
#
#   ci/full.sh                     the steps that have not yet passed on this commit
#   ci/full.sh "MySQL 9" torture   the steps whose names have these prefixes, even if they have passed
#   ci/full.sh --status            on which commit each step last passed; fails unless all did on this one
#
# Steps with "(internet)" in their name need more than mirrors of crates.io, Debian 12 and conda-forge.
#
#   Variable               Default   Thorough    Meaning
#   LOCKATTR_SIM_SEEDS     10000     100000      how many simulations are run
#   LOCKATTR_MODEL_DEPTH   1         1           how much further than in `test.sh` the models go; each step costs 10 to 25 times as much
#   LOCKATTR_MODEL_STATES  5000000   100000000   after how many states a search stops; the larger exhausts the model of one key
#   ROUNDS                 3         50          how often processes contend, and the store tests are repeated
#   TORTURE_SECONDS        its own   120         how long each row of the torture runs; below 10, some miss their required violations
#   FUZZ_SECONDS           20        60          how long each parser is fuzzed

# shellcheck source=ci/steps.sh
source "$(dirname "${BASH_SOURCE[0]}")/steps.sh"
# shellcheck source=ci/tools.sh
source ci/tools.sh

export LOCKATTR_SIM_SEEDS=${LOCKATTR_SIM_SEEDS:-10000}
export LOCKATTR_MODEL_DEPTH=${LOCKATTR_MODEL_DEPTH:-1}
export LOCKATTR_MODEL_STATES=${LOCKATTR_MODEL_STATES:-5000000}
export FUZZ_SECONDS=${FUZZ_SECONDS:-20}
rounds=${ROUNDS:-3}
torture=(--all yes)
if [ -n "${TORTURE_SECONDS:-}" ]; then torture+=(--seconds "$TORTURE_SECONDS"); fi

# Runs the integration tests that match these filters.
waiting() {
    cargo build "${all[@]}" --examples
    nextest --test it -- "$@"
}

# The simulation and the models use no driver, which would take longer to optimize than a short search takes to run.
search() { cargo nextest run --locked --no-tests=fail --profile long --release "$@"; }

# Repeatedly runs four processes on one account; the example fails when a withdrawal is lost.
contention() {
    local round
    cargo build "${all[@]}" --examples
    for ((round = 1; round <= rounds; round++)); do
        "$target/debug/examples/quickstart" | grep '^locked: 0 lost'
    done
}

# Repeats the same tests, to find intermittent failures.
again() {
    local round
    for ((round = 1; round <= rounds; round++)); do
        waiting stores:: processes:: stopped_processes
    done
}

# Runs the conformance suite under each profile of tests/it/stores/settings.rs.
server_settings() {
    local profile
    for profile in 0 1; do
        LOCKATTR_TEST_SETTINGS=$profile \
            nextest --test it --ignore-default-filter -E 'test(/^stores::(postgres|mysql|mongodb)::suite::/)'
    done
}

galera() {
    if [ ! -f /usr/lib/galera/libgalera_smm.so ] || ! has rsync || ! has lsof; then install galera-4 rsync lsof; fi
    nextest "$@"
}

# Tests the Redis store on the newest Redis and Valkey.
newer_redis() {
    ci/server.sh redis-server valkey-server
    cargo build "${all[@]}" --examples
    LOCKATTR_REDIS_SERVER=$servers/redis-server/bin/redis-server nextest --test it --ignore-default-filter redis
    # Valkey counts microseconds by a clock that the tests cannot stop.
    LOCKATTR_REDIS_SERVER=$servers/valkey-server/bin/valkey-server \
        nextest --test it --ignore-default-filter -- redis --skip redis::rules
}

relatives() {
    ci/server.sh kvrocks rclone
    nextest "$@"
}

cli_with_zookeeper_tls() {
    cargo nextest run --locked --no-tests=fail --package lockattr-cli --no-default-features \
        --features postgres,redis,zookeeper,zookeeper-client/tls --test it "$@"
}

# Builds each crate from its package alone, with every feature. All are checked together, because a single crate can
# only be checked once the sibling crates that it depends on are published.
packages() {
    ci/package.sh
    cargo publish --dry-run --locked --workspace --all-features
}

# Lints each feature in isolation, as in a program that enables only that one.
alone() {
    local feature
    cargo clippy --locked --lib --package lockattr --package lockattr-macros --package lockattr-runtime -- --deny warnings
    for feature in $(features); do cargo clippy --locked --lib --package lockattr --features "$feature" -- --deny warnings; done
}

# Checks with the minimum supported Rust version, installed without rustup.
oldest() {
    use_oldest_rust Cargo.toml
    # The SQL stores need the CLI's compiler.
    cargo check --locked --target-dir "$target/oldest" --package lockattr \
        --features cron,etcd-tls,kubernetes,metrics,metrics-0-25,mongodb-srv,redis-tls,s3,testing,zookeeper
}

oldest_for_cli() {
    use_oldest_rust lockattr-cli/Cargo.toml
    cargo check "${all[@]}" --target-dir "$target/oldest"
}

# Known vulnerabilities, licences and sources of the dependencies; see deny.toml.
dependencies() {
    if ! has cargo-deny; then
        ci/server.sh cargo-deny
        PATH=$PATH:$servers/cargo-deny/bin
    fi
    cargo deny --all-features check
}

# Lints and tests an example that is a separate workspace.
example() {
    local of=(--manifest-path "examples/$1/Cargo.toml")
    cargo fmt "${of[@]}" --check
    cargo clippy --locked "${of[@]}" --target-dir "$target" --all-targets -- --deny warnings
    cargo test --locked "${of[@]}" --target-dir "$target"
}

# One of the other lock libraries needs OpenSSL to build.
openssl() { pkg-config --exists openssl || install libssl-dev pkg-config; }

system_sqlite() { pkg-config --exists sqlite3 || install libsqlite3-dev pkg-config; }

# Tests the MySQL store on MySQL itself; the other tests use MariaDB.
newer_mysql() {
    ci/unpack.sh mysql-server-core mysqld
    # These need MariaDB-only features: two settings, an authentication method, and a configurable version string.
    local of_mariadb=(forbids_setting_the_session_timestamp a_user_whom_the_driver_cannot_log_in
        an_old_mariadb_snapshot tidb_is_named)
    local name skipped=()
    for name in "${of_mariadb[@]}"; do skipped+=(--skip "$name"); done
    LOCKATTR_MYSQL_SERVER=$servers/mysql-server-core/bin/mysqld waiting mysql "${skipped[@]}"
}

newer_etcd() {
    ci/unpack.sh etcd-server etcd
    export LOCKATTR_TEST_ETCD=$servers/etcd-server/bin/etcd
    "$LOCKATTR_TEST_ETCD" --version
    waiting etcd
    waiting --ignored etcd::a_fail_over
}

newer_postgres() {
    # Not in the cache folder: under root the server runs as `nobody`, who may not read that.
    XDG_CACHE_HOME=$temporary ci/server.sh postgresql
    export LOCKATTR_TEST_POSTGRES=$temporary/lockattr/postgresql/bin
    "$LOCKATTR_TEST_POSTGRES/postgres" --version
    waiting postgres
}

seaweedfs() {
    ci/server.sh seaweedfs
    LOCKATTR_TEST_S3=seaweedfs waiting s3::suite
}

ceph_gateway() {
    if ! has radosgw || ! has ceph-mon || ! has ceph-osd; then install radosgw ceph-mon ceph-osd; fi
    LOCKATTR_TEST_S3=ceph waiting s3::suite
}

# Runs a step unless it has passed on this commit, and records that it has.
check() {
    local last before_step=$failures
    last=$(awk -F '\t' -v name="$1" '$1 == name { last = $2 } END { print last }' "$ledger")
    if $is_status; then
        summary+=("$(printf '%-13s %s' "${last:-never}" "$1")")
        if [ "$last" != "$commit" ]; then pending=$((pending + 1)); fi
    elif [ ${#only[@]} = 0 ] && [ "$last" = "$commit" ] && [[ $commit != *+ ]]; then
        summary+=("  passed  $1")
    elif is_wanted "$1"; then
        # A step that fails now no longer counts as passed.
        printf '%s\tfailed\n' "$1" >>"$ledger"
        step "$@"
        if [ "$failures" = "$before_step" ]; then printf '%s\t%s\n' "$1" "$commit" >>"$ledger"; fi
    fi
}

# In the Git directory, so that it outlives `cargo clean`.
ledger=$(git rev-parse --git-path lockattr-full-checks)
touch "$ledger"
# A `+` marks uncommitted changes.
commit=$(git rev-parse --short=12 HEAD)$(if [ -n "$(git status --porcelain)" ]; then echo +; fi)
is_status=false
pending=0
if [ "${1:-}" = --status ]; then
    is_status=true
else
    say_what_is_missing
    if [ $# = 0 ]; then echo "Then runs for hours. If it is interrupted, run it again to continue."; fi
    step "tools" 600 tools
    step "servers" 900 conda_servers
    only=("$@")
fi
has_run=
keeps_going=true
# The quick steps come first, so that their failures do not appear only after hours.
check "dependencies (internet)" 600 dependencies
check "oldest compiler, library" 1800 oldest
check "oldest compiler, SQL stores and CLI" 1800 oldest_for_cli
check "consumers, system SQLite" 300 system_sqlite
check "consumers, with minimal versions" 3600 ci/consumers.sh
check "packages" 1800 packages
check "release archive" 3600 ci/release.sh
check "default features" 1800 cargo test --locked
check "each feature alone" 3600 alone
check "API compatibility" 3600 ci/semver.sh
check "SeaORM" 1800 example sea-orm
check "tokio-cron-scheduler" 1800 example tokio-cron-scheduler
check "workflow" 300 ci/platforms.sh workflow
check "macOS" 1800 ci/platforms.sh macos
check "Windows" 3600 ci/platforms.sh windows
check "other libraries, OpenSSL" 300 openssl
check "other libraries, format" 60 cargo fmt --manifest-path benches/peers/Cargo.toml --check
check "other libraries, clippy" 1800 \
    cargo clippy --locked --manifest-path benches/peers/Cargo.toml --all-targets --features redisson -- --deny warnings
check "other libraries, tests" 1800 cargo test --locked --release --manifest-path benches/peers/Cargo.toml
# Three servers each. Every one is killed, paused and replaced as the leader.
check "failovers" 1800 nextest --profile failovers --run-ignored only
check "distant stores" 3600 nextest --profile distant --run-ignored only
check "container and full disk" 600 nextest --profile privileged --run-ignored only
check "CLI, ZooKeeper over TLS" 1800 cli_with_zookeeper_tls --profile zookeeper-tls --run-ignored only
check "topologies" 3600 nextest --profile topologies
check "slow cases" 1800 nextest --profile slow
check "Redis 8 and Valkey 9" 1800 newer_redis
check "Kvrocks and rclone" 900 relatives --profile relatives --run-ignored only
check "server settings" 1800 server_settings
check "Galera" 1800 galera --profile galera --run-ignored only
check "MySQL 9 (internet)" 1800 newer_mysql
check "newest etcd (internet)" 1800 newer_etcd
check "newest PostgreSQL" 1800 newer_postgres
check "SeaweedFS" 1800 seaweedfs
check "Ceph" 1800 ceph_gateway
check "fuzzing" 36000 ci/fuzz.sh
check "mutants" 36000 ci/mutants.sh
check "earlier releases" 3600 ci/versions.sh
check "contention, $rounds rounds" 3600 contention
check "simulation, $LOCKATTR_SIM_SEEDS seeds" 36000 \
    search --package lockattr --test it simulation
check "model, $LOCKATTR_MODEL_DEPTH deeper" 36000 \
    search --package lockattr-runtime --features testing --lib --no-capture model group::edit
check "stores and processes, $rounds rounds" 36000 again
check "torture${TORTURE_SECONDS:+, $TORTURE_SECONDS seconds a row}" 36000 cargo test "${all[@]}" --test torture -- "${torture[@]}"
if $is_status; then
    summary+=("$pending steps have not passed on $commit.")
    if [ "$pending" != 0 ] || [[ $commit == *+ ]]; then exit 1; fi
elif [ $# != 0 ] && [ -z "$has_run" ]; then
    echo "no step begins with $*"
    exit 1
else
    only=()
    step "nothing runs on" 60 nothing_runs_on
    if [ "$failures" != 0 ]; then exit 1; fi
fi
