#!/usr/bin/env bash
# Unpacks a program from Debian unstable, with all its libraries, into the user's cache folder, where the checks find
# it. The machine's own packages are not changed.
#
#   ci/unpack.sh etcd-server etcd     the package, and the programs to run
set -euo pipefail
# shellcheck source=ci/tools.sh
source "$(dirname "${BASH_SOURCE[0]}")/tools.sh"

package=$1
programs=("${@:2}")
keys=/usr/share/keyrings/debian-archive-keyring.gpg
if [ ! -f "$keys" ]; then install debian-archive-keyring; fi

temporary=$(mktemp -d)
trap 'rm -rf "$temporary"' EXIT
mkdir -p "$temporary"/etc/preferences.d "$temporary"/{state/lists,cache/archives}/partial
# Use the machine's Debian mirror, if it has one.
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' | grep --max-count=1 '/debian/$' || true)
echo "deb [signed-by=$keys] ${mirror:-http://deb.debian.org/debian/} sid main" >"$temporary/etc/sources.list"
# No package counts as installed, so that the C library comes too: the machine's own may be older.
: >"$temporary/status"
apt=(apt-get --yes --quiet=2 -o Debug::NoLocking=true -o APT::Sandbox::User=root -o APT::Install-Recommends=false
    -o Dir::Etc="$temporary/etc" -o Dir::Etc::SourceParts=/dev/null
    -o Dir::State="$temporary/state" -o Dir::State::status="$temporary/status" -o Dir::Cache="$temporary/cache")
"${apt[@]}" update
"${apt[@]}" install --download-only "$package" >/dev/null

new=$servers/$package.new
rm -rf "$new" "${servers:?}/$package"
mkdir -p "$new/bin"
for archive in "$temporary"/cache/archives/*.deb; do dpkg-deb --extract "$archive" "$new"; done

# A wrapper that runs the program with the libraries and the loader that it was built for.
cat >"$new/run" <<'RUN'
#!/usr/bin/env bash
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
program=$(echo "$root"/usr/*bin/"$(basename "$0")")
loader=$(echo "$root"/usr/lib*/ld-linux-*.so.*)
libraries=$(dirname "$(echo "$root"/usr/lib/*/libc.so.6)")
exec "$loader" --argv0 "$program" --library-path "$libraries" "$program" "$@"
RUN
chmod +x "$new/run"
for program in "${programs[@]}"; do cp "$new/run" "$new/bin/$program"; done
mv "$new" "$servers/$package"
