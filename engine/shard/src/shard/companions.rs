//! The companion logs of a shard: adds them to topics, prepares the data directory for them, and
//! notifies the services of their leadership.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use millrace_config::data_dir::{
    DataDirError, raise_layout_for_companions, raise_layout_for_mirrors,
};
use millrace_macros::boxed;
use millrace_model::{Companion, ErrorCode, LeaderEpoch, LogId, TopicId};
use millrace_replication::Rejection;
use millrace_replication::cluster::{Changed, ClusterTopic, Command, MIRRORS, QUEUES};
use millrace_runtime::blocking;

use super::Shard;

/// A shard's state for its companion logs.
#[derive(Default)]
pub(super) struct CompanionState {
    /// The leaderships that the services know of.
    leaderships: RefCell<BTreeMap<LogId, LeaderEpoch>>,
    /// Whether the layout version is known to allow companion logs.
    has_layout: Cell<bool>,
    has_mirror_layout: Cell<bool>,
}

/// The shard's companion logs.
#[derive(Clone, Copy)]
pub struct CompanionLogs<'a> {
    pub(super) shard: &'a Rc<Shard>,
}

impl CompanionLogs<'_> {
    /// Gives a topic its [`Companion::ShareState`] logs, unless it has them.
    ///
    /// # Errors
    /// Those of [`Shard::require_feature_level`], or `UNKNOWN_TOPIC_ID`.
    #[boxed]
    pub async fn require_share_state(self, topic: TopicId) -> Result<(), Rejection> {
        if self
            .shard
            .metadata
            .companions(topic)
            .contains(Companion::ShareState)
        {
            return Ok(());
        }
        self.shard.require_feature_level(QUEUES).await?;
        let command = Command::AddShareState { topic };
        self.shard.controller.propose(command).await.map(drop)
    }

    /// Durably raises the layout version of the data directory, if `log` requires that.
    pub(super) async fn prepare_layout(self, log: LogId) -> Result<(), Rejection> {
        self.prepare_mirror_layout().await?;
        match log.companion_kind() {
            Some(_) => {
                self.raise_layout(
                    &self.shard.companions.has_layout,
                    raise_layout_for_companions,
                )
                .await
            }
            None => Ok(()),
        }
    }

    /// Durably raises the layout version of the data directory, if the cluster has had a mirror.
    #[boxed]
    pub async fn prepare_mirror_layout(self) -> Result<(), Rejection> {
        if self.shard.metadata.cluster().feature_level() < MIRRORS {
            return Ok(());
        }
        self.raise_layout(
            &self.shard.companions.has_mirror_layout,
            raise_layout_for_mirrors,
        )
        .await
    }

    async fn raise_layout(
        self,
        is_raised: &Cell<bool>,
        raise: fn(&Path) -> Result<(), DataDirError>,
    ) -> Result<(), Rejection> {
        if is_raised.get() {
            return Ok(());
        }
        let directory = self.shard.config().data_dir.clone();
        blocking(move || raise(&directory)).await.map_err(|error| {
            millrace_log::error!(%error, "cannot raise the layout version of the data directory");
            Rejection::new(ErrorCode::KafkaStorageError, error.to_string())
        })?;
        is_raised.set(true);
        Ok(())
    }

    /// Notifies the services of the leaderships that `changes` have started or moved.
    pub(super) fn announce_changed(self, changes: &[Changed]) {
        let cluster = self.shard.metadata.cluster().clone();
        for change in changes {
            match change {
                Changed::TopicCreated(id) => self.announce_topics(cluster.topic(*id)),
                Changed::Partition { log, .. } if self.shard.owns(*log) => {
                    self.announce(cluster.companions(log.topic).logs(*log));
                }
                _ => {}
            }
        }
    }

    /// Notifies the services of all leaderships that they do not know of yet.
    pub(super) fn announce_all(self) {
        let cluster = self.shard.metadata.cluster().clone();
        self.announce_topics(cluster.topics());
    }

    fn announce_topics<'a>(self, topics: impl IntoIterator<Item = &'a ClusterTopic>) {
        for topic in topics.into_iter().filter(|it| !it.companions.is_empty()) {
            self.announce(self.shard.own_logs(topic));
        }
    }

    /// Notifies the services of each companion among `logs` whose leadership has changed.
    pub(super) fn announce(self, logs: impl Iterator<Item = LogId>) {
        // An earlier image may list the leaderships of the broker's previous run.
        if !self.shard.membership.is_registered() {
            return;
        }
        for log in logs.filter(|log| log.companion_kind().is_some()) {
            let epoch = self.shard.metadata.leading_epoch(log).ok();
            let previous = match epoch {
                Some(epoch) => self
                    .shard
                    .companions
                    .leaderships
                    .borrow_mut()
                    .insert(log, epoch),
                None => self.shard.companions.leaderships.borrow_mut().remove(&log),
            };
            if previous != epoch {
                for service in self.shard.services.iter() {
                    service.companion_leadership(self.shard, log, epoch);
                }
            }
        }
    }
}
