//! The required permissions of native requests, which match those of the equivalent Kafka APIs.

use millrace_wire::{
    AccessAsk, ClusterAsk, GroupRequest, LogRequest, QueueRequest, Request, StreamKind,
    TransactionRequest,
};

use super::DenialMode::Omitted;
use super::permissions::*;
use super::rejections::*;
use super::{Condition, Need, Requirement, always, when};

/// The operations of the native protocol, for authorization.
#[allow(
    missing_docs,
    reason = "the names are those of the protocol's requests"
)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NativeApi {
    /// A produce stream to a partition. It is reauthorized when the rules change.
    Produce,
    /// A transactional produce stream.
    ProduceInTransaction,
    /// A consume stream from a partition's leader or another replica. It is reauthorized when the
    /// rules change.
    Consume,
    Metadata,
    CreateTopic,
    DeleteTopic,
    AlterTopic,
    DescribeTopic,
    DeleteRecords,
    ListOffset,
    DescribePartition,
    InitProducerId,
    GroupHeartbeat,
    GroupCommit,
    GroupCommitInTransaction,
    GroupFetchOffsets,
    ListGroups,
    DescribeGroup,
    DeleteGroup,
    GroupDeleteOffsets,
    ConsumeQueue,
    QueueHeartbeat,
    DescribeQueue,
    DescribeQueueConfigs,
    AlterQueueConfigs,
    ResetQueue,
    ListDeadLetters,
    Redrive,
    DescribeDelays,
    /// A producer begins or ends a transaction.
    WriteTransaction,
    DescribeTransaction,
    ListTransactions,
    /// Reports that name topics and clients: metrics, histograms and slow batches.
    Observe,
    DescribeCluster,
    AlterCluster,
    /// Lists users or rules, or explains an authorization decision.
    DescribeAccess,
    /// Changes users or rules.
    AlterAccess,
    /// A client authenticates or introduces itself.
    Login,
    /// Inter-broker requests.
    InterBroker,
}

/// All operations, for tests that cover the table.
pub const NATIVE_APIS: &[NativeApi] = &[
    NativeApi::Produce,
    NativeApi::ProduceInTransaction,
    NativeApi::Consume,
    NativeApi::Metadata,
    NativeApi::CreateTopic,
    NativeApi::DeleteTopic,
    NativeApi::AlterTopic,
    NativeApi::DescribeTopic,
    NativeApi::DeleteRecords,
    NativeApi::ListOffset,
    NativeApi::DescribePartition,
    NativeApi::InitProducerId,
    NativeApi::GroupHeartbeat,
    NativeApi::GroupCommit,
    NativeApi::GroupCommitInTransaction,
    NativeApi::GroupFetchOffsets,
    NativeApi::ListGroups,
    NativeApi::DescribeGroup,
    NativeApi::DeleteGroup,
    NativeApi::GroupDeleteOffsets,
    NativeApi::ConsumeQueue,
    NativeApi::QueueHeartbeat,
    NativeApi::DescribeQueue,
    NativeApi::DescribeQueueConfigs,
    NativeApi::AlterQueueConfigs,
    NativeApi::ResetQueue,
    NativeApi::ListDeadLetters,
    NativeApi::Redrive,
    NativeApi::DescribeDelays,
    NativeApi::WriteTransaction,
    NativeApi::DescribeTransaction,
    NativeApi::ListTransactions,
    NativeApi::Observe,
    NativeApi::DescribeCluster,
    NativeApi::AlterCluster,
    NativeApi::DescribeAccess,
    NativeApi::AlterAccess,
    NativeApi::Login,
    NativeApi::InterBroker,
];

impl NativeApi {
    /// Returns the operation of a stream kind, or `None` if it depends on the request.
    #[must_use]
    pub const fn of_stream(kind: StreamKind) -> Option<Self> {
        match kind {
            StreamKind::Control => None,
            StreamKind::Produce | StreamKind::ProduceChannels => Some(Self::Produce),
            StreamKind::ProduceInTransaction => Some(Self::ProduceInTransaction),
            StreamKind::Consume
            | StreamKind::ConsumeChannels
            | StreamKind::ConsumeReplica
            | StreamKind::ConsumeUncommitted
            | StreamKind::ConsumeReplicaUncommitted => Some(Self::Consume),
            StreamKind::Queue => Some(Self::ConsumeQueue),
            StreamKind::Replicate
            | StreamKind::ReplicaRoute
            | StreamKind::Quorum
            | StreamKind::InterBroker => Some(Self::InterBroker),
        }
    }

    /// Returns the operation of a request on a control stream.
    #[must_use]
    pub fn for_request(request: &Request) -> Self {
        match request {
            Request::Metadata { .. } | Request::MetadataAfter { .. } => Self::Metadata,
            Request::CreateTopic { .. } => Self::CreateTopic,
            Request::DeleteTopic { .. } => Self::DeleteTopic,
            Request::AlterTopic { .. } => Self::AlterTopic,
            Request::DescribeTopic { .. } => Self::DescribeTopic,
            Request::DeleteRecords { .. } => Self::DeleteRecords,
            Request::ListOffset { .. } => Self::ListOffset,
            Request::DescribePartition { .. } => Self::DescribePartition,
            Request::InitProducerId => Self::InitProducerId,
            Request::Metrics | Request::Observe { .. } => Self::Observe,
            Request::Group(request) => Self::for_group_request(request),
            Request::Queue(request) => Self::for_queue_request(request),
            Request::Restore(_) | Request::Mirror(_) => Self::AlterCluster,
            Request::Logs(request) => match **request {
                LogRequest::Scrub { .. } => Self::AlterCluster,
                LogRequest::Describe(_) | LogRequest::Read { .. } | LogRequest::Find { .. } => {
                    Self::InterBroker
                }
            },
            Request::Cluster(requested) => Self::for_cluster_request(requested),
            Request::Transaction(request) => match **request {
                TransactionRequest::Begin { .. } | TransactionRequest::End { .. } => {
                    Self::WriteTransaction
                }
                TransactionRequest::Describe { .. } => Self::DescribeTransaction,
                TransactionRequest::List { .. } => Self::ListTransactions,
                TransactionRequest::Join { .. }
                | TransactionRequest::WriteMarkers(_)
                | TransactionRequest::LocalStart { .. }
                | TransactionRequest::LeaderEpoch { .. } => Self::InterBroker,
            },
            Request::Peer(_)
            | Request::Relay(_)
            | Request::DeadLetters(_)
            | Request::AppendLetters(_) => Self::InterBroker,
            Request::Access(requested) => Self::for_access_request(requested),
            Request::Login(_) | Request::Introduce { .. } => Self::Login,
        }
    }

    const fn for_group_request(request: &GroupRequest) -> Self {
        match request {
            GroupRequest::Heartbeat(_) => Self::GroupHeartbeat,
            GroupRequest::Commit(_) => Self::GroupCommit,
            GroupRequest::CommitInTransaction(_) => Self::GroupCommitInTransaction,
            GroupRequest::FetchOffsets { .. } => Self::GroupFetchOffsets,
            GroupRequest::List | GroupRequest::ListAfter { .. } => Self::ListGroups,
            GroupRequest::Describe { .. } => Self::DescribeGroup,
            GroupRequest::Delete { .. } => Self::DeleteGroup,
            GroupRequest::DeleteOffsets { .. } => Self::GroupDeleteOffsets,
        }
    }

    const fn for_queue_request(request: &QueueRequest) -> Self {
        match request {
            QueueRequest::Heartbeat { .. } => Self::QueueHeartbeat,
            QueueRequest::Describe { .. } => Self::DescribeQueue,
            QueueRequest::Configs { .. } => Self::DescribeQueueConfigs,
            QueueRequest::Alter { .. } => Self::AlterQueueConfigs,
            QueueRequest::Reset { .. } => Self::ResetQueue,
            QueueRequest::DeadLetters { .. } => Self::ListDeadLetters,
            QueueRequest::Redrive { .. } => Self::Redrive,
            QueueRequest::MaxDelay { .. } | QueueRequest::Delayed { .. } => Self::DescribeDelays,
        }
    }

    const fn for_access_request(request: &AccessAsk) -> Self {
        match request {
            AccessAsk::ListUsers | AccessAsk::FindRules(_) | AccessAsk::Explain { .. } => {
                Self::DescribeAccess
            }
            AccessAsk::CreateUser { .. }
            | AccessAsk::ChangePassword { .. }
            | AccessAsk::DeleteUser { .. }
            | AccessAsk::ExchangeRules { .. } => Self::AlterAccess,
        }
    }

    const fn for_cluster_request(request: &ClusterAsk) -> Self {
        match request {
            ClusterAsk::Describe | ClusterAsk::Voters | ClusterAsk::Compare => {
                Self::DescribeCluster
            }
            ClusterAsk::Cordon { .. }
            | ClusterAsk::Unregister { .. }
            | ClusterAsk::MoveReplica { .. }
            | ClusterAsk::Pin { .. }
            | ClusterAsk::Reassign { .. }
            | ClusterAsk::ElectPreferred { .. }
            | ClusterAsk::AddVoter { .. }
            | ClusterAsk::RemoveVoter { .. } => Self::AlterCluster,
        }
    }
}

/// Returns the permissions that a native request requires.
#[must_use]
pub const fn required_native_permissions(api: NativeApi) -> Requirement {
    let needs: &'static [Need] = match api {
        NativeApi::InterBroker => return Requirement::Broker,
        NativeApi::Login => return Requirement::Unrestricted,
        NativeApi::Produce => needs![always(&[WRITE_TOPIC], BY_TOPIC)],
        NativeApi::ProduceInTransaction => needs![
            always(&[WRITE_TRANSACTION], BY_TRANSACTION),
            always(&[WRITE_TOPIC], BY_TOPIC),
        ],
        NativeApi::Consume => needs![always(&[READ_TOPIC], BY_TOPIC)],
        // Topics that do not exist are omitted from the response too.
        NativeApi::Metadata => needs![
            when(Condition::NamesTopics, &[DESCRIBE_TOPIC], Omitted),
            when(Condition::FindsTopics, &[DESCRIBE_TOPIC], Omitted),
        ],
        NativeApi::CreateTopic => needs![always(&[CREATE_CLUSTER, CREATE_TOPIC], BY_TOPIC)],
        NativeApi::DeleteTopic => needs![always(&[DELETE_CLUSTER, DELETE_TOPIC], BY_TOPIC)],
        NativeApi::AlterTopic => needs![
            when(Condition::ChangesPartitions, &[ALTER_TOPIC], BY_TOPIC),
            when(Condition::ChangesSettings, &[ALTER_TOPIC_CONFIGS], BY_TOPIC),
        ],
        NativeApi::DescribeTopic => needs![
            always(&[DESCRIBE_TOPIC], BY_TOPIC),
            always(&[DESCRIBE_TOPIC_CONFIGS], BY_TOPIC),
        ],
        NativeApi::DeleteRecords => needs![always(&[DELETE_TOPIC], BY_TOPIC)],
        NativeApi::ListOffset | NativeApi::DescribePartition => {
            needs![always(&[DESCRIBE_TOPIC], BY_TOPIC)]
        }
        NativeApi::InitProducerId => {
            needs![always(&[IDEMPOTENT_WRITE, WRITE_ANY_TOPIC], BY_CLUSTER)]
        }
        NativeApi::GroupHeartbeat => needs![
            always(&[READ_GROUP], BY_GROUP),
            when(Condition::NamesTopics, &[DESCRIBE_TOPIC], BY_TOPIC),
            when(Condition::FindsTopics, &[DESCRIBE_TOPIC], Omitted),
        ],
        NativeApi::GroupCommit => needs![
            always(&[READ_GROUP], BY_GROUP),
            always(&[READ_TOPIC], EACH_TOPIC),
        ],
        NativeApi::GroupCommitInTransaction => needs![
            always(&[WRITE_TRANSACTION], BY_TRANSACTION),
            always(&[READ_GROUP], BY_GROUP),
            always(&[READ_TOPIC], EACH_TOPIC),
        ],
        NativeApi::GroupFetchOffsets => needs![
            always(&[DESCRIBE_GROUP], BY_GROUP),
            when(Condition::NamesTopics, &[DESCRIBE_TOPIC], EACH_TOPIC),
            when(Condition::FindsTopics, &[DESCRIBE_TOPIC], Omitted),
        ],
        NativeApi::ListGroups => needs![always(&[DESCRIBE_CLUSTER, DESCRIBE_GROUP], Omitted)],
        NativeApi::DescribeGroup => needs![always(&[DESCRIBE_GROUP], BY_GROUP)],
        NativeApi::DeleteGroup => needs![always(&[DELETE_GROUP], BY_GROUP)],
        NativeApi::GroupDeleteOffsets => needs![
            always(&[DELETE_GROUP], BY_GROUP),
            always(&[READ_TOPIC], EACH_TOPIC),
        ],
        NativeApi::ConsumeQueue => needs![
            always(&[READ_GROUP], BY_GROUP),
            when(Condition::NamesTopics, &[READ_TOPIC], EACH_TOPIC),
        ],
        NativeApi::QueueHeartbeat => needs![
            always(&[READ_GROUP], BY_GROUP),
            always(&[DESCRIBE_TOPIC], BY_TOPIC),
        ],
        NativeApi::DescribeQueue => needs![
            always(&[DESCRIBE_GROUP], BY_GROUP),
            when(Condition::FindsTopics, &[DESCRIBE_TOPIC], Omitted),
        ],
        NativeApi::DescribeQueueConfigs => needs![always(&[DESCRIBE_GROUP_CONFIGS], BY_GROUP)],
        NativeApi::AlterQueueConfigs => needs![always(&[ALTER_GROUP_CONFIGS], BY_GROUP)],
        NativeApi::ResetQueue => needs![
            always(&[READ_GROUP], BY_GROUP),
            always(&[READ_TOPIC], BY_TOPIC),
        ],
        NativeApi::ListDeadLetters => needs![
            always(&[DESCRIBE_GROUP], BY_GROUP),
            when(Condition::FindsTopics, &[READ_TOPIC], BY_TOPIC),
        ],
        // The dead-letter topic is only read.
        NativeApi::Redrive => needs![
            always(&[READ_GROUP], BY_GROUP),
            when(Condition::FindsTopics, &[READ_TOPIC], BY_TOPIC),
            when(Condition::FindsTopics, &[WRITE_TOPIC], BY_TOPIC),
        ],
        NativeApi::DescribeDelays => needs![always(&[DESCRIBE_TOPIC], BY_TOPIC)],
        NativeApi::WriteTransaction => needs![always(&[WRITE_TRANSACTION], BY_TRANSACTION)],
        NativeApi::DescribeTransaction => {
            needs![always(&[DESCRIBE_TRANSACTION], BY_TRANSACTION)]
        }
        NativeApi::ListTransactions => needs![always(&[DESCRIBE_TRANSACTION], Omitted)],
        // The problems of a single topic are visible to users who may describe it.
        NativeApi::Observe => needs![
            when(Condition::NamesTopics, &[DESCRIBE_TOPIC], BY_TOPIC),
            when(Condition::FindsTopics, &[DESCRIBE_CLUSTER], BY_CLUSTER),
        ],
        NativeApi::DescribeCluster | NativeApi::DescribeAccess => {
            needs![always(&[DESCRIBE_CLUSTER], BY_CLUSTER)]
        }
        NativeApi::AlterCluster | NativeApi::AlterAccess => {
            needs![always(&[ALTER_CLUSTER], BY_CLUSTER)]
        }
    };
    Requirement::Needs(needs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inter_broker_requests_are_denied_to_users() {
        let peers = NATIVE_APIS
            .iter()
            .filter(|api| required_native_permissions(**api) == Requirement::Broker);
        assert!(peers.eq([&NativeApi::InterBroker]));
        assert_eq!(
            NativeApi::for_request(&Request::Peer(Vec::new())),
            NativeApi::InterBroker
        );
        for kind in [
            StreamKind::Replicate,
            StreamKind::Quorum,
            StreamKind::InterBroker,
        ] {
            assert_eq!(NativeApi::of_stream(kind), Some(NativeApi::InterBroker));
        }
    }

    #[test]
    fn each_request_is_listed_once() {
        for (at, api) in NATIVE_APIS.iter().enumerate() {
            assert_eq!(*api as usize, at, "{api:?}");
        }
        assert_eq!(NATIVE_APIS.len(), NativeApi::InterBroker as usize + 1);
    }
}
