//! Tests how many device writes and bytes small keyed batches cost. All times are virtual.

use millrace_sim::brokers::device_writes::{DeviceUse, KeyedLoad, journal_bandwidth};

/// 20,000 records a second.
const BUSY: KeyedLoad = KeyedLoad {
    brokers: 1,
    shards: 2,
    journal: "auto",
    partitions: 100,
    settings: &[],
    producers: 40,
    batches: 10,
};

const CACHING: (&str, &str) = ("write.caching", "true");

#[allow(clippy::print_stdout, reason = "the docs quote these figures")]
fn measure(load: KeyedLoad) -> DeviceUse {
    let used = load.measure();
    println!("{load:?}\n    {used:?}");
    let offered = u64::from(50 * load.producers * load.batches);
    assert!(
        used.records * 100 >= offered * 97,
        "the broker falls behind"
    );
    used
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn journal_writes_and_latency_are_level_from_2_to_64_shards() {
    let [two, larger @ ..] = [2, 8, 64].map(|shards| {
        measure(KeyedLoad {
            shards,
            partitions: 256,
            producers: 100,
            batches: 1,
            ..BUSY
        })
    });
    assert!(two.writes * 2 < two.records);
    for larger in larger {
        assert!(larger.journal_writes.abs_diff(two.journal_writes) * 10 <= two.journal_writes);
        assert!(larger.writes * 10 <= two.writes * 11);
        assert!(larger.latency * 10 <= two.latency * 11);
    }
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
#[allow(clippy::print_stdout, reason = "the docs quote this figure")]
fn the_journals_of_64_shards_keep_a_fast_device_busy() {
    const DEVICE_RATE: u32 = 3_000_000_000;
    let mut bandwidths = [1, 2, 3, 4, 5, 6, 7].map(|seed| journal_bandwidth(seed, DEVICE_RATE));
    bandwidths.sort_by(f64::total_cmp);
    let [_, _, _, bandwidth, ..] = bandwidths;
    println!("{:.0} MB/s", bandwidth / 1e6);
    // The logs' own writes share the device, and their number varies with the schedule.
    assert!(bandwidth >= 0.7 * f64::from(DEVICE_RATE), "{bandwidth}");
}

#[test]
fn a_lone_batch_does_not_wait_for_others() {
    let [direct, journaled] = ["off", "on"].map(|journal| {
        measure(KeyedLoad {
            shards: 8,
            journal,
            partitions: 8,
            producers: 1,
            batches: 1,
            ..BUSY
        })
    });
    assert!(journaled.journal_writes.abs_diff(journaled.records) <= 1);
    assert!(journaled.latency * 10 <= direct.latency * 12);
}

/// Two copies with their headers take 2.34, and the rest is mostly the padding of journal writes.
#[test]
#[ignore = "long, so only .ci/run runs it"]
fn durable_records_are_written_little_more_than_twice() {
    assert!(measure(BUSY).amplification <= 2.6);
}

/// Headers add 14 % to these batches, and a flush that cannot defer its last block adds one.
#[test]
#[ignore = "long, so only .ci/run runs it"]
fn cached_records_are_written_once_for_each_flush() {
    let default_flush = measure(KeyedLoad {
        settings: &[CACHING],
        ..BUSY
    });
    assert!((900..=1_050).contains(&default_flush.writes));
    assert!(default_flush.amplification <= 1.3);
    let rare_flush = measure(KeyedLoad {
        settings: &[CACHING, ("flush.ms", "60000")],
        ..BUSY
    });
    assert!(rare_flush.writes >= 380, "a write waits at most 250 ms");
    assert!(rare_flush.amplification <= 1.3);
}

#[test]
fn replication_does_not_wait_for_delayed_writes() {
    let load = KeyedLoad {
        brokers: 3,
        partitions: 1,
        producers: 4,
        batches: 1,
        ..BUSY
    };
    let delayed = measure(KeyedLoad {
        settings: &[CACHING],
        ..load
    });
    let immediate_flush = measure(KeyedLoad {
        settings: &[CACHING, ("flush.messages", "1")],
        ..load
    });
    assert!(delayed.writes * 8 < immediate_flush.writes);
    assert!(delayed.latency * 10 <= immediate_flush.latency * 11);
}
