#!/usr/bin/env bash
# Checks the other platforms from x86-64 Debian, installing any missing tools.
#
#   ci/platforms.sh windows [FILTER…]   runs the quickstart and the portable tests under Wine
#   ci/platforms.sh windows --no-run    only builds them
#   ci/platforms.sh macos               type-checks the library, the CLI and the tests
#   ci/platforms.sh workflow            lints the GitHub Actions workflow
#   ci/platforms.sh native [FILTER…]    runs the quickstart and the portable tests on this system, whichever it is
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=ci/tools.sh
source ci/tools.sh

# The newest that conda-forge has for other targets.
rust=1.96
toolchain=$servers/cross-rust-$rust

portable_tests() {
    if [ $# = 0 ]; then set -- examples::quickstart stores::memory:: stores::sqlite:: pin::sqlite:: attribute::; fi
    cargo build --locked --package lockattr --keep-going --example quickstart --test it
    if [ "$1" = --no-run ]; then return 0; fi
    cargo test --locked --package lockattr --test it -- "$@"
}

# The CLI's build must fail with its own message, and with none of the compiler's.
cli_is_rejected() {
    local log
    if log=$(cargo check --locked --package lockattr-cli --no-default-features 2>&1); then return 1; fi
    echo "$log"
    [[ $log == *"only supports Unix"* && $log != *"error[E"* ]]
}

# From conda-forge, so that rustup is not required.
use_cross_toolchain() {
    if [ ! -f "$toolchain/installed" ]; then
        # Without arguments, this installs only micromamba.
        ci/server.sh
        rm -rf "$toolchain"
        micromamba create --yes --quiet --no-deps --prefix "$toolchain" --channel conda-forge \
            {rust,rust-src,rust-std-x86_64-unknown-linux-gnu,rust-std-aarch64-apple-darwin}="$rust"
        touch "$toolchain/installed"
    fi
    CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}/platforms")
    export CARGO_TARGET_DIR PATH=$toolchain/bin:$PATH CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=cc
    # Only `build-std` needs this, but changing it would rebuild the macros that both targets share.
    export RUSTC_BOOTSTRAP=1
    # It is older than the workspace requires, and has what was stabilized since as unstable features.
    cargo() { command cargo "$1" --ignore-rust-version "${@:2}"; }
    export RUSTC_WORKSPACE_WRAPPER=$toolchain/with-features
    local features=drop_guard,int_format_into,never_type,result_option_map_or_default,trim_prefix_suffix
    printf '#!/bin/sh\nexec "$@" "-Zcrate-attr=feature(%s)"\n' "$features" >"$RUSTC_WORKSPACE_WRAPPER.$$"
    chmod +x "$RUSTC_WORKSPACE_WRAPPER.$$"
    # The other platform's build may be running it.
    mv "$RUSTC_WORKSPACE_WRAPPER"{.$$,}
}

# conda-forge has no standard library for MinGW. Cargo can build it, except for two startup objects.
use_std_from_source() {
    local object rustlib=$toolchain/lib/rustlib
    mkdir -p "$rustlib/$CARGO_BUILD_TARGET/lib"
    for object in rsbegin rsend; do
        rustc --target "$CARGO_BUILD_TARGET" --emit obj -o "$rustlib/$CARGO_BUILD_TARGET/lib/$object.o" \
            "$rustlib/src/rust/library/rtstartup/$object.rs"
    done
    export CARGO_UNSTABLE_BUILD_STD=std
}

use_wine() {
    export WINEPREFIX=$CARGO_TARGET_DIR/wine WINEDEBUG=-all WINEDLLOVERRIDES='mscoree,mshtml,winemenubuilder.exe='
    # Wine encodes file names according to the locale.
    export LC_ALL=C.UTF-8 CARGO_TARGET_X86_64_PC_WINDOWS_GNU_RUNNER=wine
    # Every file lock goes through one server process, so parallel tests starve each other. Backtraces take minutes.
    export RUST_TEST_THREADS=1 RUST_BACKTRACE=0
    trap 'wineserver --wait' EXIT
    local library=$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll
    mkdir -p "$WINEPREFIX"
    if [ ! -f "$library" ]; then wineboot --init; fi
    # Rust's standard library imports this function, which Wine 8 lacks.
    if [ ! -f "$library" ]; then
        x86_64-w64-mingw32-gcc -shared -o "$library" -x c - -ladvapi32 <<'C'
#include <windows.h>
#include <ntsecapi.h>
__declspec(dllexport) BOOL WINAPI ProcessPrng(PBYTE data, SIZE_T size) { return RtlGenRandom(data, size); }
C
    fi
}

case ${1:-} in
    windows)
        windows_tools
        export CARGO_BUILD_TARGET=x86_64-pc-windows-gnu
        use_cross_toolchain
        use_std_from_source
        use_wine
        portable_tests "${@:2}"
        cli_is_rejected
        ;;
    macos)
        if ! has protoc; then install protobuf-compiler libprotobuf-dev; fi
        use_cross_toolchain
        # Nothing is linked, so skip the dependencies' C code, which would need Apple's SDK.
        CC_aarch64_apple_darwin=true AR_aarch64_apple_darwin=true \
            cargo check --locked --workspace --all-features --keep-going --target aarch64-apple-darwin \
            --lib --bins --examples --tests
        ;;
    workflow)
        PATH=$PATH:$servers/actionlint/bin
        if ! has actionlint; then ci/server.sh actionlint; fi
        actionlint .github/workflows/*.yml
        ;;
    native) portable_tests "${@:2}" ;;
    *)
        echo "usage: $0 windows|macos|workflow|native" >&2
        exit 2
        ;;
esac
