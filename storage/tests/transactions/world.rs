//! A log paired with its model.

use super::model::{self, Entry, Kind};
use super::reader::read_committed;
use crate::support::{ID, Machine, now};
use bytes::{Bytes, BytesMut};
use millrace_model::TransactionFlow;
use millrace_model::{
    BatchBuilder, BatchSpec, CoordinatorEpoch, Offset, ProducerEpoch, ProducerId, ProducerStamp,
    Sequence, Timestamp, TopicSettings, TransactionMarker, TransactionResult,
};
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::{Log, ReplicaRun, Verification};
use std::collections::BTreeMap;

pub(crate) struct World {
    pub(crate) machine: Machine,
    pub(crate) log: Log<MemoryDisk>,
    pub(crate) entries: Vec<Entry>,
    pub(crate) start: u64,
    pub(crate) high_watermark: u64,
    pub(crate) clock: i64,
    seed: u64,
}

/// Producers with odd ids have an epoch for each transaction.
fn version_of(id: i64) -> TransactionFlow {
    match id % 2 {
        0 => TransactionFlow::Tv1,
        _ => TransactionFlow::Tv2,
    }
}

/// A frame with a record for each key.
pub(crate) fn frame(keys: &[u64], producer: Option<ProducerStamp>, in_transaction: bool) -> Bytes {
    let mut builder = BatchBuilder::new();
    builder.set_in_transaction(in_transaction);
    for key in keys {
        // Use the same keys as markers: 0 for abort and 1 for commit.
        let key = u32::try_from(*key).unwrap().to_be_bytes();
        let value = [b'v'; 70];
        builder
            .append(Some(&key), Some(&value), [], Timestamp(900_000))
            .unwrap();
    }
    let spec = BatchSpec {
        producer,
        ..BatchSpec::default()
    };
    let mut out = BytesMut::new();
    builder.build_frame(ID, &spec, &mut out).unwrap();
    out.freeze()
}

impl World {
    pub(crate) fn new(seed: u64, settings: TopicSettings) -> Self {
        let machine = Machine::new(seed, settings);
        let (log, _) = machine.open();
        Self {
            machine,
            log,
            entries: Vec::new(),
            start: 0,
            high_watermark: 0,
            clock: now().0,
            seed,
        }
    }

    pub(crate) fn end(&self) -> u64 {
        self.entries.last().map_or(0, Entry::next)
    }

    pub(crate) fn now(&self) -> Timestamp {
        Timestamp(self.clock)
    }

    /// Appends a batch without a producer id.
    pub(crate) fn produce(&mut self, keys: &[u64]) {
        let frame = frame(keys, None, false);
        self.log.append(self.now(), &[frame]).unwrap();
        self.record_entry(keys, None, Kind::Plain);
    }

    /// Appends a transactional batch. The coordinator accepts any verification.
    pub(crate) fn produce_in_transaction(&mut self, id: i64, keys: &[u64]) {
        let (epoch, sequence) = model::next_stamp(&self.entries, id);
        let stamp = ProducerStamp {
            id: ProducerId(id),
            epoch: ProducerEpoch(epoch),
            base_sequence: Sequence(sequence),
        };
        let verification = self
            .log
            .verify_transaction(self.now(), &stamp, version_of(id));
        let guard = match verification.unwrap() {
            Verification::Done => None,
            Verification::Needed(guard) => Some(guard),
        };
        let frame = frame(keys, Some(stamp), true);
        let appended = self.log.append_transactional(self.now(), &[frame], guard);
        assert_eq!(appended.unwrap().base_offset, Offset(self.end()));
        self.record_entry(keys, Some((id, epoch, sequence)), Kind::InTransaction);
    }

    /// Appends a marker, even if the producer has no open transaction here.
    pub(crate) fn end_transaction(&mut self, id: i64, kind: Kind) {
        let (mut epoch, _) = model::next_stamp(&self.entries, id);
        let transactions = model::transactions(&self.entries);
        let is_open = transactions
            .iter()
            .any(|transaction| transaction.producer == id && transaction.end.is_none());
        if version_of(id) == TransactionFlow::Tv2 && is_open {
            epoch += 1;
        }
        let marker = TransactionMarker {
            producer: ProducerId(id),
            epoch: ProducerEpoch(epoch),
            result: match kind {
                Kind::Commit => TransactionResult::Commit,
                _ => TransactionResult::Abort,
            },
            coordinator_epoch: CoordinatorEpoch(1),
        };
        let appended = self.log.append_marker(self.now(), &marker, version_of(id));
        assert_eq!(appended.unwrap().base_offset, Offset(self.end()));
        self.record_entry(&[0], Some((id, epoch, -1)), kind);
    }

    fn record_entry(&mut self, keys: &[u64], producer: Option<(i64, i16, i32)>, kind: Kind) {
        self.entries.push(Entry {
            base: self.end(),
            keys: keys.to_vec(),
            producer,
            kind,
        });
    }

    pub(crate) fn write(&mut self) {
        self.machine.write(&self.log);
    }

    /// Advances the high watermark.
    pub(crate) fn commit(&mut self, high_watermark: u64) {
        assert!(high_watermark <= self.log.durable_end().0);
        self.high_watermark = self.high_watermark.max(high_watermark);
        self.log.compact_below(Offset(self.high_watermark));
        self.log.retain_from(Offset(self.high_watermark));
    }

    pub(crate) fn write_and_commit(&mut self) {
        self.write();
        self.commit(self.end());
    }

    /// Truncates the model to the length of the log.
    fn truncate_model(&mut self) {
        let end = self.log.accepted_end().0;
        assert!(
            end >= self.high_watermark,
            "{end} of {}",
            self.high_watermark
        );
        self.entries.retain(|entry| entry.next() <= end);
        assert_eq!(self.end(), end, "a batch was cut");
        self.commit(self.high_watermark);
    }

    /// Restarts after a power loss at some point of the pending writes.
    pub(crate) fn crash(&mut self, after: u64) {
        let log = self.log.clone();
        self.machine.disk.crash_after(after);
        self.machine
            .tasks
            .spawn(async move { log.write_pending().await });
        self.machine.tasks.run_until_stalled();
        self.machine.tasks.kill_all();
        let disk = self
            .machine
            .disk
            .crash(&mut fastrand::Rng::with_seed(after));
        let settings = TopicSettings::clone(&self.machine.settings);
        self.machine = Machine::with_disk(disk, self.seed, settings, self.machine.epoch + 1);
        let (log, report) = self.machine.open();
        assert_eq!(report.damaged_at, None, "{report:?}");
        self.log = log;
        self.truncate_model();
    }

    /// Shuts down cleanly and restarts.
    pub(crate) fn restart(&mut self) {
        self.write();
        let (log, report) = self.machine.restart();
        assert_eq!(report.damaged_at, None, "{report:?}");
        self.log = log;
        self.truncate_model();
    }

    pub(crate) fn truncate(&mut self, to: u64) {
        let log = self.log.clone();
        let truncated = self
            .machine
            .run(async move { log.truncate(Offset(to)).await });
        truncated.unwrap();
        assert_eq!(self.log.accepted_end(), Offset(to));
        self.truncate_model();
    }

    pub(crate) fn delete_records(&mut self, to: u64) {
        let log = self.log.clone();
        let start = self
            .machine
            .run(async move { log.set_log_start(Offset(to)).await });
        self.start = start.unwrap().0;
    }

    pub(crate) fn compact(&mut self) -> u64 {
        let (log, now) = (self.log.clone(), self.now());
        let result = self
            .machine
            .run(async move { log.compact(now, 1 << 20).await });
        result.unwrap().records_removed
    }

    pub(crate) fn last_stable(&self) -> u64 {
        self.log.last_stable_offset(Offset(self.high_watermark)).0
    }

    /// Returns the aborted transactions that the log reports.
    pub(crate) fn aborted(&self, from: u64, to: u64) -> Vec<(i64, u64, u64)> {
        aborted_of(&self.machine, &self.log, from, to)
    }

    /// Returns the records that a `read_committed` consumer sees.
    pub(crate) fn read(&self, from: u64, max_bytes: usize) -> BTreeMap<u64, u64> {
        let bounds = (from, self.high_watermark);
        read_committed(&self.machine, &self.log, bounds, max_bytes)
    }

    /// Returns the records that the consumer should see.
    pub(crate) fn expected(&self, from: u64) -> BTreeMap<u64, u64> {
        model::committed(&self.entries, from, self.last_stable())
    }

    /// A replica that has copied all of the log.
    pub(crate) fn follower(&self) -> (Machine, Log<MemoryDisk>) {
        let settings = TopicSettings::clone(&self.machine.settings);
        let machine = Machine::new(self.seed + 1, settings);
        let (copy, _) = machine.open();
        let log = self.log.clone();
        let runs = self.machine.run(async move {
            let (mut at, mut runs) = (Offset(0), Vec::new());
            while at < log.ends().streamable {
                for run in log
                    .read_for_replica(at, 3000, Offset(u64::MAX))
                    .await
                    .unwrap()
                {
                    at = run.next;
                    runs.push(Bytes::copy_from_slice(run.as_bytes()));
                }
            }
            runs
        });
        for run in runs {
            let run = ReplicaRun::check(ID, vec![run]).unwrap();
            copy.append_replica(now(), &run).unwrap();
        }
        machine.write(&copy);
        (machine, copy)
    }
}

pub(crate) fn aborted_of(
    machine: &Machine,
    log: &Log<MemoryDisk>,
    from: u64,
    to: u64,
) -> Vec<(i64, u64, u64)> {
    let log = log.clone();
    let aborted =
        machine.run(async move { log.aborted_transactions(Offset(from)..Offset(to)).await });
    let aborted = aborted.unwrap().into_iter();
    aborted
        .map(|transaction| {
            (
                transaction.producer.0,
                transaction.first.0,
                transaction.marker.0,
            )
        })
        .collect()
}
