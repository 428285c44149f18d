#!/usr/bin/env bash
# Searches for violations of mutual exclusion: in the models, in a sample of the fault matrix, and together with the
# latest release. full.sh goes deeper, and covers every release and store. Installs what it needs, like test.sh.

# shellcheck source=ci/steps.sh
source "$(dirname "${BASH_SOURCE[0]}")/steps.sh"
# shellcheck source=ci/tools.sh
source ci/tools.sh

# Uses only the CPU time that the real-clock steps leave idle.
model_checks() {
    renice -n 19 -p "$BASHPID"
    NEXTEST_TEST_THREADS=1 nextest --profile models
}

compared=(sqlite redis postgres etcd s3)
step "history" 60 ci/versions.sh --latest --check

no_incremental_if_cold
step "tools" 600 tools
step "servers" 900 conda_servers
step "build the tests" 1800 cargo test "${all[@]}" --lib --test '*' --no-run
step "build the latest release" 900 ci/versions.sh --latest --build "${compared[@]}"
meanwhile step "model checks" 1200 model_checks

# The remaining steps use one-second leases on the real clock, so nothing may compile meanwhile.
step "torture" 1500 cargo test "${all[@]}" --test torture
step "latest release" 600 ci/versions.sh --latest "${compared[@]}"
joined
step "nothing runs on" 60 nothing_runs_on
