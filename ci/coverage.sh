#!/usr/bin/env bash
# Fails if a test runs neither in the gate, nor in a step of `ci/full.sh` that the workflow runs too. A conformance
# case that a store's missing capability rules out is exempt. Also fails if the workflow lacks one of its steps.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=ci/tools.sh
source ci/tools.sh

# Saved, so that Cargo runs once and not for each list.
saved=$(mktemp -d)
trap 'rm -r "$saved"' EXIT
cargo metadata --locked --all-features --format-version 1 >"$saved/cargo.json"
cargo nextest list --locked --workspace --all-features --cargo-quiet --list-type binaries-only --message-format json \
    >"$saved/binaries.json"

# Prints `BINARY TEST` for each test that these arguments select.
list() {
    cargo nextest list --cargo-metadata "$saved/cargo.json" --binaries-metadata "$saved/binaries.json" \
        --message-format oneline "$@"
}

# Prints the steps of the gate, and those of `ci/full.sh` whose name begins with a prefix in the workflow.
steps() {
    local prefix
    grep -hE '^(meanwhile )?step ' ci/test.sh ci/safety.sh ci/lint.sh
    grep -E '^[^#]*ci/full.sh' .github/workflows/ci.yml | grep -oE '"[^"]+"' | while read -r prefix; do
        grep -E '^ *(check|extra) ' ci/full.sh | grep -F -e "check ${prefix%\"}" -e "extra ${prefix%\"}" || true
    done
}
steps=$(steps)

# The native job covers macOS and Windows. The steps that are indented further repeat the gate's.
if grep -E '^    (check|extra) ' ci/full.sh | grep -vE 'check "(macOS|Windows)"' | grep -vFx "$steps"; then
    echo "No job runs these steps, so add them to the workflow: an extra step to its weekly matrix."
    exit 1
fi

# nextest does not list the tests that these commands run.
for command in --doc '--example shop' '--test '{torture,rustc} ci/versions.sh$ ci/consumers.sh examples/{actix-web,operator,sea-orm,tokio-cron-scheduler} benches/peers; do
    if ! grep -qe "$command" <<<"$steps"; then
        echo "No step of the gate or the workflow matches \`$command\`."
        exit 1
    fi
done

everything=$(list --ignore-default-filter --run-ignored all)
if ! grep -q ' lock::model::' <<<"$everything"; then
    echo "The runtime's model checks are not compiled; see the feature \`_searches\`."
    exit 1
fi
ignored=$(list --ignore-default-filter --run-ignored only)
# The memory store's suite has every case, whether it runs or not.
cases=$(sed -n 's/^lockattr::it stores::memory\(::.*\)/\1/p' <<<"$everything")
covered=$(grep -F "$cases" <<<"$ignored")
while read -ra arguments; do
    covered+=$'\n'$(list "${arguments[@]}")
done < <(grep -oE -e '--profile [a-z-]+( --run-ignored only)?' <<<"$steps")

missing=$(comm -23 <(sort -u <<<"$everything") <(sort -u <<<"$covered"))
if [ -n "$missing" ]; then
    printf 'These tests never run; add them to a profile in .config/nextest.toml:\n%s\n' "$missing"
    exit 1
fi
echo "All $(wc -l <<<"$everything") tests run, or are ruled out by their store."
