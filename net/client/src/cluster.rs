//! Admin requests for the cluster.

use millrace_model::{BrokerId, LogId, TopicId};
use millrace_wire::{
    ClusterAsk, ClusterDescription, ClusterTold, MetadataCopy, QuorumStanding, Request, Response,
};

use crate::{Client, ClientError, control};

impl Client {
    /// Describes the cluster's brokers, metadata quorum and partition health.
    ///
    /// # Errors
    /// See [`ClientError`]. These errors also apply to the methods below.
    pub async fn describe_cluster(&self) -> Result<ClusterDescription, ClientError> {
        match self.call_cluster(ClusterAsk::Describe).await? {
            ClusterTold::Described(described) => Ok(described),
            other => Err(control::unexpected(Response::Cluster(Box::new(other)))),
        }
    }

    /// Returns the state of the metadata quorum as reported by its leader.
    ///
    /// # Errors
    /// `NOT_CONTROLLER` while the quorum has no leader.
    pub async fn describe_voters(&self) -> Result<QuorumStanding, ClientError> {
        match self.call_cluster(ClusterAsk::Voters).await? {
            ClusterTold::Voters(status) => Ok(status),
            other => Err(control::unexpected(Response::Cluster(Box::new(other)))),
        }
    }

    /// Returns the state of each known broker's copy of the metadata, starting with the responding
    /// broker.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the broker's version does not support the comparison.
    pub async fn compare_metadata(&self) -> Result<Vec<MetadataCopy>, ClientError> {
        match self.call_cluster(ClusterAsk::Compare).await? {
            ClusterTold::Compared(copies) => Ok(copies),
            other => Err(control::unexpected(Response::Cluster(Box::new(other)))),
        }
    }

    /// Promotes a learner to a voter of the metadata quorum.
    ///
    /// # Errors
    /// `BROKER_ID_NOT_REGISTERED`; `INVALID_REQUEST` if the broker is already a voter, is not
    /// serving or is being removed; `POLICY_VIOLATION` if it lags or another change is in progress.
    pub async fn add_voter(&self, broker: BrokerId) -> Result<(), ClientError> {
        let request = ClusterAsk::AddVoter { broker };
        self.call_cluster(request).await.map(drop)
    }

    /// Demotes a voter of the metadata quorum to a learner.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the broker is not a voter or is the last voter; `POLICY_VIOLATION` if
    /// too few other voters are alive or another change is in progress.
    pub async fn remove_voter(&self, broker: BrokerId) -> Result<(), ClientError> {
        let request = ClusterAsk::RemoveVoter { broker };
        self.call_cluster(request).await.map(drop)
    }

    /// Cordons or uncordons a broker. A cordoned broker is drained and receives no new replicas.
    ///
    /// # Errors
    /// `BROKER_ID_NOT_REGISTERED`.
    pub async fn cordon_broker(&self, broker: BrokerId, cordoned: bool) -> Result<(), ClientError> {
        let request = ClusterAsk::Cordon { broker, cordoned };
        self.call_cluster(request).await.map(drop)
    }

    /// Unregisters a stopped broker that holds no replicas.
    ///
    /// # Errors
    /// `BROKER_ID_NOT_REGISTERED`; `INVALID_REQUEST` if the broker is running or is not empty.
    pub async fn unregister_broker(&self, broker: BrokerId) -> Result<(), ClientError> {
        let request = ClusterAsk::Unregister { broker };
        self.call_cluster(request).await.map(drop)
    }

    /// Starts reassigning a partition to these replicas, preferred leader first. `None` cancels a
    /// reassignment in progress.
    ///
    /// ```no_run
    /// use millrace_client::{BrokerId, Client, ClientError, LogId, PartitionId, TopicDescription};
    ///
    /// /// Moves the partitions that other brokers lead to `to`.
    /// async fn gather(client: &Client, topic: &str, to: BrokerId) -> Result<(), ClientError> {
    ///     let id = client.topic(topic).await?.id;
    ///     let described: TopicDescription = client.describe_topic(topic).await?;
    ///     for (partition, state) in (0..).zip(&described.partitions) {
    ///         if state.leader.broker != Some(to) {
    ///             let log = LogId { topic: id, partition: PartitionId(partition) };
    ///             client.reassign(log, Some(vec![to])).await?;
    ///         }
    ///     }
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION`, `INVALID_REPLICA_ASSIGNMENT`, `NO_REASSIGNMENT_IN_PROGRESS`.
    pub async fn reassign(
        &self,
        log: LogId,
        replicas: Option<Vec<BrokerId>>,
    ) -> Result<(), ClientError> {
        let request = ClusterAsk::Reassign { log, replicas };
        self.call_cluster(request).await.map(drop)
    }

    /// Starts moving a broker's replica to another of its data directories, given by its absolute
    /// path. This cancels any other move of the replica.
    ///
    /// # Errors
    /// `LOG_DIR_NOT_FOUND`; `KAFKA_STORAGE_ERROR` if either directory is offline;
    /// `INVALID_REPLICA_ASSIGNMENT` if the target is cordoned; `REPLICA_NOT_AVAILABLE` if the broker
    /// has no replica, in which case it uses the directory if it gets one.
    pub async fn move_replica(
        &self,
        broker: BrokerId,
        log: LogId,
        directory: &str,
    ) -> Result<(), ClientError> {
        let directory = directory.to_owned();
        let request = Request::Cluster(ClusterAsk::MoveReplica { log, directory });
        self.request_at(broker, &request).await.map(drop)
    }

    /// Pins a topic, so that the balancer leaves it in place, or unpins it.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_ID`, or `INVALID_REQUEST` if the cluster does not support pins.
    pub async fn pin_topic(&self, topic: TopicId, pinned: bool) -> Result<(), ClientError> {
        self.call_cluster(ClusterAsk::Pin { topic, pinned })
            .await
            .map(drop)
    }

    /// Elects the preferred leaders of these partitions.
    ///
    /// # Errors
    /// `PREFERRED_LEADER_NOT_AVAILABLE`, `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn elect_preferred(&self, logs: Vec<LogId>) -> Result<(), ClientError> {
        let request = ClusterAsk::ElectPreferred { logs };
        self.call_cluster(request).await.map(drop)
    }

    async fn call_cluster(&self, request: ClusterAsk) -> Result<ClusterTold, ClientError> {
        match self.request(&Request::Cluster(request)).await? {
            Response::Cluster(response) => Ok(*response),
            other => Err(control::unexpected(other)),
        }
    }
}
