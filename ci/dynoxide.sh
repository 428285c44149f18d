#!/usr/bin/env bash
# Unpacks dynoxide, an emulator of DynamoDB, from its makers' npm package into the user's cache folder, where the tests
# find it. It is one static binary, so Node.js is needed only to download it.
set -euo pipefail
# shellcheck source=ci/tools.sh
source "$(dirname "${BASH_SOURCE[0]}")/tools.sh"

temporary=$(mktemp -d)
trap 'rm -rf "$temporary"' EXIT

PATH=$PATH:$servers/nodejs/bin
if ! has npm; then "$(dirname "${BASH_SOURCE[0]}")/server.sh" nodejs; fi

architecture=x64
if [ "$(uname -m)" = aarch64 ]; then architecture=arm64; fi
(cd "$temporary" && npm pack --silent --cache "$temporary/cache" "@dynoxide/linux-$architecture@1.2.1")
tar -xzf "$temporary"/*.tgz -C "$temporary" package/dynoxide

mkdir -p "$servers/dynoxide/bin"
# Under its final name only once it is whole.
cp "$temporary/package/dynoxide" "$servers/dynoxide/bin/new"
mv "$servers/dynoxide/bin/new" "$servers/dynoxide/bin/dynoxide"
