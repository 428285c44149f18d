# Shared by the scripts of this directory: named, timed steps, and cleanup of leftover processes.
#
# A step that fails ends the script, unless it sets `keeps_going`. On any exit, processes that were started from the target directory and still run
# are killed, and the temporary directory is removed.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

target=$(cargo metadata --format-version 1 --no-deps --offline 2>/dev/null |
    sed -n 's/.*"target_directory":"\([^"]*\)".*/\1/p') || true
target=${target:-${CARGO_TARGET_DIR:-$PWD/target}}

# Incremental compilation takes gigabytes, and only speeds up the next build.
if [ -n "${CI:-}" ]; then export CARGO_INCREMENTAL=0; fi

# Creates the temporary directory, in /dev/shm if that has room and allows execution, because servers sync each write to
# disk. A killed server loses no data there.
new_directory() {
    local free place
    free=$(df --output=avail /dev/shm 2>/dev/null | tail -n 1) || true
    if [ "${free:-0}" -gt 4000000 ] && place=$(mktemp -d -p /dev/shm); then
        printf '#!/bin/sh\n' >"$place/runs"
        chmod +x "$place/runs"
        if "$place/runs" 2>/dev/null; then
            echo "$place"
            return
        fi
        rm -r "$place"
    fi
    mktemp -d
}

temporary=$(new_directory)
# World-writable like /tmp, because some tests run as another user.
chmod 1777 "$temporary"
export TMPDIR=$temporary
summary=()
# If set, the last line has this instead of `passed` or `FAILED`.
verdict=
ignores_hangup=$(trap -p HUP)
# Name prefixes of the steps to run. If empty, all steps run.
only=()
keeps_going=false
failures=0
# Until a step has run, any new process belongs to another script.
has_run=false
# The process that `meanwhile` has started.
beside=

# A script that runs beside another changes this, so that it spares the other's processes.
programs=$target

# Prints a line `pid program` for each process whose binary is in `programs`, or whose working directory is in
# the temporary one, as a server's is.
running() {
    local process program
    if [ -d /proc/self ]; then
        for process in /proc/[0-9]*; do
            program=$(readlink "$process/exe" 2>/dev/null) || continue
            case $program:$(readlink "$process/cwd" 2>/dev/null) in
                "$programs"/* | *":$temporary"/*) echo "${process#/proc/} $program" ;;
            esac
        done
    else
        ps -axo pid=,comm= | awk -v at="$programs/" 'index($2, at) == 1'
    fi
}

before=$(running)
# The processes that were not running when the script started.
left_behind() { comm -13 <(sort <<<"$before") <(running | sort); }

finish() {
    local code=$? process
    trap - EXIT
    if [ -n "$beside" ]; then
        { kill_all "$beside" && wait "$beside"; } 2>/dev/null || true
        # Some of its steps may have failed already.
        if $keeps_going; then cat "$temporary/beside.log" || true; fi
    fi
    while read -r process _; do
        # It may have ended meanwhile.
        if [ -n "$process" ]; then kill -KILL "$process" 2>/dev/null || true; fi
    done < <(if $has_run; then left_behind; fi)
    # Save the histories of failed torture rows.
    if [ "$code" != 0 ] && compgen -G "$temporary/lockattr-torture-*" >/dev/null; then
        mkdir -p "$target/torture"
        mv "$temporary"/lockattr-torture-* "$target/torture" || true
        echo "The histories of the torture are in $target/torture."
    fi
    rm -rf "$temporary"
    echo
    if [ ${#summary[@]} -gt 0 ]; then printf '%s\n' "${summary[@]}"; fi
    printf '%6d s  in all: %s\n' "$SECONDS" "${verdict:-$([ "$code" = 0 ] && echo passed || echo FAILED)}"
    exit "$code"
}
trap finish EXIT
trap 'exit 129' HUP
trap 'exit 130' INT
trap 'exit 143' TERM

is_wanted() {
    local one
    for one in "${only[@]}"; do
        if [[ $1 == "$one"* ]]; then return 0; fi
    done
    [ ${#only[@]} = 0 ]
}

# Kills a process and its descendants.
kill_all() {
    local child
    # Stop it first, so that it starts no more children.
    kill -STOP "$1" || return 0
    for child in $(pgrep -P "$1"); do kill_all "$child"; done
    kill -KILL "$1"
}

# Reads the id of a step's process, and kills that process if the pipe is still open after $1 seconds.
watch() {
    local process code=0
    read -r process
    read -rt "$1" || code=$?
    if [ "$code" -gt 128 ]; then
        echo "It has taken more than $1 seconds."
        kill_all "$process"
    fi
}

# Takes the exit code of a step.
count_failure() {
    if [ "$1" = 0 ]; then return 0; fi
    failures=$((failures + 1))
    $keeps_going || exit 1
}

# step NAME LIMIT COMMAND…: runs the command, a program or a function, for at most LIMIT seconds.
step() {
    local name=$1 limit=$2 start=$SECONDS code=0
    shift 2
    if ! is_wanted "$name"; then return 0; fi
    has_run=true
    printf '\n=== %s: %s\n' "$name" "$*"
    # Do not run it as a condition, where bash ignores `set -e` inside functions.
    set +e
    {
        (
            echo "$BASHPID" >&9
            # Only the script itself keeps the pipe open.
            exec 9>&-
            set -e
            "$@"
        )
        code=$?
    } 9> >(watch "$limit")
    set -e
    summary+=("$(printf '%6d s  %s%s' $((SECONDS - start)) "$name" "$([ "$code" = 0 ] || echo ": FAILED with $code")")")
    count_failure "$code"
    # If the background steps have ended, collect their result now, so that a failure stops the script early.
    if ! $keeps_going && [ -n "$beside" ] && ! kill -0 "$beside" 2>/dev/null; then joined; fi
}

# meanwhile COMMAND…: runs its steps in the background, until `joined` is called.
meanwhile() {
    # In its own process group it survives Ctrl-C, so that `finish` can still find its descendants.
    set -m
    (
        set +m
        beside=
        summary=()
        keeps_going=false
        trap 'printf "%s (meanwhile)\n" "${summary[@]}" >"$temporary/beside.summary"' EXIT
        "$@"
    ) >"$temporary/beside.log" 2>&1 </dev/null &
    beside=$!
    set +m
}

# Waits for the steps of `meanwhile`, and shows what they printed.
joined() {
    local code=0 steps
    if [ -z "$beside" ]; then return 0; fi
    wait "$beside" || code=$?
    beside=
    printf '\n=== meanwhile\n'
    cat "$temporary/beside.log"
    mapfile -t steps <"$temporary/beside.summary"
    summary+=("${steps[@]}")
    count_failure "$code"
}

# Runs tests, each in its own process and with a timeout (.config/nextest.toml). A filter that matches none is an error.
nextest() {
    local detached=()
    # nextest cancels its run on SIGHUP, even under nohup.
    if [ -n "$ignores_hangup" ] && command -v setsid >/dev/null; then detached=(setsid --wait); fi
    # Most tests wait for a server or a lease. With more than this, they queue for the CPU and miss their deadlines.
    local threads=$((7 * $(getconf _NPROCESSORS_ONLN) / 2))
    NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$threads} \
        "${detached[@]}" cargo nextest run "${all[@]}" --no-tests=fail "$@"
}

# prepared_at_once REGEX: runs these tests with PostgreSQL connections that prepare their first write. Most tests end before
# the sixteenth.
prepared_at_once() { LOCKATTR_TEST_PREPARE_AT_ONCE=1 nextest --test it --ignore-default-filter -E "test(/$1/)"; }

prepared_statements() {
    prepared_at_once '^stores::postgres::(suite|prepared|durability|tls)::|^stores::(spoiled_requests|denials|durability)::(.*::)?postgres$'
}

# torture [OPTION…]: runs the fault tests; see tests/torture/main.rs.
torture() { cargo test "${all[@]}" --test torture -- "$@"; }

nothing_runs_on() {
    local still
    # A child may need a moment to end after its parent.
    for _ in 1 2 3 4 5 6 7 8 9 10; do
        still=$(left_behind)
        if [ -z "$still" ]; then return 0; fi
        sleep 0.5
    done
    printf 'still running after the tests:\n%s\n' "$still"
    return 1
}
