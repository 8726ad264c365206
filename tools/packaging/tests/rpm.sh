# shellcheck shell=bash disable=SC2154 # `test` sets here, work, name, programs and system.
# The package for Red Hat, by Debian's rpm and below a systemd of its own.
. "$here/tests/debian.sh"

# Packed fast: these packages are thrown away.
echo '%_binary_payload w1.gzdio' >"$work/.rpmmacros"
HOME=$work build 1 rpm
HOME=$work build 2 rpm
debian "$work/rpm"
mkdir "$work/rpm/packages"
cp "$work"/packages-[12]/*.rpm "$work/rpm/packages"
boot "$work/rpm" "$here/tests/rpm-life"
