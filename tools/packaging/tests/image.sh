# shellcheck shell=bash disable=SC2154 # `test` sets here, work, name, programs and system.
# Tests the image as Docker starts it, but more strictly: as a non-root user, without io_uring or
# capabilities, and with a read-only root file system.
build 1 image
archive=$work/image
bundle=$work/bundle
root=$bundle/rootfs
mkdir -p "$archive" "$root"
tar -xzf "$work"/packages-1/*-image.tar.gz -C "$archive"
config=$archive/$(jq -r '.[0].Config' "$archive/manifest.json")
mapfile -t layers < <(jq -r '.[0].Layers[]' "$archive/manifest.json")
tar -C "$archive" -cf "$work/unpacked" "${layers[@]}"
at_most 40 "$work/unpacked"
for layer in "${layers[@]}"; do tar -xf "$archive/$layer" -C "$root"; done
jq -e '.config | .Healthcheck.Test[0] == "CMD" and .StopSignal == "SIGTERM" and .User == "65532:65532"' "$config"
test "$(names "$root/usr/bin")" = 'millctl millrace'
runc spec --bundle "$bundle"
jq --slurpfile image "$config" --arg data "$root/var/lib/millrace" '
    $image[0].config as $image
    | .process += {terminal: false, user: {uid: 65532, gid: 65532}, args: $image.Entrypoint, cwd: $image.WorkingDir, env: $image.Env}
    | .process.capabilities = {}
    | .root.readonly = true
    | del(.process.rlimits)
    | .linux.seccomp = {defaultAction: "SCMP_ACT_ALLOW", syscalls: [{action: "SCMP_ACT_ERRNO", errnoRet: 1,
        names: ["io_uring_setup", "io_uring_enter", "io_uring_register"]}]}
    | .mounts += [{destination: "/tmp", type: "tmpfs", source: "tmpfs"}, {destination: "/var/lib/millrace", type: "bind", source: $data, options: ["bind", "rw"]}]' \
    "$bundle/config.json" >"$work/config" && mv "$work/config" "$bundle/config.json"
runc=(runc --root "$work/runc")
echo "runc --root '$work/runc' delete --force '$name' 2>/dev/null" >"$work/undo"

# Starts the image, and waits until the broker serves.
run() {
    "${runc[@]}" run --bundle "$bundle" "$name" >"$work/said" 2>&1 &
    running=$!
    for _ in $(seq 50); do grep -q '^ready' "$work/said" && break; sleep 0.2; done
    grep '^ready' "$work/said" || { cat "$work/said"; return 1; }
}
millctl() { "${runc[@]}" exec --env HOME=/tmp "$name" /usr/bin/millctl "$@"; }

run
grep -o 'io=portable' "$work/said"
jq -r '.config.Healthcheck.Test[1:][]' "$config" | xargs "${runc[@]}" exec "$name"
millctl topic create orders
"${runc[@]}" kill "$name" TERM
wait "$running"
: 'another container on the same volume, with the profile that allows io_uring'
"$root/usr/bin/millrace" check --seccomp >"$work/profile"
jq --slurpfile profile "$work/profile" '.linux.seccomp = ($profile[0] | {defaultAction, syscalls, architectures: [.archMap[].architecture]})' \
    "$bundle/config.json" >"$work/config" && mv "$work/config" "$bundle/config.json"
run
grep -o 'io=uring' "$work/said"
millctl topic list | grep orders
"${runc[@]}" kill "$name" TERM
wait "$running"

# Checks that the broker fails with this message.
refuses() {
    local code=0
    "${runc[@]}" run --bundle "$bundle" "$name" >"$work/said" 2>&1 || code=$?
    test "$code" = 3
    grep -F -- "$1" "$work/said" || { cat "$work/said"; return 1; }
}
: 'a volume of another user'
chown -R 0:0 "$root/var/lib/millrace"
refuses 'sudo install -d -o 65532 -g 65532 /var/lib/millrace (a container'
chown 65532:65532 "$root/var/lib/millrace"
refuses 'sudo chown -R 65532:65532 /var/lib/millrace (a container'
chown -R 65532:65532 "$root/var/lib/millrace"
: 'no volume at all'
jq '.mounts |= map(select(.destination != "/var/lib/millrace"))' "$bundle/config.json" >"$work/config" && mv "$work/config" "$bundle/config.json"
refuses 'a volume for /var/lib/millrace'
