//! Messages for queues (share groups) and delayed delivery.
//!
//! A [`crate::StreamKind::Queue`] stream is a share session with one broker. Each of its messages
//! has its own preface. At most one fetch and one acknowledgement may be outstanding, and they are
//! answered independently. The end of the stream releases the session's locks.

use millrace_model::{LogId, Offset, ProducerId, Timestamp};
use rkyv::{Archive, Deserialize, Serialize};

use crate::{GroupAssignment, OffsetSpec, TopicConfig, WireError};

/// Maximum partitions in a fetch, and offset ranges in an acknowledgement. This bounds the time
/// that a shard spends on one message.
pub const MAX_QUEUE_ENTRIES: usize = 10_000;

/// Opens a share session: [`QueueEvent::Opened`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct QueueOpen {
    /// The share group.
    pub group: String,
    /// The member id, of 1 to 36 bytes.
    pub member: String,
}

/// A client's message in a share session.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum QueueCommand {
    /// Acquires records, waiting until there are some: [`QueueEvent::Fetched`].
    Fetch {
        /// The session's partitions; `None` if unchanged.
        partitions: Option<Vec<LogId>>,
        /// Maximum records to acquire.
        max_records: u32,
    },
    /// Ends the wait of the outstanding fetch, if there is one.
    StopWaiting,
    /// Acknowledges ascending ranges of each partition: [`QueueEvent::Acknowledged`].
    Acknowledge(Vec<(LogId, Vec<(OffsetRange, AcknowledgeType)>)>),
}

/// Consecutive offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct OffsetRange {
    /// The first offset.
    pub start: Offset,
    /// The offset after the last.
    pub end: Offset,
}

/// A consumer's decision about an acquired record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum AcknowledgeType {
    /// The offset has no record.
    Gap,
    /// The record was processed.
    Accept,
    /// The record should be delivered again.
    Release,
    /// The record cannot be processed.
    Reject,
    /// The consumer needs more time.
    Renew,
}

/// A broker's message in a share session.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum QueueEvent {
    /// The session is open.
    Opened,
    /// The outstanding fetch has found no records yet.
    Waiting,
    /// The result of a fetch. The record batches of the partitions follow the message, in order.
    Fetched {
        /// The duration of the locks in milliseconds.
        lock_ms: u32,
        /// The partitions that have records or an error.
        partitions: Vec<AcquiredRecords>,
    },
    /// The error of each partition, in request order. A partition's ranges succeed or fail together.
    Acknowledged(Vec<Option<WireError>>),
}

/// The records acquired from one partition.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct AcquiredRecords {
    /// The partition.
    pub log: LogId,
    /// The [`millrace_model::ErrorCode`] number.
    pub code: i16,
    /// The acquired offsets in ascending order, with their delivery counts.
    pub ranges: Vec<(OffsetRange, u16)>,
    /// The length of the record batches, which may also contain other records.
    pub batches_len: u32,
}

/// A control request. A heartbeat goes to the group's coordinator, and the others to any broker.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum QueueRequest {
    /// Joins, stays in or leaves a share group: [`QueueResponse::Heartbeat`].
    Heartbeat {
        /// The share group.
        group: String,
        /// The member id.
        member: String,
        /// The member epoch: 0 to join, and -1 to leave.
        epoch: i32,
        /// The subscription.
        topics: Vec<String>,
    },
    /// Counts a group's records: [`QueueResponse::Partitions`].
    Describe {
        /// The share group.
        group: String,
    },
    /// Returns the settings that a group overrides: [`QueueResponse::Configs`].
    Configs {
        /// The share group, which need not exist.
        group: String,
    },
    /// Changes a group's settings: [`QueueResponse::Done`].
    Alter {
        /// The share group, which need not exist.
        group: String,
        /// Settings to set (`Some`) or to reset to the default (`None`).
        configs: Vec<(String, Option<String>)>,
    },
    /// Sets the start offsets of an empty or new group: [`QueueResponse::Done`].
    Reset {
        /// The share group.
        group: String,
        /// The topic name.
        topic: String,
        /// The partitions with their new start.
        partitions: Vec<(u32, OffsetSpec)>,
    },
    /// Lists dead letters that have not been sent back: [`QueueResponse::DeadLetters`].
    DeadLetters {
        /// The share group.
        group: String,
        /// The previous page's [`DeadLetterPage::next`].
        from: Option<(u32, Offset)>,
    },
    /// Sends some dead letters back to their partitions: [`QueueResponse::Redriven`].
    Redrive {
        /// The share group.
        group: String,
        /// Whether to skip letters that cannot be sent back, instead of failing.
        skip_unusable: bool,
        /// The previous response's [`Redriven::until`].
        until: Option<Vec<u64>>,
    },
    /// Returns a topic's `delivery.delay.max.ms`: [`QueueResponse::MaxDelayMs`].
    MaxDelay {
        /// The topic name.
        topic: String,
    },
    /// Counts a topic's delayed records: [`QueueResponse::Delayed`].
    Delayed {
        /// The topic name.
        topic: String,
    },
}

/// The response to a [`QueueRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum QueueResponse {
    /// The request succeeded.
    Done,
    /// The member's epoch and assignment.
    Heartbeat(GroupAssignment),
    /// The group's partitions.
    Partitions(Vec<QueuePartition>),
    /// The group's settings.
    Configs(Vec<TopicConfig>),
    /// A page of dead letters.
    DeadLetters(DeadLetterPage),
    /// The progress of a redrive.
    Redriven(Redriven),
    /// The longest delay, or 0 if the topic does not delay records.
    MaxDelayMs(u64),
    /// The topic's delayed records.
    Delayed(DelayedRecords),
}

/// A share group's state in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct QueuePartition {
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The offsets from the first unfinished record to the end of the log, or the reason why the
    /// leader did not report them.
    pub offsets: Result<OffsetRange, WireError>,
    /// The records by state; zero if `offsets` is an error.
    pub counts: QueueCounts,
}

/// The number of records in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct QueueCounts {
    /// Records that wait for a consumer or for the end of a backoff.
    pub waiting: u64,
    /// Records that a consumer has locked.
    pub in_flight: u64,
    /// The waiting records that were delivered before.
    pub retried: u64,
    /// Records that were rejected or reached the delivery limit since the last reset.
    pub dead: u64,
    /// Records whose dead letter has not been written yet.
    pub pending_dead_letters: u64,
    /// Unfinished records that were deleted from the log since the last reset.
    pub expired: u64,
}

impl QueueCounts {
    /// Adds up the counts of partitions.
    #[must_use]
    pub fn total(partitions: &[QueuePartition]) -> Self {
        let sum = |count: fn(&Self) -> u64| {
            let counts = partitions.iter().map(|it| count(&it.counts));
            counts.fold(0, u64::saturating_add)
        };
        Self {
            waiting: sum(|it| it.waiting),
            in_flight: sum(|it| it.in_flight),
            retried: sum(|it| it.retried),
            dead: sum(|it| it.dead),
            pending_dead_letters: sum(|it| it.pending_dead_letters),
            expired: sum(|it| it.expired),
        }
    }

    /// Returns the number of unfinished records.
    #[must_use]
    pub const fn lag(&self) -> u64 {
        self.waiting
            .saturating_add(self.in_flight)
            .saturating_add(self.pending_dead_letters)
    }
}

/// Some of a group's dead letters.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DeadLetterPage {
    /// The dead-letter topic.
    pub topic: String,
    /// The letters. A page may be empty although more follow.
    pub letters: Vec<DeadLetter>,
    /// The partition and offset of the next page; `None` after the last.
    pub next: Option<(u32, Offset)>,
}

/// A record of a dead-letter topic.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DeadLetter {
    /// The partition of the dead-letter topic.
    pub partition: u32,
    /// The offset in that partition.
    pub offset: Offset,
    /// The time at which the letter was written.
    pub timestamp: Timestamp,
    /// The topic of the failed record.
    pub source_topic: String,
    /// Its partition.
    pub source_partition: u32,
    /// Its offset.
    pub source_offset: Offset,
    /// The number of times that it was delivered.
    pub delivery_count: u16,
    /// The reason for the failure.
    pub reason: String,
    /// The beginning of the value as text, if the letter contains a copy.
    pub preview: Option<String>,
}

/// The progress of sending dead letters back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Redriven {
    /// The records that were sent back.
    pub sent: u64,
    /// The letters that were skipped as unusable.
    pub skipped: u64,
    /// `None` when the run is complete. Otherwise, the end offsets of the dead-letter topic at the
    /// start of the run, which keep it from sending records that fail again.
    pub until: Option<Vec<u64>>,
}

/// The records of a topic that are not visible yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct DelayedRecords {
    /// The number of records.
    pub records: u64,
    /// Their size.
    pub bytes: u64,
    /// The time for which the oldest due record has been due, in milliseconds.
    pub late_ms: u64,
    /// The earliest due time.
    pub next_due: Option<Timestamp>,
    /// The number of partitions that are not included because their leader did not report them.
    pub missing_partitions: u32,
}

/// Dead letters from the leader of a share-partition.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LetterBatch {
    /// The partition of the dead-letter topic.
    pub log: LogId,
    /// The producer ID of the share-partition.
    pub producer: ProducerId,
    /// The sequence of the first letter.
    pub sequence: i32,
    /// A record batch without producer fields.
    pub batch: Vec<u8>,
}

/// The last committed batch of a share-partition's dead letters.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LastLetters {
    /// The sequence that the next batch must have.
    pub next_sequence: i32,
    /// When the letters were written.
    pub timestamp: Timestamp,
    /// The original offsets of their records, ascending. Empty if the batch no longer exists.
    pub offsets: Vec<Offset>,
}
