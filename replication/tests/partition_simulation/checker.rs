//! Checks the invariants by comparing record values in the logs. It shares no code with the state
//! machines.

use std::collections::BTreeMap;

use super::log::{Record, SimLog};

/// The first violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Violation(pub(crate) String);

pub(crate) type CheckResult = Result<(), Violation>;

macro_rules! ensure {
    ($condition:expr, $($why:tt)+) => {
        if !$condition {
            return Err($crate::partition_simulation::checker::Violation(format!($($why)+)));
        }
    };
}

#[derive(Debug, Default)]
pub(crate) struct Checker {
    /// The record at each offset below the highest high watermark of any leader ever.
    committed: Vec<Option<Record>>,
    /// The leader of each epoch.
    leaders: BTreeMap<u32, u32>,
    /// The record that became durable at each offset in each epoch.
    durable: BTreeMap<(u32, u64), Record>,
    /// By leader epoch: its high watermark.
    watermarks: BTreeMap<u32, u64>,
    /// The last high watermark of each broker.
    high_watermarks: BTreeMap<u32, u64>,
    /// By leader epoch: the lowest end offset reported to consumers.
    reported_ends: BTreeMap<u32, u64>,
    /// How far each broker's log has been compared with what is committed.
    compared: BTreeMap<u32, u64>,
    pub(crate) acknowledged: u64,
    pub(crate) read: u64,
}

impl Checker {
    pub(crate) fn committed_end(&self) -> u64 {
        self.committed.len() as u64
    }

    /// Records that a broker has become leader.
    pub(crate) fn record_leader(&mut self, broker: u32, epoch: u32) -> CheckResult {
        let leader = *self.leaders.entry(epoch).or_insert(broker);
        ensure!(
            leader == broker,
            "brokers {leader} and {broker} both lead in epoch {epoch}"
        );
        Ok(())
    }

    /// Checks a leader's high watermark.
    pub(crate) fn check_leader_watermark(
        &mut self,
        broker: u32,
        epoch: u32,
        watermark: u64,
        log: &SimLog,
    ) -> CheckResult {
        // A new leader starts with its previous high watermark.
        let previous = self.high_watermarks.insert(broker, watermark).unwrap_or(0);
        let before = self.watermarks.insert(epoch, watermark).unwrap_or(previous);
        ensure!(
            before <= watermark,
            "the high watermark of leader {broker} in epoch {epoch} falls from {before} to {watermark}"
        );
        for (later_epoch, reported_end) in self.reported_ends.range(epoch + 1..) {
            ensure!(
                *reported_end >= watermark,
                "epoch {later_epoch} showed an end of {reported_end}, epoch {epoch} had committed {watermark}"
            );
        }
        for offset in self.committed_end()..watermark {
            self.committed.push(log.record(offset));
        }
        self.check_agreement(broker, watermark, log)
    }

    /// Checks a follower's high watermark.
    pub(crate) fn check_follower_watermark(
        &mut self,
        broker: u32,
        watermark: u64,
        log: &SimLog,
    ) -> CheckResult {
        ensure!(
            watermark <= self.committed_end(),
            "follower {broker} takes {watermark} for committed, and {} is",
            self.committed_end()
        );
        self.high_watermarks.insert(broker, watermark);
        self.check_agreement(broker, watermark, log)
    }

    /// Records a truncation, or a restart if `end` is 0. Later offsets must be compared again.
    pub(crate) fn record_truncation(&mut self, broker: u32, end: u64) {
        let previous = self.high_watermarks.entry(broker).or_default();
        *previous = end.min(*previous);
        let compared = self.compared.entry(broker).or_default();
        *compared = end.min(*compared);
    }

    fn check_agreement(&mut self, broker: u32, end: u64, log: &SimLog) -> CheckResult {
        let compared = self.compared.entry(broker).or_default();
        let from = log.start().max(*compared);
        *compared = end.max(*compared);
        for offset in from..end {
            self.check_record(broker, offset, log.record(offset))?;
        }
        Ok(())
    }

    /// Checks that the record at an offset never changes.
    fn check_record(&self, broker: u32, offset: u64, actual: Option<Record>) -> CheckResult {
        let at = usize::try_from(offset).unwrap();
        let committed = self.committed.get(at).copied().flatten();
        ensure!(
            actual == committed,
            "broker {broker} has {actual:?} at {offset}, where {committed:?} is committed"
        );
        Ok(())
    }

    /// Checks records that became durable in a log.
    pub(crate) fn check_durable(&mut self, broker: u32, from: u64, log: &SimLog) -> CheckResult {
        for offset in from.max(log.start())..log.durable() {
            let record = log.record(offset).expect("a durable record exists");
            let first = *self.durable.entry((record.epoch, offset)).or_insert(record);
            ensure!(
                first == record,
                "broker {broker} has {record:?} at {offset}, where another has {first:?}"
            );
        }
        Ok(())
    }

    /// Checks a batch that was acknowledged with `acks=all`.
    pub(crate) fn check_acknowledged(&mut self, base: u64, records: &[Record]) -> CheckResult {
        self.acknowledged += 1;
        for (record, offset) in records.iter().zip(base..) {
            let at = usize::try_from(offset).unwrap();
            ensure!(
                self.committed.get(at) == Some(&Some(*record)),
                "{record:?} at {offset} is acknowledged and not committed"
            );
        }
        Ok(())
    }

    /// Checks records that were delivered to a consumer.
    pub(crate) fn check_consumed(
        &mut self,
        broker: u32,
        from: u64,
        records: &[Record],
    ) -> CheckResult {
        for (record, offset) in records.iter().zip(from..) {
            self.read += 1;
            self.check_record(broker, offset, Some(*record))?;
        }
        Ok(())
    }

    /// Checks an end offset that the leader of this epoch reported to a consumer.
    pub(crate) fn check_reported_end(&mut self, epoch: u32, end: u64) -> CheckResult {
        let lowest = self.reported_ends.entry(epoch).or_insert(end);
        *lowest = end.min(*lowest);
        for (earlier, watermark) in self.watermarks.range(..epoch) {
            ensure!(
                end >= *watermark,
                "epoch {epoch} shows an end of {end}, epoch {earlier} had committed {watermark}"
            );
        }
        Ok(())
    }

    /// Checks that an electable replica has all committed records on disk.
    pub(crate) fn check_candidate(&self, broker: u32, log: &SimLog) -> CheckResult {
        let end = self.committed_end();
        ensure!(
            log.durable() >= end,
            "broker {broker} may be elected with {} durable, and {end} is committed",
            log.durable()
        );
        Ok(())
    }

    /// As [`Checker::check_candidate`], record by record.
    pub(crate) fn check_candidate_records(&self, broker: u32, log: &SimLog) -> CheckResult {
        self.check_candidate(broker, log)?;
        for offset in log.start()..self.committed_end() {
            self.check_record(broker, offset, log.record(offset))?;
        }
        Ok(())
    }
}

pub(crate) use ensure;
