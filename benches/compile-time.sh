#!/usr/bin/env bash
# Measures how much longer the compiler takes for locked functions: it checks and builds 200 plain and 200 locked
# functions.
# usage: benches/compile-time.sh [functions] [rounds]
set -euo pipefail
project=$(cd "$(dirname "$0")/.." && pwd)
functions=${1:-200}
rounds=${2:-5}
folder=$project/target/compile-time
mkdir -p "$folder/src"
cat > "$folder/Cargo.toml" <<EOF
[package]
name = "compile-time"
version = "0.0.0"
edition = "2024"
[lib]
path = "src/lib.rs"
[dependencies]
lockattr = { path = "$project" }
[workspace]
EOF

# write ATTRIBUTE: writes a library with that many functions, each with the attribute.
write() {
    {
        echo "use lockattr::LockError;"
        for ((i = 0; i < functions; i++)); do
            [ -z "$1" ] || echo "$1"
            echo "pub async fn f$i(id: u64, name: &str) -> Result<u64, LockError> { Ok(id + name.len() as u64 + $i) }"
            # The compiler generates a future's code only where it can be polled.
            echo "pub fn boxed$i() -> Box<dyn Future<Output = Result<u64, LockError>>> { Box::new(f$i(1, \"a\")) }"
        done
    } > "$folder/src/lib.rs"
}

# timed COMMAND: prints the median time in milliseconds that the command takes after a change.
timed() {
    for ((round = 0; round < rounds; round++)); do
        touch "$folder/src/lib.rs"
        local start end
        start=$(date +%s%N)
        (cd "$folder" && cargo "$1" --quiet)
        end=$(date +%s%N)
        echo $(((end - start) / 1000000))
    done | sort -n | sed -n "$((rounds / 2 + 1))p"
}

for command in check build; do
    write ""
    (cd "$folder" && cargo "$command" --quiet)
    plain=$(timed "$command")
    write '#[lockattr::distributed_lock(key = "account:{id}:{name}", expires = 60, wait = 5)]'
    locked=$(timed "$command")
    awk -v c="$command" -v n="$functions" -v p="$plain" -v l="$locked" 'BEGIN {
        printf "cargo %s, %d functions: plain %d ms, locked %d ms, %.1f ms a locked function\n", c, n, p, l, (l - p) / n
    }'
done
