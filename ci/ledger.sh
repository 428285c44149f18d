# For `ci/full.sh`: records on which commit each step has passed, so that a run can be completed in parts.

# In the Git directory, so that it outlives `cargo clean`.
ledger=$(git rev-parse --git-path lockattr-full-checks)
touch "$ledger"
# A `+` marks uncommitted changes.
checked_out() { echo "$(git rev-parse --short=12 HEAD)$(if [ -n "$(git status --porcelain)" ]; then echo +; fi)"; }
commit=$(checked_out)

# Prints a field of a step's last line in the ledger: 2 is the commit on which it passed or else its outcome, and 3 its seconds.
recorded() { awk -F '\t' -v name="$1" -v field="$2" '$1 == name { last = $field } END { print last }' "$ledger"; }

# Runs a step unless it has passed on this commit, and records that it has.
run() {
    local before_step=$failures start=$SECONDS outcome=FAILED
    if [ ${#only[@]} = 0 ] && [ "$(recorded "$1" 2)" = "$commit" ] && [[ $commit != *+ ]]; then return 0; fi
    printf '%s\tinterrupted\n' "$1" >>"$ledger"
    step "$@"
    if [ "$failures" = "$before_step" ]; then
        outcome=$commit
        if [ "$(checked_out)" != "$commit" ]; then outcome=${commit%+}+; fi
    fi
    printf '%s\t%s\t%d\n' "$1" "$outcome" $((SECONDS - start)) >>"$ledger"
}

report() {
    local last
    last=$(recorded "$1" 2)
    summary+=("$(printf '%6s s  %-13s %s' "$(recorded "$1" 3)" "${last:-never}" "$1")")
    if [ "$last" != "$commit" ]; then pending=$((pending + 1)); fi
}

# check NAME LIMIT COMMAND…: declares a step. If it is selected, it is passed to `$action`.
check() { if is_wanted "$1"; then "$action" "$@"; fi; }
action=run

# The functions below take the names of functions that declare steps.

# Replaces the summary with the ledger's account of the selected steps.
summarize() {
    local steps
    summary=()
    pending=0
    for steps in "$@"; do action=report "$steps"; done
}

any_selected() (
    summarize "$@"
    [ ${#summary[@]} != 0 ]
)
