//! Derives the metadata of a new quorum from the copy of one surviving broker.
//!
//! The lost quorum may have committed changes that the survivor never received. Indexes, leader
//! epochs and producer IDs therefore continue far above the survivor's.

use std::sync::Arc;

use millrace_model::{BrokerId, LeaderEpoch, LogId};

use super::removals::Removals;
use super::{
    Cluster, Command, ConfigChange, ConfigOwner, EpochSkip, FOUNDING_SETTING, FoundingId,
    LeaderRecovery, NewTopic, Partition,
};
use crate::metadata::Rejection;
use crate::quorum::Index;

const SKIPPED_INDEXES: u64 = 1 << 24;

/// The cluster-wide setting that lists the founding IDs that recoveries have replaced.
pub const FORMER_FOUNDINGS_SETTING: &str = "cluster.founding.former";

/// The most recoveries in a row after which a cluster still recognizes its objects in a store.
const MAX_FORMER_FOUNDINGS: usize = 16;

impl Cluster {
    /// Returns the founding IDs that [`Self::refound`] has replaced, the latest first.
    #[must_use]
    pub fn former_founding_ids(&self) -> Vec<FoundingId> {
        let settings = self.configs(ConfigOwner::AllBrokers).iter();
        let lists = settings.filter(|it| it.name == FORMER_FOUNDINGS_SETTING);
        let ids = lists.flat_map(|it| it.value.split(','));
        ids.filter_map(FoundingId::parse).collect()
    }

    /// Fences all brokers and replaces the founding ID, so that brokers with the former metadata
    /// cannot join. The survivor leads each of its partitions once no better replica can return.
    ///
    /// # Errors
    /// The cluster was never founded, or has used up its leader epochs.
    pub fn refound(
        &mut self,
        survivor: BrokerId,
        founding_id: FoundingId,
    ) -> Result<(), Rejection> {
        self.applied = Index(self.applied.0 + SKIPPED_INDEXES);
        // The founding ID is random, so two recoveries from one backup skip to different numbers.
        let random = u128::from_le_bytes(founding_id.to_bytes()) as u64;
        self.advance_epochs(EpochSkip::unknown(random).count)?;
        // A log that was about to be removed may now be the last copy.
        self.removals = Removals::default();
        let former_ids = self
            .founding_id()
            .into_iter()
            .chain(self.former_founding_ids());
        let former_ids = Vec::from_iter(
            former_ids
                .take(MAX_FORMER_FOUNDINGS)
                .map(|it| it.to_string()),
        );
        if let Some(settings) = Arc::make_mut(&mut self.configs).get_mut(&ConfigOwner::AllBrokers) {
            settings.retain(|it| it.name != FOUNDING_SETTING);
        }
        let record_former = Command::AlterConfigs {
            owner: ConfigOwner::AllBrokers,
            changes: vec![ConfigChange {
                name: FORMER_FOUNDINGS_SETTING.to_owned(),
                value: (!former_ids.is_empty()).then(|| former_ids.join(",")),
            }],
        };
        self.apply(self.applied.next(), &record_former)?;
        self.apply(
            self.applied.next(),
            &Command::founding_id_command(founding_id),
        )?;
        let logs = self.topics().flat_map(|topic| topic.logs());
        let before: Vec<(LogId, Partition)> = logs.map(|(log, it)| (log, it.clone())).collect();
        let brokers: Vec<_> = self.brokers().map(|it| (it.id, it.epoch)).collect();
        for (broker, epoch) in brokers {
            self.fence(broker, epoch)?;
        }
        for (log, mut partition) in before {
            // It is unknown which brokers return, so all complete replicas stay eligible.
            partition.eligible.append(&mut partition.in_sync);
            partition.last_leader = partition.leader.take().or(partition.last_leader);
            if partition.replicas.contains(&survivor) {
                partition.last_leader = Some(survivor);
            }
            partition.partition_epoch = partition.partition_epoch.next();
            // The store may have later records, and the former leaders must be fenced in it.
            if self.topic(log.topic).is_some_and(|it| it.is_tiered()) {
                partition.recovery = LeaderRecovery::Recovering;
            }
            self.replace_partition(log, partition);
        }
        Ok(())
    }

    /// Adds a topic for existing logs, whose records have leader epochs up to `epoch` and producer
    /// IDs below `next_producer_id`.
    ///
    /// # Errors
    /// Those of [`Command::CreateTopic`].
    pub fn adopt_logs(
        &mut self,
        topic: NewTopic,
        epoch: LeaderEpoch,
        next_producer_id: i64,
    ) -> Result<(), Rejection> {
        self.create_topic(&topic)?;
        self.next_producer_id = self.next_producer_id.max(next_producer_id);
        let created = self
            .topic(topic.id)
            .expect("the topic was just created")
            .clone();
        for (log, partition) in created.logs() {
            self.replace_partition(
                log,
                Partition {
                    leader_epoch: epoch,
                    ..partition.clone()
                },
            );
        }
        Ok(())
    }
}
