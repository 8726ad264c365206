//! Opens partitions on first use, and removes them when their topic is deleted.

mod misplaced;

use std::rc::Rc;
use std::time::Duration;

use millrace_controller::Published;
use millrace_model::{Companions, ErrorCode, LogId, PartitionId, ShardId, TopicId, TopicSettings};
use millrace_net::task_watch::{Work, named};
use millrace_replication::Rejection;
use millrace_replication::cluster::{Changed, ClusterTopic, DiskFault, NamedKind};
use millrace_runtime::sleep;
use millrace_storage::{OpenError, RecoveryReport, ReplicaCount};

use super::access::{self, affects_access};
use super::partitions::{Lookup, RETRY_AFTER};
use super::quotas::{self, affects_quotas};
use super::storage_services::StoreHead;
use super::{Shard, dynamic, high_watermarks, in_sync_changes, journal, partition_count};
use crate::budget::Permit;
use crate::clock;
use crate::partition::replicas::FindPartition;
use crate::partition::{Comparison, Directory, Partition, RepairAction, partition_name};
use crate::tasks;

/// How often a removal checks whether the last reference to a log is gone. Users are notified
/// first, so this takes only a few rounds.
const REMOVAL_INTERVAL: Duration = Duration::from_millis(2);

impl Shard {
    /// Returns a partition that this broker leads, opening it if necessary.
    ///
    /// # Errors
    /// The partition does not exist, another broker leads it, or its log cannot be opened.
    pub async fn partition(self: &Rc<Self>, id: LogId) -> Result<Rc<Partition>, Rejection> {
        self.metadata.leading_epoch(id)?;
        self.replica(id).await
    }

    /// Returns this broker's replica for consumers, which may read from any in-sync replica.
    ///
    /// # Errors
    /// This broker has no replica, it is out of sync, or its log cannot be opened.
    pub async fn in_sync_replica(self: &Rc<Self>, id: LogId) -> Result<Rc<Partition>, Rejection> {
        self.metadata.check_in_sync(id)?;
        self.replica(id).await
    }

    /// Returns this broker's replica of a partition, opening it if necessary.
    ///
    /// # Errors
    /// The partition does not exist, or its log cannot be opened.
    pub async fn replica(self: &Rc<Self>, id: LogId) -> Result<Rc<Partition>, Rejection> {
        assert!(self.owns(id), "only the owner opens a log");
        if let Some(partition) = self.partitions.open(id) {
            return Ok(partition);
        }
        loop {
            let settings = self.metadata.settings(id)?;
            let directory = self.directories().of(id);
            directory.map_or(Ok(()), |it| it.check_online())?;
            let hung = || {
                self.directories()
                    .of(id)
                    .filter(|it| it.state().fault() == Some(DiskFault::Hung))
            };
            match self.partitions.find(id) {
                Lookup::Open(partition) => return Ok(partition),
                Lookup::Failed(rejection) => return Err(rejection),
                Lookup::Opening => match hung() {
                    // The opening continues without the caller.
                    Some(directory) => return Err(directory.rejection("does not respond")),
                    None => {
                        self.partitions
                            .opened_or_removed(id, || hung().is_some())
                            .await
                    }
                },
                Lookup::ToOpen => start_opening(self, id, settings),
            }
        }
    }

    /// Returns the partition if it is open.
    pub fn open_partition(&self, id: LogId) -> Option<Rc<Partition>> {
        self.partitions.open(id)
    }

    /// Returns all open partitions.
    pub fn open_partitions(&self) -> Vec<Rc<Partition>> {
        self.partitions.all_open()
    }

    /// Applies a metadata change on this shard.
    pub fn apply(self: &Rc<Self>, published: &Published) {
        let is_new_epoch = self.membership.set_broker_epoch(published.broker_epoch);
        self.presence().apply_changes(
            &self.metadata.cluster(),
            &published.cluster,
            &published.changes,
        );
        in_sync_changes::report(
            self,
            &self.metadata.cluster(),
            &published.cluster,
            &published.changes,
        );
        let before = self.metadata.cluster().clone();
        self.metadata
            .replace_image(&published.cluster, &published.changes);
        if let Some(peers) = &self.peers {
            peers.apply_image(&published.cluster);
        }
        if self.id() == ShardId(0) {
            self.throttle.set_rates(dynamic::replication_rates(
                &published.cluster,
                self.broker(),
            ));
        }
        if is_new_epoch {
            self.storage_services.recovery.broker_registered(self);
        }
        self.cordons().apply();
        self.assignments().record_joined();
        let (mut brokers_changed, mut deleted) = (false, Vec::new());
        for change in &published.changes {
            match change {
                Changed::TopicDeleted { id, partitions, .. } => {
                    self.storage_services.tiering.topic_deleted(self, *id);
                    deleted.extend(self.owned_logs_of(*id, *partitions, before.companions(*id)));
                }
                Changed::TopicConfigs(id) => {
                    self.apply_settings(Some(*id));
                    self.storage_services.tiering.topic_configured(self, *id);
                }
                Changed::BrokerConfigs(None) => self.apply_settings(None),
                // Per-broker entries record disk faults.
                Changed::BrokerConfigs(Some(_)) => brokers_changed = true,
                Changed::NamedConfigs(owner) if owner.holds_pins() || owner.holds_mirrors() => {}
                Changed::NamedConfigs(owner) => match owner.kind {
                    NamedKind::Broker => {
                        self.apply_settings(None);
                        dynamic::limit_connections(self);
                        dynamic::apply_producer_expiration(self);
                    }
                    NamedKind::Group | NamedKind::ClientMetrics => {}
                },
                Changed::TopicCreated(id) => {
                    self.journals().topic_created(*id);
                    self.assignments().open_replicas(Some(*id));
                }
                Changed::Partition { log, .. } => {
                    self.assignments().partition_changed(*log);
                    high_watermarks::store_if_below_min_in_sync(self, *log);
                    self.storage_services.recovery.partition_changed(self, *log);
                }
                Changed::Broker(_) | Changed::BrokerUnregistered(_) => brokers_changed = true,
                Changed::Cluster
                | Changed::Acls
                | Changed::User(_)
                | Changed::Tokens
                | Changed::Quotas(_) => {}
            }
        }
        if !deleted.is_empty() {
            self.companions().announce(deleted.iter().copied());
            self.deleted_logs().remove_unless_restored(deleted);
        }
        if published.changes.iter().any(affects_access) {
            access::apply_changes(self);
        }
        if published.changes.iter().any(affects_quotas) {
            quotas::reload(self);
        }
        for service in self.services.iter() {
            service.cluster_changed(self, &published.changes);
        }
        if is_new_epoch {
            for partition in self.partitions.all_open() {
                self.assignments().assign(&partition);
            }
            self.assignments().open_replicas(None);
            self.companions().announce_all();
        } else if brokers_changed {
            self.assignments().broker_statuses_changed();
        }
        self.companions().announce_changed(&published.changes);
    }

    /// Returns this shard's partitions of a topic, and their companion logs.
    pub fn own_logs(&self, topic: &ClusterTopic) -> impl Iterator<Item = LogId> {
        self.owned_logs_of(topic.id, partition_count(topic), topic.companions)
    }

    fn owned_logs_of(
        &self,
        topic: TopicId,
        partitions: u32,
        companions: Companions,
    ) -> impl Iterator<Item = LogId> {
        let logs = (0..partitions).map(PartitionId);
        let logs = logs.map(move |partition| LogId { topic, partition });
        logs.filter(|log| self.owns(*log))
            .flat_map(move |log| companions.logs(log))
    }

    /// Applies the current settings to the open partitions of one topic, or of all topics.
    pub(super) fn apply_settings(&self, topic: Option<TopicId>) {
        let open = match topic {
            None => self.partitions.all_open(),
            Some(id) => {
                let cluster = self.metadata.cluster();
                let logs = cluster
                    .topic(id)
                    .into_iter()
                    .flat_map(|it| self.own_logs(it));
                logs.filter_map(|log| self.partitions.open(log)).collect()
            }
        };
        for partition in open {
            if let Ok(settings) = self.metadata.settings(partition.id()) {
                configure_partition(self, &partition, settings);
            }
        }
    }
}

/// Opens a log in a separate task, because the caller may be cancelled while others wait.
///
/// Not inlined: every crate that awaits [`Shard::replica`] would compile log recovery again.
#[inline(never)]
fn start_opening(shard: &Rc<Shard>, id: LogId, settings: Rc<TopicSettings>) {
    let opening = open(Rc::clone(shard), id, settings);
    tasks::catch_up_detached(named(Work::OpenLog.on(id), opening));
}

/// Returns whether no other broker is known to have this replica's data.
fn has_only_copy(shard: &Shard, log: LogId) -> bool {
    shard.metadata.partition(log).is_ok_and(|state| {
        let is_only_replica = state.replicas.len() == 1;
        let in_sync = state.in_sync.iter().copied().collect();
        RepairAction::for_replica(shard.broker(), &in_sync, is_only_replica) == RepairAction::Skip
    })
}

fn configure_partition(shard: &Shard, partition: &Partition, settings: Rc<TopicSettings>) {
    partition.apply_settings(log_settings(settings, partition.id()));
    partition.delays().require_keys(|| {
        let visible = shard.metadata.settings(partition.id().parent());
        visible.is_ok_and(|settings| settings.cleanup_policy.compacts())
    });
}

impl FindPartition for Rc<Shard> {
    fn open(&self, log: LogId) -> Option<Rc<Partition>> {
        self.open_partition(log)
    }

    async fn find(&self, log: LogId) -> Result<Rc<Partition>, Rejection> {
        match self.owns(log) {
            true => self.partition(log).await,
            false => {
                let message = format!("{log} belongs to another shard");
                Err(Rejection::new(ErrorCode::NotLeaderOrFollower, message))
            }
        }
    }
}

/// Returns the settings for a partition's log, with segment jitter applied.
fn log_settings(settings: Rc<TopicSettings>, id: LogId) -> Rc<TopicSettings> {
    dynamic::with_jitter(&settings, id).map_or(settings, Rc::new)
}

async fn open(shard: Rc<Shard>, id: LogId, settings: Rc<TopicSettings>) {
    shard.directories().placement_settled(id).await;
    let directory = match shard.directories().place(id).await {
        Ok(directory) => directory,
        Err(rejection) => return finish_opening(shard, id, Err(rejection)).await,
    };
    let head = shard
        .storage_services
        .tiering
        .head_for_opening(&shard, id)
        .await;
    let permit = shard.recovery_limiter.acquire(directory.index()).await;
    // Boxed after the wait, so that a queued opening takes little memory.
    let result = Box::pin(recover(&shard, directory, id, settings, head, permit)).await;
    finish_opening(shard, id, result).await;
}

async fn recover(
    shard: &Rc<Shard>,
    directory: Rc<Directory>,
    id: LogId,
    settings: Rc<TopicSettings>,
    head: Option<StoreHead>,
    permit: Permit,
) -> Result<Rc<Partition>, Rejection> {
    let services = &shard.storage_services;
    shard.companions().prepare_layout(id).await?;
    // Without its disk, the log would be created empty below the mount point.
    shard.directories().check_mounted(&directory).await?;
    let epoch = shard.metadata.partition(id).map(|state| state.leader_epoch);
    let epoch = epoch.unwrap_or_default();
    let is_only_replica = || {
        shard
            .metadata
            .partition(id)
            .is_ok_and(|it| it.replicas.len() == 1)
    };
    let copies = if is_only_replica() {
        ReplicaCount::Single
    } else {
        ReplicaCount::Unknown
    };
    high_watermarks::load(shard, &directory).await;
    journal::check_drained(shard, &directory, id).await?;
    // The journal may have the only copy of a single replica's records.
    if copies != ReplicaCount::Single {
        shard
            .deleted_logs()
            .forget_if_removed(&directory, id)
            .await?;
    }
    let settings = log_settings(settings, id);
    let open_log = async || {
        let (storage, settings) = (directory.storage(), Rc::clone(&settings));
        let copies = match copies {
            ReplicaCount::Single => copies,
            _ => Box::pin(misplaced::replica_count(shard, &directory, id)).await?,
        };
        let opened = storage.open_replica(id, settings, epoch, clock::timestamp(), copies);
        let (log, report) = opened.await?;
        if is_only_replica() {
            Box::pin(misplaced::check_elsewhere(&directory, &log)).await?;
        }
        Ok((log, report))
    };
    let result = loop {
        match open_log().await {
            Err(OpenError::Misplaced(files)) if copies != ReplicaCount::Single => {
                match Box::pin(misplaced::set_aside(shard, &directory, id, &files)).await {
                    Ok(true) => {}
                    Ok(false) => break Err(OpenError::Misplaced(files)),
                    Err(error) => break Err(error),
                }
            }
            Err(error) if error.is_unreadable_start() && copies != ReplicaCount::Single => {
                if !matches!(
                    Box::pin(misplaced::set_aside_start(shard, &directory, id)).await,
                    Ok(true)
                ) {
                    break Err(error);
                }
            }
            result => break result,
        }
    };
    services
        .directories
        .record_opening(shard, id, result.as_ref().err());
    match result {
        Ok((log, report)) => {
            let name = partition_name(&shard.metadata.name(id.topic), id);
            log.set_name(&name);
            log_recovery_report(&name, &report);
            if log.has_damage() && is_only_replica() {
                services
                    .recovery
                    .repair_only_replica(shard, &name, &log)
                    .await?;
            }
            shard.directories().check_mounted(&directory).await?;
            shard
                .deleted_logs()
                .keep_after_removal(&directory, id)
                .await?;
            if is_only_replica() && !log.settings().tiers() {
                Box::pin(high_watermarks::check_end(&directory, &name, &log)).await?;
            }
            let partition = Partition::new(id, log, directory, shard.replicas());
            if !has_only_copy(shard, id) {
                partition.set_cleanup_limits();
            }
            // A slow store must not delay the opening of other logs.
            drop(permit);
            services
                .tiering
                .continue_from_store(shard, &partition, head)
                .await?;
            // Skipped offsets would hide the records that leader recovery finds in the store.
            if is_only_replica()
                && partition.tier().comparison() == Comparison::Matches
                && !services.tiering.must_recover(shard, id)
            {
                Box::pin(high_watermarks::check_end(
                    &partition.directory(),
                    &name,
                    partition.log(),
                ))
                .await?;
            }
            shard.assignments().assign(&partition);
            partition.record_problem();
            services.recovery.partition_opened(shard, &partition);
            partition.journal().queue_if_journaled();
            Ok(partition)
        }
        Err(error) => Err(reject(
            shard,
            &partition_name(&shard.metadata.name(id.topic), id),
            &error,
        )),
    }
}

async fn finish_opening(shard: Rc<Shard>, id: LogId, result: Result<Rc<Partition>, Rejection>) {
    let has_failed = result.is_err();
    if !shard.partitions.finish_opening(id, result) {
        // The partition was removed in the meantime, and opening may have recreated its log.
        return Box::pin(finish_removal(&shard, id)).await;
    }
    if has_failed {
        // Retry here, because no client request triggers the opening of a follower.
        sleep(RETRY_AFTER).await;
        return shard.assignments().open_if_replicated(id);
    }
    // The settings may have changed in the meantime.
    if let (Some(partition), Ok(settings)) =
        (shard.partitions.open(id), shard.metadata.settings(id))
    {
        configure_partition(&shard, &partition, settings);
    }
    // Always set a deadline, to wake the maintenance task: it has no timer while no log is open.
    shard.maintenance.record_deadline(id, clock::timestamp());
}

fn reject(shard: &Shard, name: &str, error: &OpenError) -> Rejection {
    if let OpenError::Misplaced(files) = error {
        return misplaced::reject(shard, name, files);
    }
    millrace_log::error!(partition = name, %error, "a log cannot be opened");
    let message = format!("the log of {name} cannot be opened: {error}");
    Rejection::new(ErrorCode::KafkaStorageError, message)
}

fn log_recovery_report(name: &str, report: &RecoveryReport) {
    if let Some(offset) = report.damaged_at {
        millrace_log::error!(partition = name, %offset, "a log is damaged starting at this offset");
    }
    if let Some(bytes) = report.truncated_at {
        millrace_log::warn!(
            partition = name,
            bytes,
            "truncated a tail that no later write confirms"
        );
    }
    for note in &report.notes {
        millrace_log::info!(partition = name, "{note}");
    }
}

/// Removes a partition's files once its log is no longer in use.
pub(super) async fn remove(shard: Rc<Shard>, partition: Rc<Partition>) {
    let id = partition.id();
    // A compaction pass would hold the partition until it finishes.
    partition.log().stop_compaction().await;
    while Rc::strong_count(&partition) > 1 {
        sleep(REMOVAL_INTERVAL).await;
    }
    drop(partition);
    finish_removal(&shard, id).await;
}

/// Removes the files of a closed log unless it is unexplained, and allows it to be opened again.
async fn finish_removal(shard: &Rc<Shard>, id: LogId) {
    let mut unexplained = None;
    if let Some(directory) = shard.directories().of(id).filter(|it| it.is_online()) {
        match shard.deleted_logs().is_explained(directory, id).await {
            true => remove_files_in(shard, directory, id).await,
            false => unexplained = Some(directory),
        }
    }
    shard.partitions.finish_removal(id);
    if let Some(directory) = unexplained {
        // After a failure, the journal keeps the records until the next start.
        shard.journals().destage_unexplained(directory, id).await;
    }
    // An interrupted move leaves a second copy.
    if shard.directories().has_multiple() || unexplained.is_some() {
        shard.deleted_logs().remove_unopened(&[id]);
    }
}

pub(super) async fn remove_files_in(shard: &Shard, directory: &Directory, id: LogId) {
    match directory.storage().remove_log(id).await {
        Ok(()) => millrace_log::debug!(log = %id, "removed the log of a deleted topic"),
        // Remaining files are removed at the next start.
        Err(error) => {
            millrace_log::warn!(log = %id, %error, "cannot remove the log of a deleted topic")
        }
    }
    high_watermarks::forget(shard, directory, id).await;
}
