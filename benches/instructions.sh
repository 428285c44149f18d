#!/usr/bin/env bash
# Counts the instructions and allocations of one lock and unlock, over all threads of the process, in memory and on
# Redis. Needs valgrind. To see where they are spent, give callgrind a file below, and read it with
# callgrind_annotate.
# usage: benches/instructions.sh [store]...
set -euo pipefail
cd "$(dirname "$0")/.."
callgrind="callgrind --callgrind-out-file=/dev/null"

# counted TOOL STORE CYCLES: prints what valgrind counts in that many cycles.
counted() {
    cargo bench --quiet --all-features --bench stores --config "target.'cfg(all())'.runner = 'valgrind --tool=$1'" -- "$2" "$3" 2>&1 |
        sed -n 's/,//g;s/.*Collected : //p; s/.*total heap usage: \([0-9]*\) allocs.*/\1/p'
}

if [ $# = 0 ]; then set -- memory redis; fi
for store; do
    # Startup costs the same for any number of cycles, so it cancels out in the difference between two runs.
    instructions=$(($(counted "$callgrind" "$store" 3000) - $(counted "$callgrind" "$store" 1000)))
    allocations=$(($(counted memcheck "$store" 3000) - $(counted memcheck "$store" 1000)))
    printf '%-8s %6d instructions, %3d allocations\n' "$store" $((instructions / 2000)) $((allocations / 2000))
done
