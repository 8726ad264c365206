# shellcheck shell=bash disable=SC2154 # `test` sets here, work, name, programs and system.
# Tests the minimal image.
. "$here/tests/container.sh"
load image millrace 66
jq -e '.config | .Healthcheck.Test[0] == "CMD" and .StopSignal == "SIGTERM" and .User == "65532:65532"' "$config"
test "$(names "$root/usr/bin")" = 'millctl millrace'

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
refuses 'sudo install -d -o 65532 -g 65532 /var/lib/millrace (for a container'
chown 65532:65532 "$root/var/lib/millrace"
refuses 'sudo chown -R 65532:65532 /var/lib/millrace (for a container'
chown -R 65532:65532 "$root/var/lib/millrace"
: 'no volume at all'
jq '.mounts |= map(select(.destination != "/var/lib/millrace"))' "$bundle/config.json" >"$work/config" && mv "$work/config" "$bundle/config.json"
refuses 'a volume for /var/lib/millrace'
