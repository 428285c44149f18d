# For `ci/full.sh`: declares its steps, and sums up their results.

# A line for each start and end of a step: its name, result, commit and seconds. The background process inherits the file.
export LOCKATTR_STEP_RESULTS=${LOCKATTR_STEP_RESULTS:-$temporary/results}
touch "$LOCKATTR_STEP_RESULTS"

record() { printf '%s\t%s\t%s\t%s\n' "$@" >>"$LOCKATTR_STEP_RESULTS"; }

sources() { git describe --always --dirty --exclude '*'; }

run() {
    local before_step=$failures start=$SECONDS result=passed commit
    commit=$(sources)
    record "$1" interrupted "$commit" -

    step "$@"

    if [ "$failures" != "$before_step" ]; then result=FAILED; fi
    if [ "$(sources)" != "$commit" ]; then commit+=..$(sources); fi
    record "$1" "$result" "$commit" $((SECONDS - start))
    # The log keeps this even if no summary follows, as when Ctrl-C ends `tee` too.
    echo "=== $1: $result on $commit, in $((SECONDS - start)) s"
}

report() {
    local name result commit seconds
    IFS=$'\t' read -r name result commit seconds < <(
        awk -F '\t' -v name="$1" 'BEGIN { last = name "\tnot run\t-\t-" } $1 == name { last = $0 } END { print last }' \
            "$LOCKATTR_STEP_RESULTS"
    )

    summary+=("$(printf '%6s s  %-11s  %-14s  %s' "$seconds" "$result" "$commit" "$name")")
    if [ "$result" != passed ]; then pending+=("\"$name\""); fi
}

name_of() { echo "$1"; }

# check NAME LIMIT COMMAND…: declares a step. If it is selected, it is passed to `$action`.
check() { if is_wanted "$1"; then "$action" "$@"; fi; }
action=run

# The same for a step that only `--all` or its name selects.
extra() { if $has_extras || [ ${#only[@]} != 0 ]; then check "$@"; fi; }
has_extras=false

# The functions below take the names of functions that declare steps.

# Replaces the summary with the result of each step in `selection`.
summarize() {
    # A signal can arrive while `only` is cleared for a step that is not the user's.
    local steps only=("${selection[@]}")
    summary=()
    pending=()
    for steps in "$@"; do action=report "$steps"; done

    if [ ${#pending[@]} != 0 ]; then summary+=("For the steps that have failed or not run: ci/full.sh ${pending[*]}"); fi
}

any_selected() {
    local steps
    [ -n "$(for steps in "$@"; do action=name_of "$steps"; done)" ]
}
