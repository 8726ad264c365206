# shellcheck shell=bash disable=SC2154 # `test` sets here, work, name, programs, previous and system.
# Tests an upgrade from the Debian package of an earlier release, under a separate systemd instance.
. "$here/tests/debian.sh"

build 1 deb
debian "$work/upgrade"
cp "$previous" "$work/upgrade/previous.deb"
cp "$work"/packages-1/*.deb "$work/upgrade/current.deb"
boot "$work/upgrade" "$here/tests/deb-upgrade"
