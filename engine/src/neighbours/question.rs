//! What brokers ask each other for people, as it travels: JSON behind a path that brokers of earlier releases refuse.

use millrace_latency::{Counts, TroubleEntry};
use millrace_model::{ErrorCode, LogId, Offset, PartitionId, Timestamp, TopicId};
use millrace_replication::Refusal;
use serde::{Deserialize, Serialize};

use crate::operations::as_text;
use crate::operations::browse::RecordRange;
use crate::operations::figures::Sum;
use crate::operations::produce::NewRecord;
use crate::operations::records::Position;

/// Where questions go, of all that a broker tells of itself.
pub(super) const PATH: &str = "/for-people ";

/// A question, and for whom it is.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Asked<Q> {
    /// As `User:alice`; none where nobody has logged in.
    pub(super) user: Option<String>,
    pub(super) address: std::net::IpAddr,
    pub(super) question: Q,
}

/// An answer, or why there is none.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Told<A> {
    Answer(A),
    Refused { code: i16, message: String },
}

/// What is asked.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    /// What passes through the broker, and what ails it: [`AboutBroker`].
    Broker,
    /// What topics have in their open partitions that the broker leads: a list of [`AboutTopic`].
    Topics,
    /// The figures of partitions whose logs are open: a list of [`Partition`] with `Figures`.
    Partitions(Vec<Partition>),
    /// The groups that it coordinates: a list of `Reading`.
    Groups,
    /// One of them: a `Reading`.
    Group(String),
    /// For each partition of a group's places where committed records end, and what waits there: the places again.
    Ends(Vec<crate::operations::progress::Place>),
    /// From where to where a partition can be read: `browse::Ends`.
    PartitionEnds(Partition),
    /// Some of its records: a `Stretch`.
    Read(Partition, RecordRange),
    /// A part of a record's value: [`Part`].
    Value {
        partition: Partition,
        #[serde(with = "as_text")]
        offset: Offset,
        from: usize,
    },
    /// Offsets in partitions, none where no record is what is looked for: a list of [`Found`].
    Find(Vec<(Partition, Position)>),
    /// How far partitions had come at some times: a list of offsets for each.
    Timeline(Vec<Partition>, Vec<i64>),
    /// What was changed through it lately: a list of `Change`.
    Changes,
    /// Sets the offsets of a group without members. The codes, in their order.
    Commit(String, Vec<(String, u32, u64)>),
    /// Deletes a group.
    DeleteGroup(String),
    /// Appends a record: its offset.
    Produce(Partition, NewRecord),
}

impl Question {
    /// Whether the answer is at hand, so that a broker which does not give it soon is in trouble.
    pub(super) const fn is_quick(&self) -> bool {
        matches!(
            self,
            Self::Broker
                | Self::Topics
                | Self::Partitions(_)
                | Self::PartitionEnds(_)
                | Self::Changes
        )
    }
}

/// A partition, as it travels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Partition(
    #[serde(with = "as_text")] TopicId,
    #[serde(with = "as_text")] PartitionId,
);

impl From<LogId> for Partition {
    fn from(log: LogId) -> Self {
        Self(log.topic, log.partition)
    }
}

impl From<Partition> for LogId {
    fn from(Partition(topic, partition): Partition) -> Self {
        Self { topic, partition }
    }
}

/// What a broker tells of itself.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AboutBroker {
    pub(crate) version: String,
    /// Where its console is, as its configuration says.
    pub(crate) http: Option<String>,
    pub(crate) in_bytes: u64,
    pub(crate) in_records: u64,
    pub(crate) out_bytes: u64,
    pub(crate) out_records: u64,
    pub(crate) acknowledged: Counts,
    pub(crate) troubles: Vec<TroubleEntry>,
}

/// What a topic has on a broker.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct AboutTopic(
    #[serde(with = "as_text")] pub(crate) TopicId,
    pub(crate) Sum,
);

/// An offset that was looked for, or the code and the words of a refusal.
pub(crate) type Found = Result<Option<u64>, (i16, String)>;

/// A part of a value.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Part {
    /// Bytes of the whole; none of a record without a value.
    pub(crate) whole: Option<usize>,
    /// In base64.
    pub(crate) bytes: String,
}

/// A refusal as it was told elsewhere.
pub(super) fn refusal(code: i16, message: String) -> Refusal {
    Refusal::new(ErrorCode::from_i16(code), message)
}

/// Times as they travel.
pub(super) fn times(ms: &[i64]) -> Vec<Timestamp> {
    ms.iter().copied().map(Timestamp).collect()
}
