# For `ci/full.sh`: records on which sources each step has passed, so that a run can be completed in parts and in any
# clone. Commit the ledger.

# A file for each step, so that clones that ran different steps merge without conflict. It has the latest outcome and its
# seconds. The outcome of a pass is the hash of the sources.
ledger=ci/ledger
recorded_results=('docs/measurements/*' tests/torture/{RESULTS.md,runs.tsv})
prose=('*.md' 'docs/*.svg' 'docs/*.link')

# Prints a hash of the work tree without prose and recorded results. Fenced code blocks count, since tests run them.
sources() (
    # A temporary index includes uncommitted changes, and leaves the user's own alone.
    export GIT_INDEX_FILE=$temporary/index.$BASHPID
    git read-tree HEAD || exit
    # Unlike `git add`, this stores no file in the repository.
    git ls-files -z --cached --others --exclude-standard | git update-index -z --add --remove --info-only --stdin || exit

    {
        git ls-files --stage -- ":!$ledger" "${recorded_results[@]/#/:!}" "${prose[@]/#/:!}"
        # The build and the packages need these files to exist.
        git ls-files -- "${prose[@]}" "${recorded_results[@]/#/:!}"
        git ls-files -z -- '*.md' "${recorded_results[@]/#/:!}" |
            xargs -0 awk 'FNR == 1 { code = 0 } /^[ >]*(```|~~~)/ { code = !code } code { print FILENAME, $0 }'
    } | git hash-object --stdin | cut -c 1-12
)

file_of() { echo "$ledger/$(tr -cs '[:alnum:]\n' - <<<"${1%)}")"; }

# recorded NAME FIELD: prints a step's outcome (1) or seconds (2), if it has ever run.
recorded() { cut -f "$2" "$(file_of "$1")" 2>/dev/null || true; }

# record NAME OUTCOME SECONDS
record() { mkdir -p "$ledger" && printf '%s\t%s\n' "$2" "$3" >"$(file_of "$1")"; }

# Runs a step unless it has passed on these sources, and records its outcome.
run() {
    local before_step=$failures start=$SECONDS outcome
    outcome=$(sources)
    if [ ${#only[@]} = 0 ] && [ "$(recorded "$1" 1)" = "$outcome" ]; then return 0; fi

    record "$1" interrupted 0
    step "$@"

    if [ "$failures" != "$before_step" ]; then
        outcome=FAILED
    elif [ "$(sources)" != "$outcome" ]; then
        echo "The sources changed during this step, so its pass does not count. Untracked files count too; see \`git status\`."
        outcome=changed
    fi
    record "$1" "$outcome" $((SECONDS - start))
}

report() {
    local last seconds
    last=$(recorded "$1" 1)
    seconds=$(recorded "$1" 2)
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

any_selected() {
    local steps
    [ -n "$(for steps in "$@"; do action=echo "$steps"; done)" ]
}
