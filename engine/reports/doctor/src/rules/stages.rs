//! Rules for slow writes, based on the stage in which they waited.

use millrace_latency::display::micros;
use millrace_latency::{Band, Stage};

use super::{MIN_EVENTS, any_of, cpu, ratio, sources, with_names};
use crate::interval::Interval;

/// The mean produce latency that is not called healthy, even if no rule explains it.
const HIGH_LATENCY_US: f64 = 25_000.0;

/// One write of this length, about a quarter of a second, is a stall. It starts a bucket.
const STALL_NANOS: u64 = 1 << 28;

/// The mean time from which a stage is slow.
const SLOW_STAGE_US: f64 = 10_000.0;

/// Describes the stalled writes if they spent most of their time in this stage.
pub(super) fn stall(broker: &Interval, stage: Stage) -> Option<String> {
    let band = broker.writes.slower_than(STALL_NANOS)?;
    (band.largest().0 == stage).then(|| describe(&band))
}

/// Describes all writes if this stage is slow and the largest.
pub(super) fn slow(broker: &Interval, stage: Stage) -> Option<String> {
    let band = broker.writes.slower_than(0)?;
    let is_slow = band.count >= MIN_EVENTS && band.stages_us[stage as usize] >= SLOW_STAGE_US;
    (is_slow && band.largest().0 == stage).then(|| describe(&band))
}

pub(super) fn slow_processing(broker: &Interval) -> Option<String> {
    let evidence = slow(broker, Stage::Queue).or_else(|| slow(broker, Stage::Append));
    with_names(evidence.filter(|_| !cpu::is_interrupted(broker)), || {
        let batch = sources::slowest_batch(broker, &[Stage::Queue, Stage::Append]);
        any_of([sources::recompression(broker), batch])
    })
}

pub(super) fn unexplained_latency(broker: &Interval) -> Option<String> {
    let latency = ratio(broker.total.ack_us, broker.total.acks);
    if broker.total.acks < MIN_EVENTS || latency < HIGH_LATENCY_US {
        return broker
            .writes
            .slower_than(STALL_NANOS)
            .as_ref()
            .map(describe);
    }
    Some(match broker.writes.slower_than(0) {
        Some(band) => describe(&band),
        None => format!("a produce request took {} on average", micros(latency)),
    })
}

fn describe(band: &Band) -> String {
    let (stage, percent) = band.largest();
    let (count, time, stage) = (band.count, micros(band.total_us), stage.name());
    format!(
        "{count} of its writes took {time} on average, {percent:.0}% of it in the {stage} stage"
    )
}
