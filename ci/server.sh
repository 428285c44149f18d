#!/usr/bin/env bash
# Installs servers and tools that Debian lacks into the user's cache folder, where the checks find them. They come from
# conda-forge, with `micromamba`.
#
#   ci/server.sh mongodb rust=1.94
set -euo pipefail
# shellcheck source=ci/tools.sh
source "$(dirname "${BASH_SOURCE[0]}")/tools.sh"

temporary=$(mktemp -d)
incomplete=
trap 'rm -rf "$temporary" "$incomplete"' EXIT

# Downloads micromamba from its official site.
fetch_micromamba() {
    local system
    case "$(uname -s) $(uname -m)" in
        "Linux x86_64") system=linux-64 ;;
        "Linux aarch64") system=linux-aarch64 ;;
        "Darwin x86_64") system=osx-64 ;;
        "Darwin arm64") system=osx-arm64 ;;
        *) return 1 ;;
    esac
    curl --fail --silent --show-error --location --output "$temporary/micromamba.tar.bz2" \
        "https://micro.mamba.pm/api/micromamba/$system/latest" &&
        mkdir -p "$servers" && tar -xjf "$temporary/micromamba.tar.bz2" -C "$servers" bin/micromamba
}

if ! has micromamba && ! fetch_micromamba; then
    echo "there is no micromamba here, and it cannot be fetched; install it, or the programs themselves: $*"
    exit 1
fi

for name in "$@"; do
    # Installed in place, since some programs record their path. The trap removes an incomplete installation.
    incomplete=${servers:?}/$name
    rm -rf "$incomplete"
    # With a temporary root prefix, it leaves nothing else in the user's home.
    micromamba create --yes --quiet --root-prefix "$temporary" --prefix "$incomplete" --channel conda-forge "$name"
    incomplete=
done
