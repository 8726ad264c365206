//! The channels on which the controller responds to requests.

use std::collections::BTreeMap;

use bytes::Bytes;
use millrace_model::BrokerId;
use millrace_replication::Rejection;
use millrace_replication::cluster::{CommandResult, MetadataSummary};
use millrace_replication::quorum::QuorumReport;

pub(crate) type Outcome = Result<CommandResult, Rejection>;
pub(crate) type Reply = flume::Sender<Outcome>;
pub(crate) type PeerReply = flume::Sender<Result<Bytes, Rejection>>;
pub(crate) type ReportReply = flume::Sender<Result<QuorumReport, Rejection>>;

/// The metadata summaries returned to a client, starting with this broker's.
pub(crate) type Summaries = Vec<(BrokerId, Option<MetadataSummary>)>;
pub(crate) type SummariesReply = flume::Sender<Result<Summaries, Rejection>>;

/// Reply channels by call ID.
pub(crate) type StatusRequests = BTreeMap<u64, ReportReply>;
