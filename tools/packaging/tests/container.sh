# shellcheck shell=bash disable=SC2154 # `test` sets here, work, name, programs and system.
# Runs an image as Docker does, but more strictly: as a non-root user, without io_uring or
# capabilities, and with a read-only root file system.

# Builds artifact $1, checks that image $2 has at most $3 MB, and unpacks it into a bundle for runc.
load() {
    local archive=$work/$1 layer layers uid gid
    bundle=$work/$1-bundle
    root=$bundle/rootfs
    build 1 "$1"
    mkdir -p "$archive" "$root"
    tar -xzf "$work/packages-1/$2"-[0-9]*-image.tar.gz -C "$archive"
    config=$archive/$(jq -r '.[0].Config' "$archive/manifest.json")
    mapfile -t layers < <(jq -r '.[0].Layers[]' "$archive/manifest.json")
    tar -C "$archive" -cf "$work/unpacked" "${layers[@]}"
    at_most "$3" "$work/unpacked"
    for layer in "${layers[@]}"; do tar -xf "$archive/$layer" -C "$root"; done
    has_notices "$root/usr/share/doc/millrace/THIRD-PARTY-NOTICES.gz"
    (($(grep -c 'BEGIN CERTIFICATE' "$root/etc/ssl/certs/ca-certificates.crt") > 100))
    IFS=: read -r _ _ uid gid _ < <(grep ":x:$(jq -r '.config.User | split(":")[0]' "$config"):" "$root/etc/passwd")
    runc spec --bundle "$bundle"
    jq --slurpfile image "$config" --arg root "$root" --argjson user "{\"uid\": $uid, \"gid\": $gid}" '
        $image[0].config as $image
        | .process += {terminal: false, user: $user, args: ($image.Entrypoint + $image.Cmd), cwd: $image.WorkingDir, env: $image.Env}
        | .process.capabilities = {}
        | .root.readonly = true
        | del(.process.rlimits)
        | .linux.seccomp = {defaultAction: "SCMP_ACT_ALLOW", syscalls: [{action: "SCMP_ACT_ERRNO", errnoRet: 1,
            names: ["io_uring_setup", "io_uring_enter", "io_uring_register"]}]}
        | .mounts += [{destination: "/tmp", type: "tmpfs", source: "tmpfs"}]
        | .mounts += [$image.Volumes | keys[] | {destination: ., type: "bind", source: ($root + .), options: ["bind", "rw"]}]' \
        "$bundle/config.json" >"$work/config" && mv "$work/config" "$bundle/config.json"
    runc=(runc --root "$work/runc")
    echo "runc --root '$work/runc' delete --force '$name' 2>/dev/null" >"$work/undo"
}

# Starts the image, and waits until the broker serves.
run() {
    "${runc[@]}" run --bundle "$bundle" "$name" >"$work/said" 2>&1 &
    running=$!
    for _ in $(seq 300); do grep -q '^ready' "$work/said" && break; sleep 0.2; done
    grep '^ready' "$work/said" || { cat "$work/said"; return 1; }
}

millctl() { "${runc[@]}" exec --env HOME=/tmp "$name" /usr/bin/millctl "$@"; }
