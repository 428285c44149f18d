#!/usr/bin/env bash
# Builds a ten-line program for release, with lockattr and with its driver alone. Prints the stripped size, and the CPU
# time of a clean build and of the program's own crate.
#
#   benches/size.sh lockattr-redis redis   only these programs
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

# measure NAME DEPENDENCY: builds the `main` on standard input.
measure() {
    local project=$root/target/size/$1 TIMEFORMAT='%0U %0S' clean own
    mkdir -p "$project/src"
    cd "$project"
    printf '#[tokio::main]\nasync fn main() -> Result<(), Box<dyn std::error::Error>> {\n%s\n}\n' "$(cat)" >src/main.rs
    cat >Cargo.toml <<TOML
package = { name = "program", edition = "2024" }
profile.release.strip = true
[dependencies]
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
$2
[workspace]
TOML
    cp "$root/Cargo.lock" .
    rm -rf target
    cargo fetch --quiet
    clean=$({ time cargo build --release --quiet --target-dir target 2>&3; } 3>&2 2>&1)
    touch src/main.rs
    own=$({ time cargo build --release --quiet --target-dir target 2>&3; } 3>&2 2>&1)
    printf '%-18s %6d kB, clean build %4d s, own crate %3d s\n' \
        "$1" $(($(wc -c <target/release/program) / 1000)) $((${clean/ /+})) $((${own/ /+}))
}

if [ $# = 0 ]; then set -- redis lockattr-redis postgres lockattr-postgres; fi
for name in "$@"; do
    case $name in
        redis)
            measure "$name" 'redis = { version = "1", default-features = false, features = ["tokio-comp"] }' <<'RUST'
    let mut redis = redis::Client::open(std::env::var("URL")?)?.get_multiplexed_async_connection().await?;
    Ok(redis::cmd("SET").arg(("account:7", "owner", "NX", "EX", 60)).exec_async(&mut redis).await?)
RUST
            ;;
        postgres)
            measure "$name" 'sqlx = { version = "0.9", default-features = false, features = ["postgres", "runtime-tokio"] }' <<'RUST'
    let pool = sqlx::PgPool::connect(&std::env::var("URL")?).await?;
    Ok(sqlx::query("select pg_advisory_lock(7)").execute(&pool).await.map(drop)?)
RUST
            ;;
        lockattr-*)
            measure "$name" "lockattr = { path = \"$root\", features = [\"${name#lockattr-}\"] }" <<'RUST'
    #[lockattr::distributed_lock(key = "account:{id}", wait = 5)]
    async fn work(id: u64) -> Result<(), lockattr::LockError> {
        Ok(())
    }
    lockattr::install(lockattr::Locker::connect(&std::env::var("URL")?).await?);
    Ok(work(7).await?)
RUST
            ;;
        *)
            echo "there is no program \`$name\`"
            exit 2
            ;;
    esac
done
