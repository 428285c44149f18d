# Shared by the scripts of this directory: what they need beside a Rust toolchain, and how it is installed.

servers=${XDG_CACHE_HOME:-$HOME/.cache}/lockattr

# Where `ci/server.sh` and `cargo install` put the tools that the machine lacks.
PATH=$PATH:$servers/bin:$servers/cargo-nextest/bin

# The same options in each command, so that everything is compiled once. Clippy lints the workspace as it is compiled.
# A variable for that would also reach the builds that tests start.
all=(--locked --workspace --all-features --config 'build.rustc-workspace-wrapper="clippy-driver"')

# Each release of Rust changes the format, the lints and the compiler's messages.
pinned_rust=1.100

has() { command -v "$1" >/dev/null || [ -x "/usr/sbin/$1" ]; }
# `tests/servers/mongodb.rs` looks in the same places.
has_mongodb() { has mongod || [ -x "$servers/mongodb/bin/mongod" ]; }
has_minio() { has minio || [ -x "$servers/minio-server/bin/minio" ]; }
has_dynoxide() { [ -x "$servers/dynoxide/bin/dynoxide" ]; }
has_old_nats() { [ -x "$servers/nats-server-2.9/bin/nats-server-2.9" ]; }
has_nats() {
    local version
    if [ -x "$servers/nats-server/bin/nats-server" ]; then return 0; fi
    version=$(nats-server --version 2>/dev/null) && printf '%s\n' 2.10.27 "${version##*v}" | sort --version-sort --check=quiet
}
has_kubernetes() {
    { has kube-apiserver || [ -x "$servers/kubernetes-server/bin/kube-apiserver" ]; } &&
        { has kubectl || [ -x "$servers/kubernetes-client/bin/kubectl" ]; }
}

# Prints the missing Debian packages that the build needs: a C compiler, since SQLite is built from source, protoc, and Python for
# the check of links.
missing_build_packages() {
    if ! has cc; then echo gcc libc6-dev; fi
    # The etcd driver is generated from protobuf definitions.
    if ! has protoc; then echo protobuf-compiler libprotobuf-dev; fi
    if ! has python3; then echo python3; fi
}

# The same, with the servers that the tests start.
missing_packages() {
    missing_build_packages
    if ! has etcd; then echo etcd-server; fi
    # The package `zookeeper` would install a service, and all of Java.
    if ! has java; then echo default-jre-headless; fi
    if [ ! -f /usr/share/java/zookeeper.jar ]; then echo libzookeeper-java; fi
    if ! has redis-server; then echo redis-server; fi
    if ! has mariadbd; then echo mariadb-server; fi
    if ! compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null || ! has pg_virtualenv; then echo postgresql; fi
    if ! has pgbouncer; then echo pgbouncer; fi
    # Newer releases of Debian have split it from the server.
    if ! has promtool; then apt-cache show promtool 2>/dev/null | grep -q . && echo promtool || echo prometheus; fi
    if [ ! -d /usr/share/zoneinfo/Europe ]; then echo tzdata; fi
    if ! has pgrep; then echo procps; fi
    if ! has curl; then echo curl ca-certificates; fi
    if ! has micromamba && ! has bzip2; then echo bzip2; fi
}

# Installs Debian packages, without starting their services.
install() {
    if ! has apt-get; then
        echo "there is no apt-get here; install what these packages of Debian bring, and start again: $*"
        return 1
    fi
    local as_root=()
    if [ "$(id -u)" != 0 ]; then as_root=(sudo); fi
    # apt-get fails, rather than waits, if another step is installing.
    flock /etc/apt "${as_root[@]}" apt-get update --quiet
    flock /etc/apt "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive RUNLEVEL=1 \
        apt-get install --yes --quiet --no-install-recommends "$@"
}

# use_debian_suite SUITE DIRECTORY: sets `apt` to an apt-get command for that suite, which keeps all its state in the directory.
use_debian_suite() {
    local mirror keys=/usr/share/keyrings/debian-archive-keyring.gpg
    if [ ! -f "$keys" ]; then install debian-archive-keyring; fi
    mkdir -p "$2"/etc/preferences.d "$2"/{state/lists,cache/archives}/partial
    # Use the machine's Debian mirror, if it has one.
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' | grep --max-count=1 '/debian/$' || true)
    echo "deb [signed-by=$keys] ${mirror:-http://deb.debian.org/debian/} $1 main" >"$2/etc/sources.list"
    # No package counts as installed, so that an installation also brings the C library: the machine's own may be older.
    : >"$2/status"
    apt=(apt-get --yes --quiet=2 -o Debug::NoLocking=true -o APT::Sandbox::User=root -o APT::Install-Recommends=false
        -o Dir::Etc="$2/etc" -o Dir::Etc::SourceParts=/dev/null
        -o Dir::State="$2/state" -o Dir::State::status="$2/status" -o Dir::Cache="$2/cache")
    "${apt[@]}" update
}

# Installs the servers that this machine's Debian does not have.
conda_servers() {
    if ! has_mongodb; then ci/server.sh mongodb; fi
    if ! has_minio; then ci/server.sh minio-server; fi
    if ! has_kubernetes; then ci/server.sh kubernetes-server kubernetes-client; fi
    if ! has_nats || ! has_old_nats; then ci/nats.sh; fi
    if ! has_dynoxide; then ci/dynoxide.sh; fi
}

windows_tools() {
    if ! has wine || ! has x86_64-w64-mingw32-gcc; then install wine wine64 gcc-mingw-w64-x86-64-win32; fi
}

# executable NAME: reads Cargo's JSON messages, and prints the path of that program. It depends on Cargo's version and settings.
executable() {
    sed -n 's|.*"name":"'"$1"'".*"executable":"\([^"]*\)".*|\1|p' | grep .
}

# build_test NAME [OPTION…]: builds a test of the workspace, and prints the path of its executable.
build_test() {
    cargo test "${all[@]}" --no-run --message-format json-render-diagnostics --test "$@" | executable "$1"
}

# Puts this version of the compiler first on the path.
use_rust() {
    if [ ! -x "$servers/rust=$1/bin/rustc" ]; then ci/server.sh "rust=$1"; fi
    PATH=$servers/rust=$1/bin:$PATH
    rustc --version
}

has_pinned_rust() { [[ $(rustc --version) == "rustc $pinned_rust."* ]]; }
use_pinned_rust() { if ! has_pinned_rust; then use_rust "$pinned_rust"; fi; }

# with_newest_nats COMMAND…: names Debian's newest NATS server in `LOCKATTR_TEST_NEWEST_NATS`.
with_newest_nats() {
    # Not in the cache folder, where it would replace the oldest supported version.
    XDG_CACHE_HOME=$TMPDIR ci/unpack.sh nats-server nats-server
    export LOCKATTR_TEST_NEWEST_NATS=$TMPDIR/lockattr/nats-server/bin/nats-server
    "$LOCKATTR_TEST_NEWEST_NATS" --version
    "$@"
}

# Prints what `tools` and `ci/server.sh` are going to install.
say_what_is_missing() {
    local packages
    packages=$(missing_packages | xargs)
    if [ -n "$packages" ]; then echo "Installs with apt-get: $packages."; fi
    if ! has cargo-nextest; then echo "Puts cargo-nextest from conda-forge into $servers."; fi
    if ! has_minio; then echo "Puts MinIO from conda-forge into $servers."; fi
    if ! has_kubernetes; then echo "Puts kube-apiserver and kubectl from conda-forge into $servers."; fi
    if ! has_nats || ! has_old_nats; then echo "Puts NATS servers from Debian 12 and 13 into $servers."; fi
    if ! has_dynoxide; then echo "Puts dynoxide from npm into $servers, and Node.js from conda-forge if npm is missing."; fi
    if ! has_mongodb; then
        echo "Puts MongoDB from conda-forge into $servers: 130 MB to download, and 500 MB there."
    fi
}

build_tools() {
    if ! has cargo; then
        echo "there is no Rust toolchain here; https://rustup.rs installs one"
        return 1
    fi
    local component packages
    for component in rustfmt clippy; do
        if ! cargo "${component/rust/}" --version >/dev/null 2>&1; then rustup component add "$component"; fi
    done
    packages=$(missing_build_packages)
    # shellcheck disable=SC2086
    if [ -n "$packages" ]; then install $packages; fi
    # The servers are installed in the background, where sudo cannot ask for a password.
    if [ "$(id -u)" != 0 ] && [ -n "$(missing_packages)" ] && [ -t 0 ]; then sudo --validate; fi
    cargo --version
}

tools() {
    local packages
    build_tools
    packages=$(missing_packages)
    # shellcheck disable=SC2086
    if [ -n "$packages" ]; then install $packages; fi
    if ! has cargo-nextest; then ci/server.sh cargo-nextest; fi
}
