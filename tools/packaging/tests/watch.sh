# shellcheck shell=bash disable=SC2154 # `test` sets here, work, name, programs and system.
# Tests the archive's alerts and dashboard in a Prometheus that scrapes three brokers.
unpack "$work/watched"
unpack_extra bench "$work/watched"
python3 "$here/tests/watch.py" "$work/watched"
