//! The wire format of queries between brokers.

use std::collections::BTreeMap;

use millrace_latency::{Counts, ProblemEntry, ProblemsDocument};
use millrace_model::{ErrorCode, LogId, Offset, PartitionId, Timestamp, TopicId};
use millrace_replication::Rejection;
use serde::{Deserialize, Serialize};

use crate::observe::{SetAside, TopicFilter};
use crate::operations::as_text;
use crate::operations::browse::RecordRange;
use crate::operations::figures::TopicFigures;
use crate::operations::produce::NewRecord;
use crate::operations::records::Position;
use crate::operations::stored_records::Base64;

/// A query and the user it is made for.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct QueryEnvelope {
    /// The principal, such as `User:alice`, or `None` if unauthenticated.
    pub(super) user: Option<String>,
    pub(super) address: std::net::IpAddr,
    pub(super) question: ClusterQuery,
}

/// A response or an error.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum QueryResult<A> {
    Answer(A),
    Refused { code: i16, message: String },
}

/// A query to another broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ClusterQuery {
    /// The broker's traffic and faults. Returns [`BrokerOverview`].
    Broker,
    /// Per-topic totals over the open partitions that the broker leads. Returns a list of
    /// [`TopicOverview`].
    Topics,
    /// The figures of open partitions. Returns a list of [`Partition`] with `Figures`.
    Partitions(Vec<Partition>),
    /// The groups that the broker coordinates. Returns a list of `GroupSummary`.
    Groups,
    /// The lag of those groups over the last hour. Returns `LagSamples`.
    LagHistory,
    /// One group. Returns a `GroupSummary`.
    Group(String),
    /// The end offset and next timestamp of a group's partitions. Returns the entries, filled in.
    Ends(Vec<crate::operations::progress::PartitionProgress>),
    /// The readable range of a partition. Returns `browse::ReadableRange`.
    PartitionEnds(Partition),
    /// A page of a partition's records. Returns a `RecordPage`.
    Read(Partition, RecordRange),
    /// A part of a record's value. Returns a [`Part`].
    Value {
        partition: Partition,
        #[serde(with = "as_text")]
        offset: Offset,
        from: usize,
    },
    /// Offset lookups. Returns a list of [`OffsetResult`], with `None` where no record matches.
    Find(Vec<(Partition, Position)>),
    /// The offsets of partitions at given times. Returns a list of offsets per partition.
    Timeline(Vec<Partition>, Vec<i64>),
    /// The recent changes made through the broker. Returns a list of `Change`.
    Changes,
    /// Sets the offsets of an empty group. Returns the error codes, in order.
    Commit(String, Vec<(String, u32, u64)>),
    /// The open transactions of these producers, or of all. Returns `OpenTransactions`.
    Transactions(Vec<i64>),
    /// The sizes of the replicas. Returns a `DiskUse`.
    Disk,
    /// The broker's settings. Returns a list of `BrokerSetting`.
    Settings,
    /// Deletes a group.
    DeleteGroup(String),
    /// Appends a record. Returns its offset.
    Produce(Partition, NewRecord),
    /// The delayed records of one topic or all. Returns a list of `PartitionDelays`.
    Delays(Option<String>),
    /// Complete records from an offset on. Returns a `StoredPage`.
    StoredRecords(Partition, u64),
    /// Appends a record batch. Returns its offset.
    Append(Partition, Base64),
    /// How far a group's dead letters have been sent back. Returns a `Progress` by partition.
    RedriveProgress { group: String, topic: String },
    /// Sends dead letters back. Returns a `RedriveResult`.
    Redrive(super::Redrive),
    /// Commits the restored offsets that a group lacks.
    RestoreOffsets(crate::coordinator::groups::backup::GroupBackup),
    /// The broker's wall clock. Returns a `ClockReport`. If the sender's clock has changed, the
    /// receiver queries it in turn. Earlier releases reject it.
    Clock { has_changed: bool },
}

impl ClusterQuery {
    /// Returns whether the query is normally served from memory, so that a slow response indicates
    /// a fault.
    pub(super) const fn is_quick(&self) -> bool {
        matches!(
            self,
            Self::Broker
                | Self::Topics
                | Self::LagHistory
                | Self::Partitions(_)
                | Self::PartitionEnds(_)
                | Self::Changes
                | Self::Settings
                | Self::Delays(_)
                | Self::Clock { .. }
        )
    }

    /// Returns whether the query changes records or groups.
    pub(super) const fn is_write(&self) -> bool {
        matches!(
            self,
            Self::Commit(..)
                | Self::DeleteGroup(_)
                | Self::Produce(..)
                | Self::Append(..)
                | Self::Redrive(_)
                | Self::RestoreOffsets(_)
        )
    }
}

/// A partition id in wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition(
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

/// A broker's status.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BrokerOverview {
    pub version: String,
    /// The configured address of its console.
    pub http: Option<String>,
    /// Whether its console uses HTTPS.
    pub http_tls: bool,
    /// The security protocol of each Kafka listener, by name.
    pub listener_protocols: BTreeMap<String, String>,
    pub in_bytes: u64,
    pub in_records: u64,
    pub out_bytes: u64,
    pub out_records: u64,
    pub acknowledged: Counts,
    pub troubles: Vec<ProblemEntry>,
    /// The problems of its directories, stores and uploads.
    pub storage: Vec<String>,
    /// The part of `/troubles` that names no topic. Earlier releases do not send it.
    pub health: ProblemsDocument,
    pub set_aside: SetAside,
}

impl BrokerOverview {
    /// Returns the broker's `/troubles`, with up to `limit` partitions that the caller may describe.
    pub fn report(&self, may_describe: TopicFilter<'_>, limit: usize) -> ProblemsDocument {
        let visible = self.troubles.iter().filter(|it| may_describe(&it.topic));
        ProblemsDocument {
            storage: self.storage.clone(),
            set_aside: self.set_aside.messages(may_describe),
            total: self.troubles.len() as u64,
            troubles: visible.take(limit).cloned().collect(),
            ..self.health.clone()
        }
    }
}

/// A topic's totals on one broker.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct TopicOverview(#[serde(with = "as_text")] pub TopicId, pub TopicFigures);

/// The result of an offset lookup, or an error code and message.
pub(crate) type OffsetResult = Result<Option<u64>, (i16, String)>;

/// A part of a value.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Part {
    /// The length of the whole value, or `None` if the value is null.
    pub whole: Option<usize>,
    /// The part's bytes, in base64.
    pub bytes: String,
}

/// Converts an error from wire format.
pub(super) fn rejection(code: i16, message: String) -> Rejection {
    Rejection::new(ErrorCode::from_i16(code), message)
}

/// Converts timestamps from wire format.
pub(super) fn times(ms: &[i64]) -> Vec<Timestamp> {
    ms.iter().copied().map(Timestamp).collect()
}
