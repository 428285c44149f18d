# For `ci/full.sh`: records on which sources each step has passed, so that a run can be completed in parts and in any
# clone. Commit the ledger.

# A line for each step: its name, its latest outcome and its seconds. The outcome of a pass is the hash of the sources.
ledger=ci/ledger.tsv
recorded_results=("$ledger" 'docs/measurements/*' tests/torture/{RESULTS.md,runs.tsv})
prose=('*.md' 'docs/*.svg' 'docs/*.link')

# Prints a hash of the work tree without prose and recorded results. Code blocks count, since tests run them.
sources() (
    # A temporary index includes uncommitted changes, and leaves the user's own alone.
    export GIT_INDEX_FILE=$temporary/index.$BASHPID
    git read-tree HEAD && git add --all || exit

    {
        git ls-files --stage -- "${recorded_results[@]/#/:!}" "${prose[@]/#/:!}"
        git ls-files -z -- '*.md' "${recorded_results[@]/#/:!}" |
            xargs -0 awk 'FNR == 1 { code = 0 } /^ *```/ { code = !code } code { print FILENAME, $0 }'
    } | git hash-object --stdin | cut -c 1-12
)

# Prints a field of a step's line.
recorded() { awk -F '\t' -v name="$1" -v field="$2" '$1 == name { print $field }' "$ledger"; }

# record NAME OUTCOME SECONDS: replaces the step's line.
record() {
    local others
    # The background steps write too.
    flock 8
    others=$(awk -F '\t' -v name="$1" '$1 != name' "$ledger")
    printf '%s\t%s\t%s\n%s\n' "$@" "$others" | grep . | LC_ALL=C sort -o "$ledger"
} 8>>"$ledger"

# Runs a step unless it has passed on these sources, and records its outcome.
run() {
    local before_step=$failures start=$SECONDS outcome
    outcome=$(sources)
    if [ ${#only[@]} = 0 ] && [ "$(recorded "$1" 2)" = "$outcome" ]; then return 0; fi

    record "$1" interrupted 0
    step "$@"

    if [ "$failures" != "$before_step" ]; then
        outcome=FAILED
    elif [ "$(sources)" != "$outcome" ]; then
        echo "The sources changed during this step, so its pass does not count."
        outcome=changed
    fi
    record "$1" "$outcome" $((SECONDS - start))
}

report() {
    local last seconds
    last=$(recorded "$1" 2)
    seconds=$(recorded "$1" 3)
    summary+=("$(printf '%6s s  %-13s %s' "$seconds" "${last:-never}" "$1")")
    if [ "$last" != "$current" ]; then pending=$((pending + 1)); fi
}

# check NAME LIMIT COMMAND…: declares a step. If it is selected, it is passed to `$action`.
check() { if is_wanted "$1"; then "$action" "$@"; fi; }
action=run

# The same for a step that only `--all` or its name selects.
extra() { if $has_extras || [ ${#only[@]} != 0 ]; then check "$@"; fi; }
has_extras=false

# The functions below take the names of functions that declare steps.

# Replaces the summary with the ledger's account of the selected steps.
summarize() {
    local steps
    summary=()
    pending=0
    current=$(sources)
    for steps in "$@"; do action=report "$steps"; done
}

any_selected() (
    summarize "$@"
    [ ${#summary[@]} != 0 ]
)
