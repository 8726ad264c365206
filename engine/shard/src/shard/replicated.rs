//! Applies the metadata image to a shard's replicas: opens them, passes them their assignments, and
//! connects them to leaders on other brokers.

use std::rc::{Rc, Weak};
use std::sync::Arc;

use millrace_config::config::Period;
use millrace_model::{BrokerId, ClusterId, ErrorCode, LogId, ShardCount, ShardId, TopicId};
use millrace_net::task_watch::{Work, named};
use millrace_net::transport::{RecvStream, SendStream};
use millrace_replication::cluster::ClusterTopic;
use millrace_replication::partition::ReplicaSettings;

use super::Shard;
use super::opening::remove;
use super::recovery_limiter::queue_opening;
use super::replica_streams::{PeerStream, StreamEnds};
use crate::partition::replicas::{Link, ReplicaContext, ReplicaContextParts, image};
use crate::partition::{Partition, partition_name};
use crate::peers::Peers;
use crate::tasks;

impl Shard {
    /// Returns the context shared by this shard's replicas.
    pub fn replicas(self: &Rc<Self>) -> &Rc<ReplicaContext> {
        self.replicas.get_or_init(|| {
            let context = ReplicaContext::new(replica_context_parts(self));
            let services = &self.storage_services;
            context
                .remote_tier
                .get_or_init(|| services.tiering.remote_tier(self));
            context.delay_validator.get_or_init(|| services.delays);
            context.topic_rules.get_or_init(|| services.topic_rules);
            context
                .other_replicas
                .get_or_init(|| services.recovery.other_replicas(self));
            if let Some(peers) = self.peers.clone() {
                let shard = Rc::downgrade(self);
                context.set_link(PeerLink { peers, shard });
            }
            context
        })
    }
}

/// The steps that apply the metadata to the shard's replicas.
#[derive(Clone, Copy)]
pub struct Assignments<'a> {
    pub(super) shard: &'a Rc<Shard>,
}

impl Assignments<'_> {
    /// Passes a partition its state from the image. Does nothing until the broker is registered.
    pub(super) fn assign(self, partition: &Partition) {
        let cluster = self.shard.metadata.cluster();
        let (Some(broker_epoch), Some(state)) = (
            self.shard.membership.broker_epoch(),
            cluster.partition_of(partition.id()),
        ) else {
            return;
        };
        let broker_statuses = image::broker_statuses(&cluster, partition.id(), state);
        partition
            .shared_isr()
            .set_companions(cluster.companions(partition.id().topic));
        let services = &self.shard.storage_services;
        if !services
            .recovery
            .prepare_assignment(self.shard, partition, state)
            || services.tiering.must_recover(self.shard, partition.id())
        {
            // The role begins with the change that skips the epochs or clears the mark.
            let mut state = state.clone();
            state.leader = None;
            return partition.apply_assignment(&state, broker_statuses, broker_epoch);
        }
        partition.apply_assignment(state, broker_statuses, broker_epoch);
    }

    /// Raises `joined` once the broker is active in its cluster.
    pub(super) fn record_joined(self) {
        let is_active = self.shard.metadata.cluster().is_active(self.shard.broker());
        if is_active {
            self.shard.membership.record_active();
        }
    }

    /// Passes changed broker states to the open partitions, because they affect which replicas may
    /// be in sync.
    pub(super) fn broker_statuses_changed(self) {
        let cluster = self.shard.metadata.cluster();
        for partition in self.shard.partitions.all_open() {
            if let Some(state) = cluster.partition_of(partition.id()) {
                partition.set_broker_statuses(&image::broker_statuses(
                    &cluster,
                    partition.id(),
                    state,
                ));
            }
        }
    }

    /// Handles a partition that is new to this broker, or whose leader, replicas or in-sync set
    /// changed.
    pub fn partition_changed(self, log: LogId) {
        if !self.shard.owns(log) {
            return;
        }
        for log in self.shard.metadata.companions(log.topic).logs(log) {
            self.assignment_changed(log);
        }
    }

    fn assignment_changed(self, log: LogId) {
        if let Some(partition) = self.shard.partitions.open(log) {
            self.assign(&partition);
            self.shard.deleted_logs().keep_open_log(partition);
        }
        self.shard.directories().record_unassigned(log);
        match self.shard.metadata.has_replica(log) {
            true => self.open_if_replicated(log),
            // Most changes concern partitions that this broker never had.
            false if self.shard.partitions.is_in_use(log) => self.remove_unassigned(log),
            false => {}
        }
    }

    /// Removes a replica that is no longer assigned to this broker, including its files.
    fn remove_unassigned(self, log: LogId) {
        let ended = self
            .shard
            .partitions
            .remove([log], ErrorCode::NotLeaderOrFollower);
        for partition in ended {
            let removing = remove(Rc::clone(self.shard), partition);
            tasks::background(named(Work::RemoveLog.on(log), removing));
        }
    }

    /// Opens this shard's replicated partitions, of one topic or of all: followers must fetch, and
    /// leaders must be ready for them. Unreplicated partitions are opened on first use.
    pub(super) fn open_replicas(self, topic: Option<TopicId>) {
        if !self.shard.membership.is_registered() {
            return;
        }
        let logs: Vec<LogId> = {
            let cluster = self.shard.metadata.cluster();
            let selected: Vec<&ClusterTopic> = match topic {
                Some(id) => cluster.topic(id).into_iter().collect(),
                None => cluster.topics().collect(),
            };
            selected
                .into_iter()
                .flat_map(|it| self.shard.own_logs(it))
                .collect()
        };
        for log in logs
            .into_iter()
            .filter(|log| self.shard.metadata.has_replica(*log))
        {
            self.open_if_replicated(log);
        }
    }

    /// Opens a partition if it is replicated or needs leader recovery. A failed opening is retried
    /// after a delay.
    pub(super) fn open_if_replicated(self, log: LogId) {
        self.shard
            .storage_services
            .tiering
            .recover_leader(self.shard, log);
        let is_replicated = {
            let cluster = self.shard.metadata.cluster();
            let partition = cluster.partition_of(log);
            partition.is_some_and(|partition| partition.replicas.len() > 1)
        };
        let has_replica = self.shard.metadata.has_replica(log);
        let is_ready =
            self.shard.membership.is_registered() && self.shard.partitions.open(log).is_none();
        if is_replicated && has_replica && is_ready {
            queue_opening(self.shard, log);
        }
    }
}

fn replica_context_parts(shard: &Rc<Shard>) -> ReplicaContextParts {
    let weak = Rc::downgrade(shard);
    let controller = shard.controller.clone();
    let millis = |period: Period| i64::try_from(period.0.as_millis()).unwrap_or(i64::MAX);
    ReplicaContextParts {
        broker: shard.broker(),
        shard: shard.id(),
        cluster: shard
            .peers
            .as_ref()
            .map_or_else(ClusterId::default, Peers::cluster),
        settings: ReplicaSettings {
            max_lag_ms: millis(shard.config().replica_lag_time_max),
            disconnect_timeout_ms: millis(shard.config().replica_disconnect_timeout),
            ..ReplicaSettings::default()
        },
        throttle: Arc::clone(&shard.throttle),
        metrics: shard.metrics.clone(),
        budget: shard.budgets.new_follower_budget(),
        schedule_maintenance: Box::new({
            let shard = weak.clone();
            move |log, deadline| {
                if let Some(shard) = shard.upgrade() {
                    shard.maintenance.record_deadline(log, deadline);
                }
            }
        }),
        withdraw: Box::new({
            let shard = weak.clone();
            move |log| {
                if let Some(shard) = shard.upgrade() {
                    shard.storage_services.directories.withdraw(&shard, log);
                }
            }
        }),
        name_of: Box::new({
            let shard = weak.clone();
            move |log| match shard.upgrade() {
                Some(shard) => partition_name(&shard.metadata.name(log.topic), log),
                None => log.to_string().into(),
            }
        }),
        feature_level: Box::new(move || {
            weak.upgrade().map_or(0, |it| it.supported_feature_level())
        }),
        propose: Box::new(move |command| {
            let controller = controller.clone();
            Box::pin(async move { controller.propose(command).await })
        }),
    }
}

/// Connects a shard's replicas to the leaders on other brokers.
struct PeerLink {
    peers: Peers,
    shard: Weak<Shard>,
}

impl PeerLink {
    fn ends(&self, broker: BrokerId, leader: ShardId) -> Option<StreamEnds> {
        let shard = self.shard.upgrade()?;
        let cluster = shard.metadata.cluster();
        Some(StreamEnds {
            follower: shard.id(),
            follower_shards: shard.shards(),
            leader,
            leader_shards: ShardCount::new(cluster.broker(broker)?.shards)?,
        })
    }
}

impl Link for PeerLink {
    type Incoming = PeerStream<RecvStream>;
    type Outgoing = PeerStream<SendStream>;

    fn shard_of(&self, broker: BrokerId, log: LogId) -> Option<ShardId> {
        let shard = self.shard.upgrade()?;
        let cluster = shard.metadata.cluster();
        let shards = ShardCount::new(cluster.broker(broker)?.shards)?;
        Some(log.shard(shards))
    }

    async fn open(
        &self,
        broker: BrokerId,
        shard: ShardId,
    ) -> Result<(Self::Outgoing, Self::Incoming), String> {
        let ends = self.ends(broker, shard).ok_or("the broker is unknown")?;
        self.peers.replica_stream(broker, ends).await
    }
}
