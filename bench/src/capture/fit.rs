//! Finds the client settings with which a replay has the measured batches, requests and bytes. No I/O.
//!
//! A broker does not see a producer's linger time or the arrival of its records. The fit therefore
//! simulates the replay's own producer, and bisects one setting at a time.

use std::time::Duration;

use millrace_model::{BatchBuilder, BatchSpec, Header, Timestamp};

use crate::application::mark;
use crate::options::CompressionOption;
use crate::replay::{PartitionOrder, RecordMaker, TopicShape, rounded};
use crate::schedule::Schedule;
use crate::shape::BatchSize;

/// How late a producer's timer typically fires. Records that are due meanwhile join the request.
const TIMER_DELAY: Duration = Duration::from_micros(80);

/// The halvings of a search interval.
const STEPS: u32 = 13;

/// The limits on the records of one simulation.
const MIN_RECORDS: f64 = 5_000.0;
const MAX_RECORDS: f64 = 200_000.0;

/// The uncompressed bytes that are built to measure the compression.
const COMPRESSED_SAMPLE_BYTES: usize = 128 << 10;

/// Batches and requests, per record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Counts {
    pub(super) batches: f64,
    pub(super) requests: f64,
}

/// What was measured of a topic's producers.
pub(super) struct Measured {
    /// Batches per record.
    pub(super) batches: f64,
    /// Requests per record, if they were counted.
    pub(super) requests: Option<f64>,
    /// Stored bytes per record.
    pub(super) bytes: f64,
    /// The mean time between the first and last record of a request or batch with several.
    pub(super) spread: Duration,
    /// The brokers that lead the topic's partitions.
    pub(super) brokers: usize,
}

/// Sets the linger time, the burst and the choice of partitions. Returns the predicted counts.
pub(super) fn batching(topic: &mut TopicShape, measured: &Measured) -> Counts {
    let requests = measured
        .requests
        .filter(|_| !topic.producers.request_per_batch);
    let partitions = f64::from(topic.partitions.get());
    let records =
        20.0 * partitions / measured.batches + 500.0 / requests.unwrap_or(measured.batches);
    let model = Model {
        records: records.clamp(MIN_RECORDS, MAX_RECORDS) as u64,
        measured,
    };
    match requests {
        None => model.fit_gathering(topic, measured.batches, |it| it.batches),
        Some(requests) => {
            model.fit_gathering(topic, requests, |it| it.requests);
            // With several brokers, the choice of partitions also changes the requests.
            for _ in 0..if measured.brokers > 1 { 3 } else { 1 } {
                model.fit_partitioning(topic);
                model.fit_gathering(topic, requests, |it| it.requests);
            }
        }
    }
    model.simulate(topic)
}

struct Model<'a> {
    records: u64,
    measured: &'a Measured,
}

impl Model<'_> {
    /// Explains the count by the linger time as far as the timestamps allow, and the rest by bursts.
    fn fit_gathering(&self, topic: &mut TopicShape, target: f64, count: fn(Counts) -> f64) {
        let resolution = Duration::from_millis(1);
        let longest = (3 * self.measured.spread + resolution).as_secs_f64() * 1e6;
        let mut with = |micros: f64, burst: f64| {
            topic.producers.linger = Duration::from_micros(rounded(micros, 3) as u64);
            topic.records.burst = rounded(burst, 3);
            count(self.simulate(topic))
        };
        // The rate of a single record per request is reached with any short linger time.
        let target = 0.997 * target;
        if with(longest, 1.0) <= 1.02 * target {
            let micros = solve(1.0, longest, target, |micros| with(micros, 1.0));
            with(micros, 1.0);
        } else {
            let micros = (self.measured.spread + resolution).as_secs_f64() * 1e6;
            let largest = self.records as f64 / 10.0;
            let burst = solve(1.0, largest, target, |burst| with(micros, burst));
            with(micros, burst);
        }
    }

    fn fit_partitioning(&self, topic: &mut TopicShape) {
        let target = self.measured.batches;
        topic.records.sticky = 1.0;
        if self.simulate(topic).batches < 0.95 * target {
            topic.records.order = PartitionOrder::RoundRobin;
        }
        if self.simulate(topic).batches > 1.02 * target {
            let mut with = |sticky: f64| {
                topic.records.sticky = rounded(sticky, 3);
                self.simulate(topic).batches
            };
            let sticky = solve(1.0, 64.0 / target, target, &mut with);
            with(sticky);
        }
    }

    /// Runs one producer against brokers that respond at once.
    fn simulate(&self, topic: &TopicShape) -> Counts {
        let (settings, shape) = (&topic.producers, &topic.records);
        let schedule = Schedule::irregular(topic.rate / settings.count as f64, shape.burst, 0);
        let partitions = topic.partitions.get() as usize;
        // The partitions of a lane share their requests.
        let lanes = match settings.request_per_batch {
            true => partitions,
            false => self.measured.brokers.max(1),
        };
        let mut lanes = vec![Lane::default(); lanes];
        let capacity = ((settings.batch_bytes as f64 - BatchSize::EMPTY.encoded as f64)
            / encoded_record_size(topic)) as u64;
        let (mut maker, mut open) = (RecordMaker::new(0), vec![0_u64; partitions]);
        let (mut records, mut batches, mut requests) = (0, 0, 0);
        let mut send = |lane: &mut Lane, open: &mut [u64]| {
            requests += u64::from(!lane.partitions.is_empty());
            for partition in lane.partitions.drain(..) {
                (records, batches) = (records + std::mem::take(&mut open[partition]), batches + 1);
            }
        };
        let (lane_count, mut now) = (lanes.len(), Duration::ZERO);
        for record in 0..self.records {
            now = schedule.due(record);
            let partition = maker.next_partition(shape, partitions);
            let lane = &mut lanes[partition % lane_count];
            if now > lane.deadline {
                send(lane, &mut open);
            }
            if lane.partitions.is_empty() {
                lane.deadline = now + settings.linger + TIMER_DELAY;
            }
            if open[partition] == 0 {
                lane.partitions.push(partition);
            }
            open[partition] += 1;
            if open[partition] >= capacity {
                send(lane, &mut open);
            }
        }
        for lane in lanes.iter_mut().filter(|lane| lane.deadline < now) {
            send(lane, &mut open);
        }
        Counts {
            batches: batches.max(1) as f64 / records.max(self.records / 100) as f64,
            requests: requests.max(1) as f64 / records.max(self.records / 100) as f64,
        }
    }
}

#[derive(Clone, Default)]
struct Lane {
    deadline: Duration,
    /// The partitions with an open batch.
    partitions: Vec<usize>,
}

/// Returns what a record of the mean size counts towards a producer's batch size.
pub(super) fn encoded_record_size(topic: &TopicShape) -> f64 {
    let (key, value) = (
        vec![0; topic.records.key_size],
        topic.records.mean_value_size(),
    );
    let size = BatchSize::EMPTY.with(Some(&key), value as usize);
    (size.encoded - BatchSize::EMPTY.encoded) as f64 + value.fract()
}

/// Returns the argument at which a falling function reaches `target`, or comes close to its minimum.
fn solve(mut low: f64, mut high: f64, target: f64, mut function: impl FnMut(f64) -> f64) -> f64 {
    let minimum = function(high);
    let target = if minimum > target {
        1.01 * minimum
    } else {
        target
    };
    for _ in 0..STEPS {
        let middle = (low * high).sqrt();
        match function(middle) >= target {
            true => low = middle,
            false => high = middle,
        }
    }
    low
}

/// Makes the records as large as measured: by their random fraction if they are compressed, and
/// otherwise by correcting the sampled sizes. Returns the predicted bytes per record.
pub(super) fn bytes(topic: &mut TopicShape, measured: &Measured) -> f64 {
    if topic.producers.compression == CompressionOption::None {
        let mean = topic.records.mean_value_size();
        let missing = measured.bytes - stored_bytes(topic, measured.batches);
        if mean > 0.0 && missing.abs() > 0.02 * measured.bytes {
            for size in &mut topic.records.value_sizes {
                *size = (*size as f64 * (1.0 + missing / mean)).round() as usize;
            }
        }
    } else {
        let mut with = |ratio: f64| {
            topic.records.random_ratio = rounded(ratio, 3);
            stored_bytes(topic, measured.batches)
        };
        let (mut low, mut high) = (0.0, 1.0);
        for _ in 0..9 {
            let middle = f64::midpoint(low, high);
            match with(middle) < measured.bytes {
                true => low = middle,
                false => high = middle,
            }
        }
        with(high);
    }
    stored_bytes(topic, measured.batches)
}

/// Builds batches as a replay does, and returns their size per record.
fn stored_bytes(topic: &TopicShape, batches_per_record: f64) -> f64 {
    let (shape, mut maker) = (&topic.records, RecordMaker::new(0));
    let schedule = Schedule::irregular(topic.rate / topic.producers.count as f64, shape.burst, 0);
    let spec = BatchSpec {
        compression: topic.producers.compression.into(),
        ..BatchSpec::default()
    };
    let (mut builder, mut filled) = (BatchBuilder::new(), 0.0);
    let (mut records, mut values, mut stored) = (0, 0, 0);
    while stored == 0 || !builder.is_empty() || values + 16 * records < COMPRESSED_SAMPLE_BYTES {
        let mark = mark(schedule.due(records as u64), 0x9e37_79b9);
        maker.fill(shape, if topic.groups.is_empty() { &[] } else { &mark });
        let key = (shape.key_size > 0).then_some(&maker.key[..]);
        let no_headers = std::iter::empty::<Header<'_>>();
        let is_appended = builder
            .append(key, Some(&maker.value), no_headers, Timestamp(0))
            .is_ok();
        (records, values) = (records + 1, values + maker.key.len() + maker.value.len());
        filled += batches_per_record;
        if filled >= 1.0 || !is_appended {
            filled = filled.fract();
            stored += builder.build(&spec).map_or(1, |batch| batch.len());
            builder.clear();
        }
    }
    // The sample is too short for rare sizes, so it only provides the ratio and the overhead.
    let (mean, sampled) = (
        shape.key_size as f64 + shape.mean_value_size(),
        values as f64 / records as f64,
    );
    let stored = stored as f64 / records as f64;
    match shape.value_sizes.len() {
        1 => stored,
        _ => stored + (mean - sampled) * (stored / sampled).min(1.0),
    }
}
