//! What a Fetch has read of one partition, and what remains there.

use millrace_kafka::RecordSet;
use millrace_model::{BrokerId, ErrorCode, Offset};
use millrace_operations::operations::fetch::{FetchOutcome, Portion};
use millrace_shard::pages::lent::Lender;
use millrace_storage::{AbortedTransaction, Backlog};

use super::{records, signed};
use crate::cluster::signed_epoch;

/// The read result for one partition.
#[derive(Debug)]
pub(super) struct PartitionResult {
    pub(super) at: usize,
    pub(super) code: ErrorCode,
    pub(super) high_watermark: i64,
    pub(super) last_stable_offset: i64,
    /// Aborted transactions that have records or markers in `records`. For `read_committed` only.
    pub(super) aborted: Vec<AbortedTransaction>,
    pub(super) log_start: i64,
    /// Set if the client's log has diverged: the last common epoch and its end offset.
    pub(super) diverging: Option<(i32, i64)>,
    /// The preferred read replica.
    pub(super) preferred_replica: Option<BrokerId>,
    pub(super) records: RecordSet,
    /// The offset after `records`, or the requested one. `None` if the partition cannot be read now.
    pub(super) next: Option<Offset>,
    /// The readable frames from `next` on.
    pub(super) backlog: Backlog,
    pub(super) progress: Progress,
    /// Whether the offsets and the backlog hold until the partition reports a change.
    pub(super) is_stable: bool,
    /// Whether the partition waits for the object store or a stalled disk.
    pub(super) is_loading: bool,
}

/// Whether a Fetch may read more of a partition's backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// It has not had its turn.
    Waiting,
    /// It has had its turn, and is read again only to reach `min_bytes`.
    Served,
    /// A read returned nothing although there was space.
    Blocked,
}

impl PartitionResult {
    pub(super) fn from_fetched(at: usize, fetched: FetchOutcome, lender: Option<&Lender>) -> Self {
        let mut result = Self {
            high_watermark: signed(fetched.high_watermark),
            last_stable_offset: signed(fetched.last_stable_offset),
            log_start: signed(fetched.log_start),
            ..Self::rejected(at, ErrorCode::None)
        };
        match fetched.portion {
            Portion::Empty => {}
            Portion::TooLarge(len) => result.backlog.min_read = len,
            Portion::Loading => result.is_loading = true,
            Portion::OffsetsUnknown => {
                result = Self {
                    is_loading: true,
                    ..Self::rejected(at, ErrorCode::None)
                }
            }
            Portion::Frames { runs, aborted } => {
                result.records = records::from_runs(&runs, lender);
                result.aborted = aborted;
            }
            Portion::Diverging(epoch, end) => {
                result.diverging = Some((signed_epoch(epoch), signed(end)));
            }
            Portion::PreferredReplica(broker) => result.preferred_replica = Some(broker),
        }
        result
    }

    pub(super) fn rejected(at: usize, code: ErrorCode) -> Self {
        Self {
            at,
            code,
            high_watermark: -1,
            last_stable_offset: -1,
            aborted: Vec::new(),
            log_start: -1,
            diverging: None,
            preferred_replica: None,
            records: RecordSet::default(),
            next: None,
            backlog: Backlog::default(),
            progress: Progress::Waiting,
            is_stable: false,
            is_loading: false,
        }
    }

    /// Adds the result of a later read, which has continued after these records.
    pub(super) fn extend(&mut self, mut later: Self) {
        if later.next == self.next {
            later.backlog.min_read = later.backlog.min_read.max(self.backlog.min_read);
        }
        if self.records.is_empty() || later.is_urgent() {
            *self = later;
        } else if later.is_loading || later.high_watermark < self.high_watermark {
            (self.progress, self.is_stable) = (Progress::Blocked, false);
        } else {
            std::mem::swap(&mut self.records, &mut later.records);
            for chunk in std::mem::take(&mut self.records).into_chunks() {
                later.records.push(chunk);
            }
            // A transaction can have records in both reads.
            later.aborted.append(&mut self.aborted);
            later.aborted.sort_by_key(|it| (it.first, it.marker));
            later.aborted.dedup();
            *self = later;
        }
    }

    /// Returns whether this result completes the Fetch regardless of `min_bytes`.
    pub(super) fn is_urgent(&self) -> bool {
        self.code != ErrorCode::None || self.diverging.is_some() || self.preferred_replica.is_some()
    }
}
