# shellcheck shell=bash disable=SC2154 # `test` sets here, work, name, programs and system.
# Reports the startup times of the programs in the archive. No limit is enforced.
root=$work/started
unpack "$root"
export HOME=$root PATH=$root/bin:$PATH
now_us() { echo "${EPOCHREALTIME/[.,]/}"; }

: 'from the first start on an empty directory until a record was written and read back'
for round in 1 2 3 4 5; do
    began=$(now_us)
    coproc BROKER { exec millrace --data-dir "$root/data-$round" --kafka 127.0.0.1:0 --quic 127.0.0.1:0 --http 127.0.0.1:0 2>"$work/log"; }
    broker=$BROKER_PID
    echo "kill $broker 2>/dev/null" >"$work/undo"
    read -r _ quic _ <&"${BROKER[0]}" || { cat "$work/log"; exit 1; }
    export MILLRACE_BROKER=${quic#quic=} MILLRACE_KNOWN_BROKERS=$root/known-$round
    millctl topic create orders >/dev/null
    echo first | millctl produce orders 2>"$work/said" || { cat "$work/said"; exit 1; }
    test "$(millctl consume orders --from earliest --count 1 --format '%v')" = first
    echo $((($(now_us) - began) / 1000)) >>"$work/times"
    kill "$broker"
    wait "$broker"
    rm "$work/undo"
done
echo "first start to first record: $(sort -n "$work/times" | xargs) ms"

: 'a hundred brokers for tests, one after the other: each has a topic, says where it listens, and ends with its input'
began=$(now_us)
for _ in $(seq 100); do
    coproc BROKER { exec millrace dev --topic orders; }
    broker=$BROKER_PID input=${BROKER[1]}
    read -r line <&"${BROKER[0]}"
    [[ $line == '{"kafka":"127.0.0.1:'* ]]
    exec {input}>&-
    wait "$broker"
done
echo "100 brokers of millrace dev started and ended: $((($(now_us) - began) / 1000)) ms"
