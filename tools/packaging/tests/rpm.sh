# shellcheck shell=bash disable=SC2154 # `test` sets here, work, name, programs and system.
# Tests the Red Hat package with Debian's rpm, under a separate systemd instance.
. "$here/tests/debian.sh"

# Use fast compression, because these packages are discarded.
echo '%_binary_payload w1.gzdio' >"$work/.rpmmacros"
# The build must still find the toolchain.
export CARGO_HOME=${CARGO_HOME:-$HOME/.cargo} RUSTUP_HOME=${RUSTUP_HOME:-$HOME/.rustup}
HOME=$work build 1 rpm
HOME=$work build 2 rpm
rpm --query --list --package "$work"/packages-1/*.rpm | grep -x /usr/share/licenses/millrace/THIRD-PARTY-NOTICES
debian "$work/rpm"
mkdir "$work/rpm/packages"
cp "$work"/packages-[12]/*.rpm "$work/rpm/packages"
cp -r "$work/packages-1/extras" "$work/rpm/packages"
boot "$work/rpm" "$here/tests/rpm-life"
