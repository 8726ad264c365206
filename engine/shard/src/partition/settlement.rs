//! Settles appended frames: reports their results and releases their memory. Also reports the log
//! problems that make frames fail.

use std::time::Instant;

use millrace_model::{ErrorCode, Offset};
use millrace_replication::partition::Acks;

use super::Partition;
use super::problems::OUT_OF_DESCRIPTORS;
use super::problems::{ProblemChange, ProblemKind};
use super::waiting::UnsettledFrame;
use crate::budget::Permit;
use crate::clock;
use crate::lane::Outcome;
use crate::metrics::Stage;

impl Partition {
    /// Reports the result of every frame whose outcome is known.
    pub fn settle(&self) {
        self.notify_watchers();
        let high_watermark = self.high_watermark();
        let (now, own_end) = (millrace_runtime::now(), self.log.ack_end());
        if high_watermark < own_end {
            self.waiting.record_durable(own_end, now);
        }
        for (acks, end) in [(Acks::All, high_watermark), (Acks::Leader, own_end)] {
            while let Some(frame) = self.waiting.pop_below(acks, end) {
                self.acknowledge(frame, acks, now);
            }
        }
        self.record_problem();
        if self.log.is_latched() {
            self.memory.release_all();
            for acks in [Acks::All, Acks::Leader] {
                self.fail_above(acks, own_end, ErrorCode::KafkaStorageError);
            }
        }
        self.record_readable(high_watermark, || now);
        // With `write.caching`, frames are readable and acknowledged before they are written.
        self.memory.release(self.stored_end());
    }

    pub(super) fn record_readable(&self, high_watermark: Offset, now: impl FnOnce() -> Instant) {
        let end = self.log.readable_end().min(high_watermark);
        self.stats.record_readable(end, now);
    }

    /// Reports to the shard when a log problem starts or ends.
    pub(crate) fn record_problem(&self) {
        if !self.reports.has_problem() && !self.log.has_problem() {
            return;
        }
        // A write can fail after the partition was closed, and nothing would withdraw that report.
        if self.close_reason().is_some() {
            return;
        }
        let problem = self.log.problem();
        if !self.reports.record_problem(problem.as_ref()) {
            return;
        }
        let change = self.context.problems.record(
            self.id,
            problem.as_ref(),
            &self.directory().full_files,
            clock::timestamp(),
        );
        match (change, problem) {
            (ProblemChange::Started(ProblemKind::DiskFull), _) => {
                let space = self.directory().describe_space();
                millrace_log::error!(
                    partition = self.name(),
                    %space,
                    "the disk is full: records are refused until there is room"
                );
                // Run retention, which may free space, and check for space afterwards.
                self.context
                    .schedule_maintenance(self.id, clock::timestamp());
            }
            (ProblemChange::Started(ProblemKind::OutOfDescriptors), _) => {
                millrace_log::error!(partition = self.name(), "{OUT_OF_DESCRIPTORS}");
                // Maintenance repeats the write.
                self.context
                    .schedule_maintenance(self.id, clock::timestamp());
            }
            (ProblemChange::Ended(ProblemKind::OutOfDescriptors), _) => {
                millrace_log::info!(
                    partition = self.name(),
                    "files can be opened again: records are accepted"
                );
            }
            (ProblemChange::Ended(ProblemKind::DiskFull), _) => {
                let space = self.directory().describe_space();
                millrace_log::info!(partition = self.name(), %space, "there is room again: records are accepted");
            }
            (ProblemChange::Started(_), Some(problem)) => {
                millrace_log::error!(partition = self.name(), trouble = %problem, "a log is corrupt or has failed");
            }
            _ => {}
        }
    }

    /// Returns whether the log is damaged, has failed or is out of space.
    pub fn has_problem(&self) -> bool {
        self.context.problems.has(self.id)
    }

    /// Acknowledges a frame that has reached the required replicas.
    fn acknowledge(&self, frame: UnsettledFrame, acks: Acks, now: Instant) {
        let mut trace = frame.trace;
        let durable = frame.durable_at.unwrap_or(now);
        let wait = durable - frame.appended_at;
        self.stats.record_stage(&mut trace, Stage::Device, wait);
        self.log.record_device_wait(wait);
        if acks == Acks::All && !self.is_only_replica() {
            self.stats
                .record_stage(&mut trace, Stage::Replicate, now - durable);
            self.context.follower_waits.record(now - durable);
        }
        let (ack, due) = (frame.ack, now);
        let outcome = Outcome { ack, due, trace };
        frame.completion.settle(frame.slot, outcome);
    }

    /// Fails the frames with this `acks` level that end above `end`. They are lost, or their
    /// outcome is unknown.
    pub(super) fn fail_above(&self, acks: Acks, end: Offset, code: ErrorCode) {
        for frame in self.waiting.take_above(acks, end) {
            self.sequences().record_rejected(|| frame.producer, code);
            self.stats.count_rejected(code);
            let outcome = Outcome::rejected(code, self.log.log_start());
            frame.completion.settle(frame.slot, outcome);
        }
    }

    /// Holds `memory` until everything appended so far is written.
    pub fn hold_until_written(&self, memory: Permit) {
        let end = self.log.accepted_end();
        // With no write pending, the permit would never be released.
        if end > self.stored_end() {
            self.memory.hold(end, memory);
        }
    }

    /// Returns the end of the data that is written or journaled. The journal has its own memory
    /// limit.
    fn stored_end(&self) -> Offset {
        self.log.written_end().max(self.log.durable_end())
    }

    /// Returns the number of appended frames that are not settled.
    pub(crate) fn unsettled(&self) -> usize {
        self.waiting.len()
    }

    /// Returns whether all appended frames are settled.
    pub fn is_settled(&self) -> bool {
        self.waiting.len() == 0
    }

    /// Returns the memory of the unwritten batches to the budgets, and times out their requests.
    /// The batches stay in the log, so the directory must be [closed](super::Admission::Closed) until
    /// they are written.
    pub fn release_unwritten(&self) {
        self.settle();
        self.memory.release_all();
        for acks in [Acks::All, Acks::Leader] {
            self.fail_above(acks, self.log.ack_end(), ErrorCode::RequestTimedOut);
        }
        // Wake the batches that wait for room.
        self.log.notify();
    }
}
