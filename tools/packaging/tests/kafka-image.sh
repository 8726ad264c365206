# shellcheck shell=bash disable=SC2154 # `test` sets here, work, name, programs and system.
# Tests the Kafka-compatible image as it is published. tools/deployments tests its start scripts.
. "$here/tests/container.sh"
load kafka-image millrace-kafka 72
jq -e '.config | (.Entrypoint | length) == 0 and .Cmd == ["/etc/kafka/docker/run"] and .User == "1000"' "$config"
test "$(stat -c %u:%g:%a "$root/var/lib/kafka/data")" = 1000:0:775
test "$(stat -c %u:%a "$root/etc" "$root/usr/bin/millrace" | xargs)" = '0:755 0:755'

run
"${runc[@]}" exec "$name" sh -c 'nc -z localhost 9092 && millrace health'
millctl topic create orders
"${runc[@]}" kill "$name" TERM
wait "$running"
grep 'Transitioning from RECOVERY to RUNNING' "$work/said"
test -e "$root/var/lib/kafka/data/meta.properties"
run
millctl topic list | grep orders
"${runc[@]}" kill "$name" TERM
wait "$running"
