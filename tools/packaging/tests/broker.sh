# shellcheck shell=bash disable=SC2154 # `test` sets here, work, name, programs and system.
# Runs a broker from the archive as an unprivileged user, without systemd.

# The command prefix that switches to user 65532. It is empty if switching is not possible.
nobody=()
if ((EUID == 0)); then nobody=(env HOME=/tmp setpriv --reuid 65532 --regid 65532 --clear-groups --no-new-privs); fi

# Runs the broker in $root with these arguments as user 65532, on its own ports. Output goes to
# $work/said.
start() {
    : >"$work/said"
    ${nobody[@]+"${nobody[@]}"} "$root/bin/millrace" --kafka 127.0.0.1:0 --quic 127.0.0.1:0 --http 127.0.0.1:0 --cores 1 "$@" >"$work/said" 2>"$work/log" &
    broker=$!
    echo "kill $broker 2>/dev/null" >"$work/undo"
    for _ in $(seq 100); do
        if grep -q '^ready' "$work/said" || ! kill -0 "$broker" 2>/dev/null; then break; fi
        sleep 0.1
    done
    grep '^ready' "$work/said" || { cat "$work/log"; return 1; }
    MILLRACE_BROKER=$(sed 's/.*quic=\([^ ]*\).*/\1/' "$work/said")
    export MILLRACE_BROKER
}

# Stops the broker as systemd and containers do, and expects success.
stop() {
    kill "$broker"
    wait "$broker"
    rm "$work/undo"
}
