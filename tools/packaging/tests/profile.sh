# shellcheck shell=bash disable=SC2154 # `test` sets here, work, name, programs and system.
# Tests the extra archives: profiles the stripped broker under load, and reads its crash report.
. "$here/tests/broker.sh"

root=$work/profiled
unpack "$root"
export HOME=$root
profile() { "$root/bin/millctl" profile --pid "$broker" --seconds 2 --output "$root/graph.svg" --folded "$root/stacks"; }
records() { "$root/bin/millctl" metrics | awk '/^millrace_produced_records_total/ {sum += $2} END {print sum + 0}'; }

unpack_extra bench "$root"
install -d -o 65532 "$root/data"
ulimit -c 0
start --data-dir "$root/data"
"$root/bin/millrace-bench" produce --rate 300 --duration 5m --progress 0 >/dev/null &
load=$!
echo "kill -9 $load 2>/dev/null" >>"$work/undo"
while (($(records) < 50)); do kill -0 "$load"; sleep 0.1; done

: 'whatever is missing is named'
PATH=/nowhere fails profile 2>"$root/output"
grep linux-perf "$root/output"
profile | tee "$root/output"
grep -q millrace-symbols "$root/output"

unpack_extra symbols "$root"
profile | tee "$root/output"
grep -q '^shard-0.*millrace_shard::' "$root/stacks"
grep -q '<title>shard-0' "$root/graph.svg"
# This also requires frame pointers.
fails grep warning "$root/output"

kill -9 "$load"
kill -ABRT "$broker"
fails wait "$broker"
rm "$work/undo"
frame=$(grep -m1 -o '0x[0-9a-f]* millrace_engine::' "$work/log")
addr2line -f -e "$root/bin/.debug/millrace.debug" "${frame%% *}" | grep millrace_engine
