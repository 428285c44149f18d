#!/usr/bin/env bash
# Fails if a test runs neither in `ci/test.sh`, nor in a step of `ci/full.sh` that the workflow runs too. A conformance
# case that a store's missing capability rules out is exempt.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=ci/tools.sh
source ci/tools.sh

# Prints `BINARY TEST` for each test that these arguments select.
list() { cargo nextest list --locked --workspace --all-features --cargo-quiet --message-format oneline "$@"; }

# Prints the lines of the scripts that run a profile.
runs() {
    local line
    grep -e --profile ci/test.sh
    grep -E '^ *check .*--profile' ci/full.sh | while read -r line; do
        if grep -qF "\"$(cut -d '"' -f 2 <<<"$line")\"" .github/workflows/ci.yml; then echo "$line"; fi
    done
}

everything=$(list --ignore-default-filter --run-ignored all)
ignored=$(list --ignore-default-filter --run-ignored only)
# The memory store's suite has every case, whether it runs or not.
cases=$(sed -n 's/^lockattr::it stores::memory\(::.*\)/\1/p' <<<"$everything")
covered=$(grep -F "$cases" <<<"$ignored")
while read -ra arguments; do
    covered+=$'\n'$(list "${arguments[@]}")
done < <(runs | grep -oE -e '--profile [a-z-]+( --run-ignored only)?')

missing=$(comm -23 <(sort -u <<<"$everything") <(sort -u <<<"$covered"))
if [ -n "$missing" ]; then
    printf 'These tests never run; add them to a profile in .config/nextest.toml:\n%s\n' "$missing"
    exit 1
fi
echo "All $(wc -l <<<"$everything") tests run, or are ruled out by their store."
