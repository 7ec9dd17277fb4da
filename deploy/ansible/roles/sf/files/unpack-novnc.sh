# shellcheck shell=sh
# Unpack the distribution's noVNC into the folder $1, unless that has the offered version. Print a new version.
#
# The package is not installed, because it depends on Node.js, websockify and OpenStack's libraries. The browser's
# files need none of them. apt still checks the download against the mirror's signature.
set -eu
umask 022
export LC_ALL=C
target=$1

offered_version() {
    apt-cache policy novnc | sed -n 's/^ *Candidate: \([0-9].*\)/\1/p'
}

version=$(offered_version)
if [ -n "$version" ] && [ "$version" = "$(cat "$target/version" 2>/dev/null)" ]; then
    exit 0
fi

work=$target.new
rm -rf "$work"
mkdir -p "$work"
trap 'rm -rf "$work"' EXIT
cd "$work"

download() {
    apt-get download -qq -o APT::Sandbox::User=root novnc >&2
}

# The lists may be missing, or name a file that the mirror no longer has.
if ! download 2>/dev/null; then
    apt-get update -qq >&2 || true
    download
fi
dpkg-deb --extract ./*.deb package
mkdir files
cp -RL package/usr/share/novnc/core package/usr/share/novnc/vendor package/usr/share/doc/novnc/copyright files
dpkg-deb --field ./*.deb Version >files/version

if [ -e "$target" ]; then
    mv "$target" old
fi
mv files "$target"
cat "$target/version"
