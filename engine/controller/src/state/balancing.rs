//! The balancer's current round and the moves that it has yet to start.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use millrace_model::{BrokerEpoch, BrokerId, Timestamp};
use millrace_replication::cluster::balancer::{Balancer, Move, Plan, Sample};

use super::replies::PeerReply;

/// Reset when this broker stops leading the quorum.
#[derive(Debug, Default)]
pub(crate) struct Balancing {
    pub(crate) phase: Phase,
    pub(crate) balancer: Balancer,
    /// The latest plan, for previews and the placement of new partitions.
    pub(crate) plan: Option<Arc<Plan>>,
    /// Brokers that do not support load reports. Each request would cause a warning in their log.
    pub(crate) unsupported: BTreeMap<BrokerId, BrokerEpoch>,
    /// The latest request for this broker's load whose measurement has not started.
    pub(crate) load_request: Option<LoadRequest>,
}

#[derive(Debug, Default)]
pub(crate) enum Phase {
    #[default]
    Idle,
    Collecting {
        sample: Box<Sample>,
        /// The brokers that have not responded, with the call ID for each other broker.
        pending: BTreeMap<BrokerId, Option<u64>>,
    },
    /// The sample of this time is being planned on another thread.
    Planning(Timestamp),
    Moving {
        queue: VecDeque<Move>,
        until: Timestamp,
    },
}

/// The recipient of this broker's load report.
#[derive(Debug)]
pub(crate) enum LoadRequest {
    Peer(PeerReply),
    /// This controller's sample of this time.
    Local(Timestamp),
}
