#!/usr/bin/env bash
# Runs the tests, with every store on its real server, but DynamoDB only on an emulator. Needs a Rust toolchain, and
# installs the rest. The servers run on dedicated ports, and exit with the script.
# Stops at the first step that fails, and outside CI at the first test. On the pinned compiler, a warning fails too.
#
#   ci/test.sh STORE…    all tests of these stores, including those of the release check and their fault tests
#   ci/test.sh FILTER…   only the tests whose names contain a filter, of either tier. Fails if there is none

if [[ ${1:-} == -h || ${1:-} == --help ]]; then exec sed -n '2,/^$/s/^# \?//p' "$0"; fi

# shellcheck source=ci/steps.sh
source "$(dirname "${BASH_SOURCE[0]}")/steps.sh"
# shellcheck source=ci/tools.sh
source ci/tools.sh

say_what_is_missing
if [ $# = 0 ]; then echo "Then compiles and runs the tests, which takes about 45 minutes on two cores, a third of it to compile them."; fi

fail_fast=(--fail-fast)
if [ -n "${CI:-}" ]; then fail_fast=(); fi

install_servers() {
    step "Debian's servers" 600 tools
    step "servers" 900 conda_servers
}

# Selects tests by pattern, since `--tests` skips those that are run by a separate command.
build() { cargo build "${all[@]}" --lib --bins --examples --benches --test '*' "$@"; }

# The copies of the job rules are made as their comments say.
alerting_rules() {
    local rules=examples/prometheus/job-alerts.yml
    sed s/1620/105/g "$rules" >"$temporary/hourly_rules.yml"
    sed -E 's/\{(scheduled_job|template)=/{namespace="production", \1=/' "$rules" >"$temporary/production_rules.yml"
    cp tests/alerts/{hourly,production}_job.yml "$temporary"
    promtool test rules tests/alerts/{locks,abandoned,outages,elections,jobs,failed_job}.yml "$temporary"/{hourly,production}_job.yml
}

matching_tests() {
    local name filters=("$@") stores= faults=(torture)
    for name in "$@"; do
        case $name in
            sqlite | postgres | mongodb | etcd | zookeeper | kubernetes | s3 | dynamodb) stores+=$name, ;;
            redis) stores+=redis,sentinel,cluster,quorum, ;;
            mysql) stores+=mysql, filters+=(mariadb) ;;
            nats) stores+=nats,nats-cluster, faults=(with_newest_nats torture) ;;
        esac
    done
    step "matching tests" 3600 nextest --ignore-default-filter "${fail_fast[@]}" -- "${filters[@]}"
    if [[ $stores == *postgres* ]]; then step "prepared statements" 3600 prepared_statements; fi
    if [ -n "$stores" ]; then step "torture" 3600 "${faults[@]}" --store "${stores%,}"; fi
}

all_tests() {
    meanwhile step "CPU-bound tests" 3600 \
        ci/idle.sh cargo nextest run "${all[@]}" --no-tests=fail --profile idle -E 'group(cpu-bound)'
    step "alerting rules" 120 alerting_rules
    step "doc tests" 600 cargo test "${all[@]}" --doc
    step "spawnable examples" 300 python3 ci/manual.py "${all[@]}"
    step "the tutorial's test" 300 pg_virtualenv -t env DATABASE_URL=postgres:// cargo test "${all[@]}" --example shop
    if has_pinned_rust; then step "pinned tests" 600 nextest --run-ignored only -E 'test(/^compile::/)'; fi
    step "real-clock tests" 2700 nextest -E 'not group(cpu-bound)' "${fail_fast[@]}"
    step "torture sample" 900 torture
    joined
}

step "build tools" 600 build_tools
meanwhile install_servers
step "dependencies" 300 cargo fetch --locked
warnings=warn
if [ $# = 0 ] && has_pinned_rust; then warnings=deny; fi
step "build, with clippy" 2400 build --config "build.warnings=\"$warnings\""
joined
if [ $# = 0 ]; then all_tests; else matching_tests "$@"; fi
step "nothing runs on" 60 nothing_runs_on
echo "Per-test times are in $target/nextest/*/junit.xml."
