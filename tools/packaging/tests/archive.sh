# shellcheck shell=bash disable=SC2154 # `test` sets here, work, name, programs and system.
# Tests the archive: unpacks it, runs it as an unprivileged user, unpacks it again over a running
# broker, and removes it.
. "$here/tests/broker.sh"

build 1 archive
archive=$(echo "$work"/packages-1/millrace-*-linux.tar.gz)
at_most 25 "$archive"
(cd "$work/packages-1" && sha256sum --check SHA256SUMS)
root=$work/local
export HOME=$work
mkdir "$root"
tar -xzf "$archive" -C "$root" --strip-components=1 --no-same-owner
doc=$root/share/doc/millrace
has_notices "$doc/THIRD-PARTY-NOTICES"

: 'Debian 12, Ubuntu 22.04 and Red Hat 9 have no later glibc'
glibc=$(objdump -T "$root"/bin/* | grep -o 'GLIBC_[0-9.]*' | sort -uV | tail -1)
if [[ $glibc != GLIBC_2.34 ]]; then
    echo "error: the programs require $glibc for these functions:"
    objdump -T "$root"/bin/* | grep -F "$glibc"
    exit 1
fi
test "$(names "$root/bin")" = 'millctl millrace'
for program in millrace millctl; do
    "$root/bin/$program" --version
    bash -n "$root/share/bash-completion/completions/$program"
done
if command -v groff >/dev/null; then
    for page in "$root"/share/man/man?/*; do test -z "$(zcat "$page" | groff -man -Tutf8 -ww -z 2>&1)"; done
else
    skip groff 'it is not installed'
fi
zcat "$root/share/man/man5/millrace.toml.5.gz" | grep -q 'log.retention.ms'

: 'the sample is a configuration, and so is each line in it that is a comment'
sed -E 's/^# ([a-z.]+ = )/\1/' "$doc/millrace.toml" >"$work/all.toml"
"$root/bin/millrace" config -c "$doc/millrace.toml" >/dev/null
"$root/bin/millrace" config -c "$work/all.toml" >/dev/null

: 'the unit names what the archive has, and forbids what it can'
if command -v systemd-analyze >/dev/null && systemd-analyze security --help | grep -q -- --offline; then
    systemd-analyze security --offline=yes --threshold=20 "$doc/millrace.service" | tail -1
else
    skip systemd-analyze 'it is not installed, or has no --offline'
fi

data=$work/data
install -d -m 700 "$data"
: 'a directory of another user: the command that hands it over is named, and does it'
if ((EUID == 0)); then
    code=0
    "${nobody[@]}" "$root/bin/millrace" check --data-dir "$data" >"$work/said" 2>&1 || code=$?
    test "$code" = 3
    eval "$(sed -n "s|.*fix: sudo \(install .* $data\);.*|\1|p" "$work/said")"
    test "$(stat -c %u "$data")" = 65532
else
    skip archive-ownership 'it needs root'
fi
start --config "$doc/millrace.toml" --data-dir "$data"
"$root/bin/millctl" topic create orders
echo first | "$root/bin/millctl" produce orders
: 'an upgrade below a broker that runs, and its restart'
tar -xzf "$archive" -C "$root" --strip-components=1 --no-same-owner
stop
start --config "$doc/millrace.toml" --data-dir "$data"
test "$("$root/bin/millctl" consume orders --from earliest --count 1 --format '%v')" = first
stop

: 'what somebody ran as root once is named, too'
if ((EUID == 0)); then
    chown 0:0 "$data/lock"
    code=0
    "${nobody[@]}" "$root/bin/millrace" --data-dir "$data" >"$work/said" 2>&1 || code=$?
    test "$code" = 3
    eval "$(sed -n 's/.*fix: sudo \(chown .*\)/\1/p' "$work/said")"
    test "$(stat -c %u "$data/lock")" = 65532
fi
: 'a wrong setting has a code of its own'
code=0
"$root/bin/millrace" --num-partitions none 2>/dev/null || code=$?
test "$code" = 2

tar -tzf "$archive" | cut -d/ -f2- | grep '[^/]$' | (cd "$root" && xargs -d '\n' rm)
test -z "$(find "$root" -type f)"
test -e "$data/meta.properties"
