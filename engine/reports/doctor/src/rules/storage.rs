//! Rules for the disk and for memory.

use millrace_latency::words::{micros, size};

use super::{MIN_EVENTS, any_of, cpu, percent, ratio};
use crate::interval::Interval;

/// The mean latency of slow writes. Network volumes take a few milliseconds when they are healthy.
const SLOW_WRITE_US: f64 = 10_000.0;

/// The same on a broker that is short of CPU time, which inflates the measurement.
const SLOW_WRITE_WITHOUT_CPU_US: f64 = 100_000.0;

/// The mean number of concurrent writes from which their latency is attributed to queueing.
const DEEP_QUEUE: f64 = 8.0;

/// Larger writes exhaust a volume's bandwidth before its IOPS.
const SMALL_WRITE_BYTES: f64 = 65_536.0;

/// Writes are also small if producers send less than this for each. It allows for replication, and
/// is not inflated by the zeroing of new files.
const SMALL_PAYLOAD_BYTES: f64 = 16_384.0;

/// The fraction of the time that tasks may stall on memory.
const MEMORY_STALL: f64 = 0.2;

/// Reads from the disk are reported from this rate, and from this fraction of the consumed bytes.
const COLD_BYTES_PER_SECOND: f64 = 1e6;
const COLD_FRACTION: f64 = 0.25;

/// Consumers that read this many times the produced bytes are probably replaying old data.
const REPLAY_FACTOR: f64 = 10.0;

pub(super) fn exhausted_iops(broker: &Interval) -> Option<String> {
    slow_writes(broker).filter(|_| has_many_small_writes(broker))
}

pub(super) fn slow_device(broker: &Interval) -> Option<String> {
    let probe = "the disk probe reports a slow or hung disk";
    let probe = broker.is_disk_slow.then(|| probe.to_owned());
    any_of([slow_writes(broker), probe]).filter(|_| exhausted_iops(broker).is_none())
}

fn slow_writes(broker: &Interval) -> Option<String> {
    let total = &broker.total;
    let (count, latency) = match is_journaling(broker) {
        // A batch waits for the write in flight and then for its own.
        true => (
            total.durable_batches,
            ratio(total.durable_us, total.durable_batches) / 2.0,
        ),
        false => (
            total.log_writes,
            ratio(total.log_write_us, total.log_writes),
        ),
    };
    let limit = match cpu::is_short(broker) {
        true => SLOW_WRITE_WITHOUT_CPU_US,
        false => SLOW_WRITE_US,
    };
    (count >= MIN_EVENTS && latency >= limit).then(|| {
        format!(
            "a write took {} on average, at {:.0} writes/s and {}/s, with {:.1} logs waiting at a time",
            micros(latency),
            broker.rate(total.device_writes),
            size(broker.rate(total.device_write_bytes)),
            queue_depth(broker),
        )
    })
}

fn is_journaling(broker: &Interval) -> bool {
    broker.total.journal_runs > broker.total.log_writes
}

/// Returns the mean number of logs that wait for a write, of their own (Little's law) or of the
/// journal.
fn queue_depth(broker: &Interval) -> f64 {
    let total = &broker.total;
    broker.fraction(total.log_write_us) + ratio(total.journal_runs, total.journal_writes)
}

fn has_many_small_writes(broker: &Interval) -> bool {
    let total = &broker.total;
    let written = ratio(total.device_write_bytes, total.device_writes);
    let payload = ratio(total.bytes_in, total.device_writes);
    let has_small_payload = total.batches >= MIN_EVENTS && payload < SMALL_PAYLOAD_BYTES;
    queue_depth(broker) >= DEEP_QUEUE && (written < SMALL_WRITE_BYTES || has_small_payload)
}

pub(super) fn memory_pressure(broker: &Interval) -> Option<String> {
    let (waits, waiters) = (broker.total.memory_waits, broker.memory_waiters);
    let stalled = broker.fraction(broker.host.memory_stall_us);
    any_of([
        (waits >= MIN_EVENTS).then(|| format!("producers waited for memory {waits} times")),
        (waiters > 0).then(|| {
            format!("the queue for memory had a length of at least {waiters} in both samples")
        }),
        (stalled >= MEMORY_STALL).then(|| {
            format!(
                "the kernel reports memory stalls for up to {} of the time",
                percent(stalled)
            )
        }),
    ])
}

pub(super) fn cold_readers(broker: &Interval) -> Option<String> {
    let total = &broker.total;
    let (read, consumed) = (
        broker.rate(total.device_read_bytes),
        broker.rate(total.bytes_out),
    );
    let is_cold = read >= COLD_BYTES_PER_SECOND.max(COLD_FRACTION * consumed);
    // Compaction and followers also read. A replay causes no misses if read-ahead keeps up with it.
    let is_replay = consumed >= (read / 2.0).max(REPLAY_FACTOR * broker.rate(total.bytes_in));
    (is_cold && (total.cache_misses >= MIN_EVENTS || is_replay)).then(|| {
        let (misses, read, consumed) = (total.cache_misses, size(read), size(consumed));
        format!("the disk read {read}/s for {consumed}/s consumed, and consumers waited for it {misses} times")
    })
}
