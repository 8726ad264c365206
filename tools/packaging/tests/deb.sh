# shellcheck shell=bash disable=SC2154 # `test` sets here, work, name, programs and system.
# Tests the Debian package under a separate systemd instance.
. "$here/tests/debian.sh"

build 1 deb
build 2 deb
dpkg-deb --fsys-tarfile "$work"/packages-1/*.deb | tar -xO ./usr/share/doc/millrace/THIRD-PARTY-NOTICES >"$work/notices"
has_notices "$work/notices"
if command -v lintian >/dev/null; then
    # Only releases have a maintainer address (DEBEMAIL), and this is not an official Debian
    # package.
    lintian --allow-root --fail-on error --suppress-tags bogus-mail-host,bogus-mail-host-in-debian-changelog,initial-upload-closes-no-bugs \
        "$work"/packages-1/*.deb
else
    skip lintian 'it is not installed'
fi
debian "$work/deb"
mkdir "$work/deb/packages" "$work/deb/stored"
cp "$work"/packages-[12]/*.deb "$work/deb/packages"
cp -r "$work/packages-1/extras" "$work/deb/packages"
# Data written by the first release while running as root.
zstd -dc engine/broker/tests/stored/format-1/clean.tar.zst | tar -x --no-same-owner -C "$work/deb/stored"
boot "$work/deb" "$here/tests/deb-life"
