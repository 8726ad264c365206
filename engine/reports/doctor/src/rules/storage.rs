//! Rules for the disk and for memory.

use millrace_latency::Stage;
use millrace_latency::attribution::Event;
use millrace_latency::display::{micros, size};

use super::{MIN_EVENTS, any_of, cpu, median, percent, ratio, sources, stages, with_names};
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

/// A disk stands out if its writes take this many times as long as those of the other brokers, plus
/// the margin.
const OUTLIER_FACTOR: f64 = 3.0;
const OUTLIER_MARGIN_US: f64 = 4_000.0;

/// Disk reads are amplified from this multiple of the consumed bytes.
const AMPLIFICATION: f64 = 3.0;

/// The medians of the other brokers.
pub(super) struct Peers {
    /// Zero if they wrote too little.
    write_us: f64,
    cpu_wait: f64,
}

impl Peers {
    pub(super) fn of(cluster: &[Interval], broker: &Interval) -> Self {
        let others = || cluster.iter().filter(|it| it.broker != broker.broker);
        Self {
            write_us: median(others().filter_map(write_us)),
            cpu_wait: median(others().map(cpu_wait)),
        }
    }

    /// Returns whether the broker's disk is slower than theirs by more than its CPU explains.
    fn are_faster(&self, broker: &Interval, latency: f64) -> bool {
        // A shard notices a completed write about as late as a request in its socket.
        let is_comparable =
            cpu_wait(broker) <= 2.0 * self.cpu_wait || !cpu::is_cpu_constrained(broker);
        let delay = broker
            .mean_us(Stage::Socket)
            .or(is_comparable.then_some(0.0));
        let limit = |delay: f64| OUTLIER_FACTOR * self.write_us.max(delay) + OUTLIER_MARGIN_US;
        self.write_us > 0.0
            && !cpu::is_interrupted(broker)
            && delay.is_some_and(|it| latency >= limit(it))
    }
}

fn cpu_wait(broker: &Interval) -> f64 {
    broker.fraction(broker.total.run_queue_us)
}

pub(super) fn is_slow(broker: &Interval, peers: &Peers) -> bool {
    exhausted_iops(broker, peers)
        .or_else(|| slow_device(broker, peers))
        .is_some()
}

pub(super) fn full_disk(broker: &Interval) -> Option<String> {
    let count = broker.full_partitions;
    (count > 0).then(|| format!("{count} of its partitions reject writes"))
}

pub(super) fn exhausted_iops(broker: &Interval, peers: &Peers) -> Option<String> {
    let evidence = slow_writes(broker, peers).filter(|_| has_many_small_writes(broker));
    with_names(evidence, || {
        let (topic, count) = sources::largest_topic(broker, |it| (it.produced_bytes > 0).into())?;
        let text = format!("{count} partitions of topic {topic} were written");
        any_of([Some(text), sources::producer(broker, Some(topic))])
    })
}

pub(super) fn slow_device(broker: &Interval, peers: &Peers) -> Option<String> {
    let probe = "the disk probe reports a slow or hung disk";
    let probe = (broker.is_disk_slow && !cpu::is_starved(broker)).then(|| probe.to_owned());
    let stall = stages::stall(broker, Stage::Device).filter(|_| !cpu::is_interrupted(broker));
    any_of([slow_writes(broker, peers).or(stall), probe])
        .filter(|_| exhausted_iops(broker, peers).is_none())
}

fn write_us(broker: &Interval) -> Option<f64> {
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
    (count >= MIN_EVENTS).then_some(latency)
}

fn slow_writes(broker: &Interval, peers: &Peers) -> Option<String> {
    // A lack of CPU time also delays the threads that perform the writes.
    let latency = write_us(broker).filter(|_| !cpu::is_starved(broker))?;
    let (total, is_outlier) = (&broker.total, peers.are_faster(broker, latency));
    let comparison = match is_outlier {
        true => format!(" (other brokers: {})", micros(peers.write_us)),
        false => String::new(),
    };
    let limit = match cpu::is_cpu_constrained(broker) {
        true => SLOW_WRITE_WITHOUT_CPU_US,
        false => SLOW_WRITE_US,
    };
    (is_outlier || latency >= limit).then(|| {
        format!(
            "a write took {} on average{comparison}, at {:.0} writes/s and {}/s, with {:.1} logs waiting at a time",
            micros(latency),
            broker.rate(total.device_writes),
            size(broker.rate(total.device_write_bytes)),
            queue_depth(broker),
        )
    })
}

pub(super) fn is_journaling(broker: &Interval) -> bool {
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
    let waiting = any_of([
        (waits >= MIN_EVENTS).then(|| format!("producers waited for memory {waits} times")),
        (waiters > 0).then(|| {
            format!("the queue for memory had a length of at least {waiters} in both samples")
        }),
    ]);
    any_of([
        with_names(waiting, || sources::producer(broker, None)),
        has_memory_stalls(broker).then(|| {
            format!(
                "the kernel reports memory stalls for up to {} of the time",
                percent(stalled)
            )
        }),
    ])
}

pub(super) fn has_memory_stalls(broker: &Interval) -> bool {
    broker.fraction(broker.host.memory_stall_us) >= MEMORY_STALL
}

pub(super) fn background_work(broker: &Interval) -> Option<String> {
    let (replicas, compacted) = (
        broker.incoming_replicas,
        broker.rate(broker.total.compacted_bytes),
    );
    let moved = broker.incoming_topic.as_ref();
    let moved = moved.map_or_else(String::new, |it| format!(", including topic {it}"));
    let topics = sources::of(broker, Event::Compaction, "");
    any_of([
        (replicas > 0).then(|| format!("{replicas} replicas were being moved to it{moved}")),
        (compacted >= COLD_BYTES_PER_SECOND)
            .then(|| format!("compaction rewrote {}/s{topics}", size(compacted))),
    ])
}

pub(super) fn read_amplification(broker: &Interval, cluster: &[Interval]) -> Option<String> {
    let total = &broker.total;
    let is_copying =
        cluster.iter().any(|it| it.incoming_replicas > 0) || !broker.out_of_sync.is_empty();
    // Compaction reads a segment twice.
    let background = total.scrubbed_bytes + 2 * total.compacted_bytes;
    let (read, consumed) = (
        broker.rate(total.device_read_bytes.saturating_sub(background)),
        broker.rate(total.bytes_out),
    );
    let is_amplified =
        consumed > 0.0 && read >= COLD_BYTES_PER_SECOND.max(AMPLIFICATION * consumed);
    let evidence = (is_amplified && !is_copying && total.cache_misses >= MIN_EVENTS).then(|| {
        format!(
            "the disk read {}/s, {:.0} times what consumers received",
            size(read),
            read / consumed
        )
    });
    with_names(evidence, || sources::readers(broker))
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
    let evidence = (is_cold && (total.cache_misses >= MIN_EVENTS || is_replay)).then(|| {
        let (misses, read, consumed) = (total.cache_misses, size(read), size(consumed));
        format!("the disk read {read}/s for {consumed}/s consumed, and consumers waited for it {misses} times")
    });
    with_names(evidence, || sources::readers(broker))
}
