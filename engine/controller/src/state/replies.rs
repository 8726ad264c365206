//! The channels on which the controller responds to requests.

use std::collections::BTreeMap;

use bytes::Bytes;
use millrace_model::BrokerId;
use millrace_replication::Refusal;
use millrace_replication::cluster::{CommandResult, MetadataSummary};
use millrace_replication::quorum::QuorumReport;

pub(crate) type Outcome = Result<CommandResult, Refusal>;
pub(crate) type Reply = flume::Sender<Outcome>;
pub(crate) type PeerReply = flume::Sender<Result<Bytes, Refusal>>;
pub(crate) type ReportReply = flume::Sender<Result<QuorumReport, Refusal>>;

/// The metadata summaries returned to a client, starting with this broker's.
pub(crate) type Copies = Vec<(BrokerId, Option<MetadataSummary>)>;
pub(crate) type CopiesReply = flume::Sender<Result<Copies, Refusal>>;

/// Reply channels by call ID.
pub(crate) type Inquiries = BTreeMap<u64, ReportReply>;
