//! The broker lifecycle: registration, unfencing, fencing, shutdown and removal.

use std::collections::BTreeSet;
use std::sync::Arc;

use millrace_model::{BrokerEpoch, BrokerId, ClusterId, ErrorCode, ProducerId, TopicId};

use super::elect::ElectionPolicy;
use super::partition::without;
use super::{
    ANNOUNCED_SHUTDOWNS, Applied, Broker, BrokerState, Changed, Cluster, CommandResult,
    DURABLE_RESTARTS, MAX_ENDPOINTS, MAX_NAME_LEN, NO_LOGS, Partition, Registration, reject,
};
use crate::metadata::{MAX_BROKERS, PRODUCER_ID_BLOCK, Rejection};
use crate::quorum::Index;

impl Cluster {
    pub(super) fn create_cluster(
        &mut self,
        cluster: ClusterId,
        level: u16,
    ) -> Result<Applied, Rejection> {
        match self.id {
            Some(id) if id == cluster => Ok(Applied::done(Vec::new())),
            Some(id) => reject(
                ErrorCode::InconsistentClusterId,
                format!("the cluster already has the id {id}"),
            ),
            None => {
                self.id = Some(cluster);
                self.feature_level = level;
                Ok(Applied::done(vec![Changed::Cluster]))
            }
        }
    }

    /// Registers a broker. The same incarnation may register again and keeps its epoch. A new
    /// incarnation gets a new epoch once the previous one is fenced.
    pub(super) fn register(
        &mut self,
        index: Index,
        registration: &Registration,
    ) -> Result<Applied, Rejection> {
        self.check_registration(registration)?;
        let id = registration.id;
        let before = self.broker(id).cloned();
        let same_incarnation =
            before.filter(|registered| registered.incarnation == registration.incarnation);
        let epoch = same_incarnation
            .as_ref()
            .map_or(BrokerEpoch(index.0), |registered| registered.epoch);
        let mut changes = vec![Changed::Broker(id)];
        if same_incarnation.is_none() {
            changes.extend(self.begin_incarnation(registration));
        }
        let registered = self.broker(id);
        let broker = Broker {
            id,
            epoch,
            incarnation: registration.incarnation,
            rack: registration.rack.clone(),
            endpoints: registration.endpoints.clone(),
            shards: registration.shards.max(1),
            features: registration.features,
            state: same_incarnation.map_or(BrokerState::Fenced, |registered| registered.state),
            cordoned: registered.is_some_and(|registered| registered.cordoned),
        };
        Arc::make_mut(&mut self.brokers).insert(id, broker);
        let response = CommandResult::Registered(epoch);
        Ok(Applied { response, changes })
    }

    /// Resets the partition state of a broker's previous incarnation. The broker leaves all in-sync
    /// sets. After an unclean shutdown it stays eligible only for topics whose records are durable
    /// before they are acknowledged. If it has lost its logs, it also stops being the last known
    /// leader of partitions that have other replicas.
    fn begin_incarnation(&mut self, registration: &Registration) -> Vec<Changed> {
        let id = registration.id;
        let was_clean = |registered: &Broker| registration.clean_from == Some(registered.epoch);
        let is_clean = self.broker(id).is_some_and(was_clean);
        self.clear_replica_faults(|broker, _| broker == id);
        let mut changes = self.leave_in_sync_sets(id);
        if is_clean {
            return changes;
        }
        let has_durable_restarts = self.feature_level >= DURABLE_RESTARTS;
        let has_logs = registration.clean_from != Some(NO_LOGS);
        let caching = self.topics().filter(|topic| self.caches_writes(topic));
        let caching: BTreeSet<TopicId> = caching.map(|topic| topic.id).collect();
        changes.extend(
            self.complete_changes(ElectionPolicy::KeepLeader, |log, partition| {
                let keeps_eligibility =
                    has_durable_restarts && has_logs && !caching.contains(&log.topic);
                let is_removed = partition.eligible.contains(&id) && !keeps_eligibility;
                let has_others = partition.replicas.len() > 1;
                let was_last = partition.last_leader == Some(id) && has_others;
                let clears_last_leader = was_last && has_durable_restarts && !has_logs;
                (is_removed || clears_last_leader).then(|| Partition {
                    eligible: match is_removed {
                        true => without(&partition.eligible, &[id]),
                        false => partition.eligible.clone(),
                    },
                    last_leader: partition.last_leader.filter(|_| !clears_last_leader),
                    ..partition.clone()
                })
            }),
        );
        changes
    }

    fn check_registration(&self, registration: &Registration) -> Result<(), Rejection> {
        let Registration { id, cluster, .. } = registration;
        if self.id != Some(*cluster) {
            return reject(
                ErrorCode::InconsistentClusterId,
                format!("broker {id} belongs to a different cluster, {cluster}"),
            );
        }
        let features = registration.features;
        if !features.contains(self.feature_level) {
            return reject(
                ErrorCode::UnsupportedVersion,
                format!(
                    "the cluster is at feature level {}, but broker {id} supports {} to {}",
                    self.feature_level, features.least, features.most
                ),
            );
        }
        let names = registration.endpoints.iter();
        let names = names.flat_map(|endpoint| [&endpoint.listener, &endpoint.host]);
        let mut names = names.chain(&registration.rack);
        let has_invalid_name = names.any(|name| name.is_empty() || name.len() > MAX_NAME_LEN);
        if has_invalid_name
            || registration.endpoints.len() > MAX_ENDPOINTS
            || id.0 > i32::MAX as u32
        {
            return reject(
                ErrorCode::InvalidRequest,
                format!("broker {id} tried to register with an invalid ID, rack or endpoint list"),
            );
        }
        match self.broker(*id) {
            Some(registered)
                if registered.incarnation != registration.incarnation
                    && registered.state != BrokerState::Fenced =>
            {
                reject(
                    ErrorCode::DuplicateBrokerRegistration,
                    format!(
                        "another process is running as broker {id}; it is fenced when its heartbeats stop"
                    ),
                )
            }
            None if self.brokers.len() >= MAX_BROKERS => reject(
                ErrorCode::InvalidRequest,
                format!("the cluster has reached its limit of {MAX_BROKERS} brokers"),
            ),
            _ => Ok(()),
        }
    }

    pub(super) fn unfence(
        &mut self,
        broker: BrokerId,
        epoch: BrokerEpoch,
    ) -> Result<Applied, Rejection> {
        self.check_broker_epoch(broker, epoch)?;
        if self.is_in_state(broker, BrokerState::ShuttingDown) {
            return Ok(Applied::done(Vec::new()));
        }
        let mut changes = self.enter_state(broker, BrokerState::Active);
        if !changes.is_empty() {
            // Leaderless partitions may now have a candidate.
            changes.extend(
                self.complete_changes(ElectionPolicy::KeepLeader, |_, partition| {
                    partition.leader.is_none().then(|| partition.clone())
                }),
            );
        }
        Ok(Applied::done(changes))
    }

    pub(super) fn fence(
        &mut self,
        broker: BrokerId,
        epoch: BrokerEpoch,
    ) -> Result<Applied, Rejection> {
        self.check_broker_epoch(broker, epoch)?;
        let mut changes = self.enter_state(broker, BrokerState::Fenced);
        changes.extend(self.leave_in_sync_sets(broker));
        Ok(Applied::done(changes))
    }

    pub(super) fn begin_shutdown(
        &mut self,
        broker: BrokerId,
        epoch: BrokerEpoch,
    ) -> Result<Applied, Rejection> {
        self.check_broker_epoch(broker, epoch)?;
        if self.is_in_state(broker, BrokerState::Fenced) {
            return Ok(Applied::done(Vec::new()));
        }
        let mut changes = self.enter_state(broker, BrokerState::ShuttingDown);
        let is_new = !changes.is_empty();
        if is_new && self.feature_level >= ANNOUNCED_SHUTDOWNS && !self.may_stop(broker) {
            return Ok(Applied::done(changes));
        }
        let active: BTreeSet<BrokerId> = self
            .brokers()
            .filter(|registered| registered.state == BrokerState::Active)
            .map(|registered| registered.id)
            .collect();
        // Leave the in-sync sets in which another replica can lead. Elsewhere the broker stays
        // until it is fenced.
        changes.extend(
            self.complete_changes(ElectionPolicy::KeepLeader, |_, partition| {
                let others = without(&partition.in_sync, &[broker]);
                let is_in_sync = others.len() < partition.in_sync.len();
                let can_leave = others.iter().any(|other| active.contains(other));
                (is_in_sync && can_leave).then(|| Partition {
                    in_sync: others,
                    ..partition.clone()
                })
            }),
        );
        Ok(Applied::done(changes))
    }

    /// Returns whether a broker no longer leads any partition that another replica could lead.
    #[must_use]
    pub fn may_stop(&self, broker: BrokerId) -> bool {
        let needs_handover = |partition: &Partition| {
            let other = |member: &BrokerId| *member != broker && self.is_active(*member);
            partition.leader == Some(broker) && partition.in_sync.iter().any(other)
        };
        let mut topics = self.topics.values();
        !topics.any(|topic| {
            topic
                .partitions
                .iter()
                .any(|partition| needs_handover(partition))
        })
    }

    pub(super) fn cordon(
        &mut self,
        broker: BrokerId,
        cordoned: bool,
    ) -> Result<Applied, Rejection> {
        let Some(registered) = Arc::make_mut(&mut self.brokers).get_mut(&broker) else {
            return reject(
                ErrorCode::BrokerIdNotRegistered,
                format!("broker {broker} is not registered"),
            );
        };
        let changed = registered.cordoned != cordoned;
        registered.cordoned = cordoned;
        Ok(Applied::done(match changed {
            true => vec![Changed::Broker(broker)],
            false => Vec::new(),
        }))
    }

    pub(super) fn unregister(&mut self, broker: BrokerId) -> Result<Applied, Rejection> {
        let Some(registered) = self.broker(broker) else {
            return reject(
                ErrorCode::BrokerIdNotRegistered,
                format!("broker {broker} is not registered"),
            );
        };
        if registered.state != BrokerState::Fenced {
            return reject(
                ErrorCode::InvalidRequest,
                format!("broker {broker} is running: stop it first"),
            );
        }
        let replicas = self.replica_count(broker);
        if replicas > 0 {
            return reject(
                ErrorCode::InvalidRequest,
                format!(
                    "broker {broker} is a replica of {replicas} partitions: reassign them first"
                ),
            );
        }
        Arc::make_mut(&mut self.brokers).remove(&broker);
        Ok(Applied::done(vec![Changed::BrokerUnregistered(broker)]))
    }

    /// Returns the number of partitions that have a replica on this broker.
    #[must_use]
    pub fn replica_count(&self, broker: BrokerId) -> usize {
        let partitions = self.topics.values().flat_map(|topic| &topic.partitions);
        let hosted = partitions.filter(|partition| partition.replicas.contains(&broker));
        hosted.count()
    }

    pub(super) fn allocate_producer_ids(
        &mut self,
        broker: BrokerId,
        epoch: BrokerEpoch,
    ) -> Result<Applied, Rejection> {
        self.check_broker_epoch(broker, epoch)?;
        let count = PRODUCER_ID_BLOCK;
        let Some(next) = self.next_producer_id.checked_add(i64::from(count)) else {
            let message = "producer IDs are exhausted";
            return reject(ErrorCode::UnknownServerError, message);
        };
        let first = ProducerId(self.next_producer_id);
        self.next_producer_id = next;
        let response = CommandResult::ProducerIds { first, count };
        let changes = Vec::new();
        Ok(Applied { response, changes })
    }

    pub(super) fn set_feature_level(&mut self, level: u16) -> Result<Applied, Rejection> {
        self.check_feature_level(level)?;
        let changed = level > self.feature_level;
        self.feature_level = level;
        Ok(Applied::done(match changed {
            true => vec![Changed::Cluster],
            false => Vec::new(),
        }))
    }

    /// Checks that the cluster can move to this feature level.
    ///
    /// # Errors
    /// `FEATURE_UPDATE_FAILED` if a broker does not support the level or it is below the current
    /// one.
    pub fn check_feature_level(&self, level: u16) -> Result<(), Rejection> {
        let incompatible = self
            .brokers()
            .find(|broker| !broker.features.contains(level));
        if let Some(broker) = incompatible {
            return reject(
                ErrorCode::FeatureUpdateFailed,
                format!(
                    "broker {} supports feature levels {} to {}",
                    broker.id, broker.features.least, broker.features.most
                ),
            );
        }
        match level < self.feature_level {
            true => reject(
                ErrorCode::FeatureUpdateFailed,
                format!(
                    "the feature level is {} and cannot be lowered",
                    self.feature_level
                ),
            ),
            false => Ok(()),
        }
    }

    fn is_in_state(&self, broker: BrokerId, state: BrokerState) -> bool {
        self.broker(broker)
            .is_some_and(|registered| registered.state == state)
    }

    fn enter_state(&mut self, broker: BrokerId, state: BrokerState) -> Vec<Changed> {
        let registered = Arc::make_mut(&mut self.brokers).get_mut(&broker);
        let registered = registered.expect("the broker epoch was checked");
        if registered.state == state {
            return Vec::new();
        }
        registered.state = state;
        vec![Changed::Broker(broker)]
    }

    /// Removes an inactive broker from all in-sync sets and leaderships.
    fn leave_in_sync_sets(&mut self, broker: BrokerId) -> Vec<Changed> {
        self.complete_changes(ElectionPolicy::KeepLeader, |_, partition| {
            let is_in_sync = partition.in_sync.contains(&broker);
            is_in_sync.then(|| Partition {
                in_sync: without(&partition.in_sync, &[broker]),
                ..partition.clone()
            })
        })
    }
}
