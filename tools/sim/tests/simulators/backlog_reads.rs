//! A consumer that is behind makes the broker read about what it delivers. The caches are smaller
//! than a response, so they do not hide reads whose results are discarded.

use millrace_sim::brokers::backlog_reads::BacklogRead;

const BACKLOG_BYTES: usize = 24 << 20;

/// The ceiling for device bytes per delivered byte.
const MAX_AMPLIFICATION: f64 = 1.3;

fn scenario(partitions: usize, shards: u8, record_len: usize) -> BacklogRead {
    BacklogRead {
        shards,
        cache_bytes: 1 << 20,
        partitions,
        batches: (BACKLOG_BYTES / partitions / record_len).max(1),
        record_len,
        max_bytes: 2 << 20,
        partition_max_bytes: 1 << 20,
    }
}

/// Checks the ceilings, and returns the mean size of a response.
fn check(scenario: BacklogRead) -> u64 {
    let totals = scenario.measure();
    let amplification = totals.device_bytes as f64 / totals.delivered_bytes as f64;
    let report = format!("{amplification:.2} {scenario:?} {totals:?}");
    assert!(
        (0.9..=MAX_AMPLIFICATION).contains(&amplification),
        "{report}"
    );
    assert!(totals.lead <= 1, "the partitions take turns: {report}");
    totals.delivered_bytes / totals.fetches
}

#[test]
fn a_backlog_is_read_once() {
    for partitions in [4, 64] {
        for shards in [1, 8, 64] {
            for record_len in [16_000, 300_000] {
                let response_len = check(scenario(partitions, shards, record_len));
                assert!(response_len >= 512 << 10, "{response_len}");
            }
        }
    }
}

#[test]
fn short_backlogs_fill_the_responses() {
    let response_len = check(scenario(1_000, 4, 16_000));
    assert!(response_len >= 1 << 20, "{response_len}");
}

#[test]
fn batches_above_the_limits_are_delivered_and_read_once() {
    for (max_bytes, partition_max_bytes) in [(1, 1 << 20), (8 << 20, 100_000)] {
        check(BacklogRead {
            max_bytes,
            partition_max_bytes,
            ..scenario(16, 2, 300_000)
        });
    }
}

#[test]
fn batches_just_above_the_partition_limit_are_read_once() {
    for (record_len, partition_max_bytes) in [(50_000, 32 << 10), (300_000, 256 << 10)] {
        check(BacklogRead {
            partition_max_bytes,
            ..scenario(16, 2, record_len)
        });
    }
}

/// The cache cannot keep a block of each partition.
#[test]
fn a_limit_below_the_block_size_does_not_repeat_reads() {
    for (record_len, limit) in [(8_000, 32 << 10), (20_000, 64 << 10), (50_000, 140 << 10)] {
        for (max_bytes, partition_max_bytes) in [(8 << 20, limit), (limit, 1 << 20)] {
            check(BacklogRead {
                max_bytes,
                partition_max_bytes,
                ..scenario(64, 1, record_len)
            });
        }
    }
}

/// These reads have the size of those for followers and native consumers.
#[test]
fn read_ahead_for_many_partitions_is_not_wasted() {
    for partitions in [4, 12, 32] {
        check(BacklogRead {
            cache_bytes: 4 << 20,
            partition_max_bytes: 256 << 10,
            ..scenario(partitions, 1, 16_000)
        });
    }
}
