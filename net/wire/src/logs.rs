//! Control messages that compare, copy and verify the logs of replicas.

use millrace_model::{Gap, LeaderEpoch, LogId, Offset};
use rkyv::{Archive, Deserialize, Serialize};

/// A request about the receiver's own replicas.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum LogRequest {
    /// Describes logs of the receiving shard, given the sender's last epoch in each:
    /// [`LogResponse::Described`]. Only between brokers.
    Describe(Vec<(LogId, Option<LeaderEpoch>)>),
    /// Reads frames that the sender lacks: [`LogResponse::Frames`]. Only between brokers.
    Read {
        /// The log.
        log: LogId,
        /// The first missing offset.
        from: Offset,
        /// The offset after the missing ones.
        to: Offset,
        /// An offset and its leader epoch, which the receiver's log must share.
        anchor: Option<(Offset, LeaderEpoch)>,
        /// The bytes that earlier responses have carried, for a frame larger than a message.
        skip: u32,
    },
    /// Reports on the validation of all stored records: [`LogResponse::Scrub`].
    Scrub {
        /// Whether to start it over now.
        start: bool,
    },
    /// Like the first [`Self::Read`] of a range, but the response is a [`LogResponse::Gap`] if there
    /// are no frames. Only between brokers.
    Find {
        /// The log.
        log: LogId,
        /// The first missing offset.
        from: Offset,
        /// The offset after the missing ones.
        to: Offset,
        /// An offset and its leader epoch, which the receiver's log must share.
        anchor: Option<(Offset, LeaderEpoch)>,
    },
}

/// The response to a [`LogRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum LogResponse {
    /// The logs, in request order.
    Described(Vec<LogState>),
    /// Stored frames, or none if the replica lacks them.
    Frames {
        /// The size of the frames.
        len: u32,
        /// Their next bytes.
        bytes: Vec<u8>,
    },
    /// The progress of the current or last validation.
    Scrub(ScrubProgress),
    /// The requested offsets that the replica cannot supply.
    Gap(Gap),
}

/// The state of a replica's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum LogState {
    /// The log is being recovered.
    Opening,
    /// The log cannot be read.
    Offline,
    /// The log is open.
    Open(LogDescription),
}

/// The offsets and epochs of an open log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LogDescription {
    /// The first offset that is served from the disk.
    pub start: Offset,
    /// The durable end offset.
    pub end: Offset,
    /// The epoch of the last record, even if that is deleted.
    pub last_epoch: Option<LeaderEpoch>,
    /// The largest epoch that is not above the sender's last, and its end offset.
    pub shared: Option<(LeaderEpoch, Offset)>,
    /// Compaction has removed nothing from this offset on.
    pub compacted_end: Offset,
    /// Whether the log is read-only, so that it cannot be led and may have further records. A leader
    /// also reports damage that it has yet to repair.
    pub is_faulty: bool,
}

/// The progress of a pass over a broker's logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ScrubProgress {
    /// Whether the pass is still running.
    pub is_running: bool,
    /// The logs to validate.
    pub logs: u64,
    /// The logs that are finished.
    pub finished: u64,
    /// The bytes that were validated.
    pub bytes: u64,
    /// The finished logs that were damaged and are repaired.
    pub repaired: u64,
    /// The finished logs that are damaged or unreadable, or have lost records.
    pub damaged: u64,
}
