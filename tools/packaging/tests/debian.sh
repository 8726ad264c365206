# shellcheck shell=bash disable=SC2154 # `test` sets here, work, name, programs and system.
# A minimal Debian system with systemd and rpm, for installing packages.

# The cgroup v2 mount point, including on hybrid v1/v2 systems.
groups=/sys/fs/cgroup
if [[ -d $groups/unified ]]; then groups=$groups/unified; fi

# Copies the system to $1.
debian() {
    if [[ -z $system ]]; then system=$work/debian; fi
    if [[ ! -e $system/etc/debian_version ]]; then
        debootstrap --variant=minbase --include=systemd,systemd-sysv,libgcc-s1,rpm stable "$system" >"$work/debootstrap" ||
            { tail "$work/debootstrap"; echo 'no Debian could be fetched'; exit 77; }
    fi
    cp -a --reflink=auto "$system" "$1"
}

# Boots the system in $1 with its own systemd, processes, mounts and network, runs the script in $2
# there, and returns its exit code. The script's output is forwarded.
boot() {
    local root=$1
    install -m 755 "$2" "$root/root/job"
    cat >"$root/etc/systemd/system/job.service" <<'END'
[Unit]
After=basic.target
[Service]
Type=oneshot
ExecStart=/bin/sh -c '/root/job >/root/output 2>&1; echo $? >/root/code'
ExecStopPost=/bin/systemctl --no-block exit
END
    printf '[Unit]\nRequires=basic.target job.service\nAllowIsolate=yes\n' >"$root/etc/systemd/system/job.target"
    rm -f "$root/root/code"
    mkdir -p "$groups/$name"
    echo "find '$groups/$name' -depth -type d -exec rmdir {} \;" >"$work/undo"
    cat >"$work/enter" <<'END'
set -e
mount --make-rprivate /
mount --bind "$1" "$1"
cd "$1"
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs tmpfs run
mkdir run/old
pivot_root . run/old
umount -l /run/old
exec env -i container=other /usr/lib/systemd/systemd --unit=job.target --log-target=null --show-status=no
END
    # shellcheck disable=SC2016 # The inner shell expands them.
    timeout 300 sh -c 'echo 0 >"$1/cgroup.procs"; exec unshare -fpmuinC --kill-child sh "$2" "$3"' \
        sh "$groups/$name" "$work/enter" "$root" </dev/null || true
    cat "$root/root/output"
    return "$(cat "$root/root/code")"
}
