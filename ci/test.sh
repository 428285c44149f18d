#!/usr/bin/env bash
# Runs the tests, with every store on its real server, but DynamoDB only on an emulator. Needs a Rust toolchain, and
# installs the rest. The servers run on dedicated ports, and exit with the script.
# Stops at the first step that fails, and outside CI at the first test.
#
#   ci/test.sh FILTER…   only the tests whose names contain a filter, with the same build. Fails if there is none

# shellcheck source=ci/steps.sh
source "$(dirname "${BASH_SOURCE[0]}")/steps.sh"
# shellcheck source=ci/tools.sh
source ci/tools.sh

say_what_is_missing
if [ $# = 0 ]; then echo "Then runs the tests: 20 to 35 minutes on two cores, a third of it to compile them."; fi

install_servers() {
    step "Debian's servers" 600 tools
    step "servers" 900 conda_servers
}

# The copies of the job rules are made as their comments say.
alerting_rules() {
    local rules=examples/prometheus/job-alerts.yml
    sed s/1620/105/g "$rules" >"$temporary/hourly_rules.yml"
    sed -E 's/\{(scheduled_job|template)=/{namespace="production", \1=/' "$rules" >"$temporary/production_rules.yml"
    cp tests/alerts/{hourly,production}_job.yml "$temporary"
    promtool test rules tests/alerts/{locks,abandoned,outages,elections,jobs,failed_job}.yml "$temporary"/{hourly,production}_job.yml
}

step "build tools" 600 build_tools
meanwhile install_servers
step "dependencies" 300 cargo fetch --locked
step "build the tests" 1800 cargo test "${all[@]}" --lib --bins --test '*' --no-run
step "build the examples" 900 cargo build "${all[@]}" --examples
joined
if [ $# != 0 ]; then
    step "matching tests" 3600 nextest --ignore-default-filter -- "$@"
    step "nothing runs on" 60 nothing_runs_on
    exit
fi
fail_fast=(--fail-fast)
if [ -n "${CI:-}" ]; then fail_fast=(); fi
meanwhile step "simulations and model checks" 3600 ci/idle.sh cargo nextest run "${all[@]}" --no-tests=fail --profile searches
step "every test runs somewhere" 300 ci/coverage.sh
step "alerting rules" 120 alerting_rules
step "CPU-bound tests" 1200 nextest --profile cpu-bound "${fail_fast[@]}"
step "doc tests" 600 cargo test "${all[@]}" --doc
step "spawnable examples" 300 python3 ci/manual.py "${all[@]}"
step "the tutorial's test" 300 pg_virtualenv -t env DATABASE_URL=postgres:// cargo test "${all[@]}" --example shop
step "real-clock tests" 2700 nextest --profile real-clock "${fail_fast[@]}"
step "prepared at once" 600 prepared_at_once nextest --test it -E 'test(/^stores::postgres::(suite|prepared|durability)::/)'
joined
step "nothing runs on" 60 nothing_runs_on
echo "Per-test times are in $target/nextest/*/junit.xml."
