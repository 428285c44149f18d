# For `ci/full.sh`: declares its steps, keeps their results, and sums them up.

# A line for each start and end of a step, as the summary prints it. Other lines are skipped, so a whole summary can be
# pasted here. The background process inherits the file.
export LOCKATTR_STEP_RESULTS=${LOCKATTR_STEP_RESULTS:-$target/release-check.txt}
mkdir -p "$(dirname "$LOCKATTR_STEP_RESULTS")"
# What was pasted may lack its last newline.
echo >>"$LOCKATTR_STEP_RESULTS"

# format_result SECONDS RESULT COMMIT NAME
format_result() { printf '%6s s  %-11s  %-16s  %s\n' "$@"; }

# Prints the seconds, result, commit and name of each line, oldest first and separated by tabs.
results() { sed -nE 's/\r$//; s/^ *([0-9]+|-) s +([^ ]+) +([^ ]+) +(.*[^ ]) *$/\1\t\2\t\3\t\4/p' "$LOCKATTR_STEP_RESULTS"; }

# The commit, with `-dirty` if the work tree differs from it.
sources() { echo "$(git rev-parse HEAD | cut -c 1-10)$([ -z "$(git status --porcelain)" ] || echo -dirty)"; }

run() {
    local before_step=$failures start=$SECONDS result=passed commit
    commit=$(sources)
    format_result - interrupted "$commit" "$1" >>"$LOCKATTR_STEP_RESULTS"

    step "$@"

    if [ "$failures" != "$before_step" ]; then result=FAILED; fi
    if [ "$(sources)" != "$commit" ]; then commit+=..$(sources); fi
    # The log keeps this even if no summary follows, as when Ctrl-C ends `tee` too.
    format_result $((SECONDS - start)) "$result" "$commit" "$1" | tee -a "$LOCKATTR_STEP_RESULTS"
}

name_of() { echo "$1"; }

# check NAME LIMIT COMMAND…: declares a step. If it is selected, it is passed to `$action`.
check() { if is_wanted "$1"; then "$action" "$@"; fi; }
action=run

# The same for a step that only `--all` or its name selects.
extra() { if $has_extras || [ ${#only[@]} != 0 ]; then check "$@"; fi; }
has_extras=false

# Takes the names of functions that declare steps, and prints the names of the selected steps.
selected() {
    local steps
    for steps in "$@"; do action=name_of "$steps"; done
}

# Reads the names of steps, and adds those that have been started on these sources. So a failed extra step is not forgotten.
and_started() {
    { cat && results | awk -F '\t' -v commit="$(sources)" '$3 == commit && $2 != "pending" { print $4 }'; } | awk '!seen[$0]++'
}

# Reads the names of steps, and prints those whose latest result on these sources is no pass.
not_passed() {
    awk -F '\t' -v commit="$(sources)" 'NF > 1 && $3 == commit { latest[$4] = $2 } NF == 1 && latest[$0] != "passed"' <(results) -
}

# Prints the latest result of a step, preferably on these sources. Their earlier failures come first, so that a rerun
# hides none.
report() {
    local seconds result commit
    results | awk -F '\t' -v name="$1" -v commit="$(sources)" '
        $4 != name { next }
        $3 == commit { if (is_current && last ~ / FAILED /) print last; is_current = 1 }
        $3 == commit || !is_current { last = $1 " " $2 " " $3 }
        END { print last == "" ? "- pending -" : last }
    ' | while read -r seconds result commit; do format_result "$seconds" "$result" "$commit" "$1"; done
}

# summarize NAME…: replaces the summary with the results of these steps, and says whether all have passed on one commit.
summarize() {
    local name commit pending
    commit=$(sources)
    mapfile -t summary < <(for name in "$@"; do report "$name"; done)
    pending=$(printf '%s\n' "$@" | not_passed | wc -l)
    if [[ $commit == *-dirty ]]; then
        verdict="The release check is NOT complete: the work tree has uncommitted changes, so no result counts."
    elif ((pending > 0)); then
        verdict="The release check is NOT complete: $pending of $# steps have not passed on commit $commit. \`ci/full.sh\` continues it."
    else
        verdict="The release check is complete: all $# steps have passed on commit $commit."
    fi
}
