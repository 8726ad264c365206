//! A simulated operator that changes the cluster during faults, using the same requests as
//! `millctl`: reassignments, leader elections, voter changes, decommissioning and unregistration.
//! It deletes records as Kafka's tools do.

use std::time::Duration;

use millrace_model::{BrokerId, ErrorCode, LogId, PartitionId};
use millrace_runtime::{random, sleep};
use millrace_wire::{
    BrokerMode, BrokerStanding, ClusterAsk, ClusterDescription, ClusterTold, Request, Response,
    Topic,
};

use super::client::{Client, OFFSETS};
use super::context::ClientContext;
use super::faults::Fault;
use super::native::NativeLink;
use super::requests;

/// The longest pause between two requests, in milliseconds.
const PAUSE_MS: u64 = 900;

/// Replicas of a partition.
const REPLICAS: usize = 3;

const DELETE_RECORDS: i16 = 2;

/// The timeout for a cluster change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// A client that performs random administrative actions.
pub(super) struct Operator {
    pub(super) context: ClientContext,
    /// The broker being decommissioned. There is one at a time, so that the others have room for
    /// its replicas.
    pub(super) decommissioning: Option<BrokerId>,
}

impl Client {
    /// Sends a cluster request to a random broker.
    pub(super) async fn call_cluster(&self, request: ClusterAsk) -> Option<ClusterTold> {
        match self.call_native(&Request::Cluster(request)).await? {
            Response::Cluster(response) => Some(*response),
            other => panic!("expected a cluster description, got {other:?}"),
        }
    }

    /// Fetches the cluster description from a random broker.
    pub(super) async fn describe(&self) -> Option<ClusterDescription> {
        match self.call_cluster(ClusterAsk::Describe).await? {
            ClusterTold::Described(described) => {
                self.metadata_checker.check_controller(&described);
                Some(described)
            }
            other => panic!("expected a cluster description, got {other:?}"),
        }
    }

    /// Asks a broker to compare all copies of the metadata that it knows of.
    pub(super) async fn compare(&self) -> Option<()> {
        match self.call_cluster(ClusterAsk::Compare).await? {
            ClusterTold::Compared(copies) => self.metadata_checker.check_fingerprints(&copies),
            other => panic!("expected metadata copies, got {other:?}"),
        }
        Some(())
    }
}

impl Operator {
    /// Acts until the quiet phase.
    pub(super) async fn run(mut self) {
        while !self.context.is_quiet.get() {
            // Rejected requests are expected.
            let _ = self.run_random_action().await;
            sleep(Duration::from_millis(random() % PAUSE_MS)).await;
        }
    }

    /// Reassigns replicas and moves leaders until the quiet phase.
    pub(super) async fn move_replicas(self) {
        while !self.context.is_quiet.get() {
            let _ = match self.context.client.describe().await {
                Some(cluster) if random().is_multiple_of(2) => self.reassign(&cluster).await,
                _ => self.move_leadership().await,
            };
            sleep(Duration::from_millis(random() % PAUSE_MS)).await;
        }
    }

    async fn run_random_action(&mut self) -> Option<()> {
        let cluster = self.context.client.describe().await?;
        match random() % 16 {
            0..=2 => self.reassign(&cluster).await,
            3 => self.elect().await,
            4..=7 => self.move_leadership().await,
            8 => self.change_voters(&cluster, true).await,
            9..=10 => self.change_voters(&cluster, false).await,
            11..=12 => self.decommission(&cluster).await,
            13 => self.context.client.compare().await,
            _ => self.delete().await,
        }?;
        self.unregister(&cluster).await
    }

    async fn call(&self, request: ClusterAsk, fault: Fault) -> Option<()> {
        tracing::debug!(ask = ?request, "sent an operator request");
        self.context.client.call_cluster(request).await?;
        self.context.faults.borrow_mut().add(fault);
        Some(())
    }

    /// Picks the workload's topic or the offsets topic.
    async fn topic(&self) -> Option<Topic> {
        let name = match random() % 4 {
            0 => OFFSETS,
            _ => self.context.topic,
        };
        let metadata = self.context.client.native_metadata(name).await?;
        metadata.topics.into_iter().next()
    }

    async fn reassign(&self, cluster: &ClusterDescription) -> Option<()> {
        let log = log_of(&self.topic().await?, random());
        let mut brokers: Vec<_> = active_brokers(cluster).map(|it| it.info.id).collect();
        let mut target = Vec::new();
        while target.len() < REPLICAS && !brokers.is_empty() {
            let count = brokers.len() as u64;
            target.push(brokers.swap_remove(usize::try_from(random() % count).unwrap_or(0)));
        }
        // Occasionally cancel a reassignment instead.
        let is_full_set = target.len() == REPLICAS && !random().is_multiple_of(6);
        let replicas = is_full_set.then_some(target);
        let request = ClusterAsk::Reassign { log, replicas };
        self.call(request, Fault::Reassignment).await
    }

    async fn elect(&self) -> Option<()> {
        let topic = self.topic().await?;
        let logs = (0..topic.partitions()).map(|at| log_of(&topic, at.into()));
        let logs = logs.collect();
        let request = ClusterAsk::ElectPreferred { logs };
        self.call(request, Fault::MovedLeaders).await
    }

    async fn move_leadership(&self) -> Option<()> {
        let name = self.context.topic;
        let topic = self.context.client.native_metadata(name).await?;
        let log = log_of(topic.topics.first()?, random());
        let request = Request::DescribeTopic {
            name: name.to_owned(),
        };
        let Response::Topic(described) = self.context.client.call_native(&request).await? else {
            return None;
        };
        let partition = &described.partitions[log.partition.0 as usize];
        let mut replicas = partition.replicas.clone();
        let leader = replicas
            .iter()
            .position(|id| partition.leader.broker == Some(*id))?;
        replicas.swap(0, leader);
        move_leadership(&self.context, log, replicas).await
    }

    async fn change_voters(&self, cluster: &ClusterDescription, votes: bool) -> Option<()> {
        let members = cluster.quorum.iter();
        let candidates = members.filter(|member| member.votes != votes);
        let candidates: Vec<_> = candidates.map(|member| member.broker).collect();
        let broker = *choose(&candidates)?;
        self.context.quorum_requests.record_request(broker, votes);
        match votes {
            true => {
                let request = ClusterAsk::AddVoter { broker };
                self.call(request, Fault::AddedVoter).await
            }
            false => {
                let request = ClusterAsk::RemoveVoter { broker };
                self.call(request, Fault::RemovedVoter).await
            }
        }
    }

    /// Starts or cancels the decommissioning of a broker.
    async fn decommission(&mut self, cluster: &ClusterDescription) -> Option<()> {
        if let Some(broker) = self.decommissioning {
            // Its replacement may already be a voter, in which case both remain voters.
            if cluster
                .quorum
                .iter()
                .any(|it| it.broker == broker && it.votes)
            {
                self.context.quorum_requests.record_request(broker, true);
            }
            let request = ClusterAsk::Cordon {
                broker,
                cordoned: false,
            };
            self.context.client.call_cluster(request).await?;
            self.decommissioning = None;
            return Some(());
        }
        let brokers: Vec<_> = active_brokers(cluster).map(|it| it.info.id).collect();
        let broker = *choose(&brokers)?;
        // The request may take effect even without a response.
        self.decommissioning = Some(broker);
        let request = ClusterAsk::Cordon {
            broker,
            cordoned: true,
        };
        self.call(request, Fault::Decommission).await
    }

    /// Unregisters a stopped broker that has no replicas.
    async fn unregister(&self, cluster: &ClusterDescription) -> Option<()> {
        let mut brokers = cluster.brokers.iter();
        let is_removable = |it: &&BrokerStanding| it.mode == BrokerMode::Fenced && it.replicas == 0;
        let broker = brokers.find(is_removable)?.info.id;
        let request = ClusterAsk::Unregister { broker };
        self.call(request, Fault::Unregistered).await
    }

    /// Deletes some of the oldest records of a partition.
    async fn delete(&self) -> Option<()> {
        let context = &self.context;
        let metadata = context.client.metadata(context.topic).await?;
        let partition = choose(&metadata.topics.first()?.partitions)?.partition_index;
        let (mut link, _) = context.client.leader(context.topic, partition).await?;
        let (from, end) = (
            context.ledger.retained_from(partition),
            context.ledger.acknowledged_end(partition),
        );
        let max_deleted = end.saturating_sub(from) / 2;
        let before = from + random() % max_deleted.max(1);
        context.ledger.record_deletion(partition, before);
        let request = requests::delete_records(context.topic, partition, before.cast_signed());
        let deleted = link
            .call_within(DELETE_RECORDS, request, CHANGE_TIMEOUT)
            .await?;
        let code = deleted.topics.first()?.partitions.first()?.error_code;
        if ErrorCode::from_i16(code) == ErrorCode::None {
            context.faults.borrow_mut().add(Fault::Deletion);
        }
        Some(())
    }
}

/// Moves a partition's leadership to the second of these replicas and back to the first, the
/// current leader, so that operations from its previous leader epoch complete in the new one.
pub(super) async fn move_leadership(
    context: &ClientContext,
    log: LogId,
    mut replicas: Vec<BrokerId>,
) -> Option<()> {
    // Skip a partition that is being reassigned. Its outgoing replicas would stay, and a departing
    // broker would have no replacement.
    if replicas.len() > REPLICAS {
        return None;
    }
    let link = NativeLink::connect(*replicas.first()?).await?;
    for _ in 0..2 {
        let second = 1.min(replicas.len() - 1);
        replicas.swap(0, second);
        let replicas = Some(replicas.clone());
        let reassign = ClusterAsk::Reassign { log, replicas };
        for request in [reassign, ClusterAsk::ElectPreferred { logs: vec![log] }] {
            link.call(&Request::Cluster(request)).await?.ok()?;
        }
        context.faults.borrow_mut().add(Fault::MovedLeaders);
    }
    Some(())
}

fn active_brokers(cluster: &ClusterDescription) -> impl Iterator<Item = &BrokerStanding> {
    let brokers = cluster.brokers.iter();
    brokers.filter(|it| it.mode == BrokerMode::Active)
}

fn log_of(topic: &Topic, number: u64) -> LogId {
    let partition = number % u64::from(topic.partitions().max(1));
    LogId {
        topic: topic.id,
        partition: PartitionId(u32::try_from(partition).unwrap_or(0)),
    }
}

fn choose<T>(items: &[T]) -> Option<&T> {
    let count = items.len().max(1) as u64;
    items.get(usize::try_from(random() % count).unwrap_or(0))
}
