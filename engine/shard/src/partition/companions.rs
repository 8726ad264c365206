//! Expands the in-sync set that a partition shares with its companion logs, once a follower has
//! caught up in all of them. [`Expansion`] has the rules.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{Companion, Companions, LogId, Offset};
use millrace_replication::partition::{Expansion, Input, LeaderInput};
use millrace_runtime::sleep;

use super::Partition;

/// Maximum time for which the first write to a new companion waits for followers to open it.
const FOLLOWER_OPEN_TIMEOUT: Duration = Duration::from_secs(15);

/// How often that wait checks whether a follower has disconnected from the partition's own log.
const DISCONNECT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The companions of a log's topic. A log that has some is listed in [`SharingLogs`].
#[derive(Default)]
pub(super) struct TopicCompanions(Cell<Companions>);

/// The open logs of a shard that share their in-sync set with other logs.
#[derive(Default)]
pub(crate) struct SharingLogs(RefCell<BTreeMap<LogId, Weak<Partition>>>);

impl SharingLogs {
    fn insert(&self, partition: &Partition) {
        let mut logs = self.0.borrow_mut();
        let is_new = logs
            .insert(partition.id, Weak::clone(&partition.weak_self))
            .is_none();
        // Prune only occasionally, to keep the amortized cost low.
        if is_new && logs.len().is_power_of_two() {
            logs.retain(|_, log| log.strong_count() > 0);
        }
    }

    fn find(&self, log: LogId) -> Option<Rc<Partition>> {
        self.0.borrow().get(&log)?.upgrade()
    }
}

/// The in-sync set that the log shares with its companions.
#[derive(Clone, Copy)]
pub(crate) struct SharedIsr<'a> {
    pub(super) partition: &'a Partition,
}

impl SharedIsr<'_> {
    /// Sets the companions of this log's topic. Must precede the [`Partition::apply_assignment`] call for the
    /// same metadata image.
    pub(crate) fn set_companions(self, companions: Companions) {
        if self.partition.companions.0.replace(companions) != companions {
            self.partition.context.sharing_logs.insert(self.partition);
        }
    }

    /// Returns whether this log is a companion or has one.
    pub(super) fn is_shared(self) -> bool {
        !self.partition.companions.0.get().is_empty()
    }

    /// Returns whether this log was added to an existing partition and is still empty.
    pub(super) fn is_new_companion(self) -> bool {
        self.partition.id.companion_kind() == Some(Companion::ShareState)
            && self.partition.log.accepted_end() == Offset::ZERO
    }

    /// Waits until all in-sync followers have subscribed. A follower that is still opening a
    /// topic's new companions would count as disconnected once it lacks a record, and leave the ISR.
    /// A follower that has disconnected from the partition's own log is not awaited.
    pub(super) async fn followers_subscribed(self) {
        let is_lost = |follower| {
            let parent = self
                .partition
                .context
                .sharing_logs
                .find(self.partition.id.parent());
            parent.is_some_and(|it| it.has_lost_follower(follower))
        };
        let subscribed = async {
            while !self
                .partition
                .unsubscribed_followers()
                .into_iter()
                .all(is_lost)
            {
                or(
                    self.partition.log.changed(),
                    sleep(DISCONNECT_CHECK_INTERVAL),
                )
                .await;
            }
        };
        let ended = async {
            self.partition.closed().await;
        };
        or(subscribed, or(ended, sleep(FOLLOWER_OPEN_TIMEOUT))).await;
    }

    /// Proposes the followers that have caught up in every log of the partition. Each log calls
    /// this after its inputs, so the last one to become ready starts the expansion.
    pub(super) fn expand(self) {
        let Some(expansion) = self.joint_expansion() else {
            return;
        };
        for log in self.all_logs().flatten() {
            log.input(Input::Leader(LeaderInput::Expand(expansion.clone())));
        }
    }

    fn joint_expansion(self) -> Option<Expansion> {
        let local = self.partition.expansion()?;
        self.all_logs()
            .try_fold(local, |joint, log| joint.intersect(&log?.expansion()?))
    }

    /// Returns each log of the partition, or `None` for one that is not open.
    pub(super) fn all_logs(self) -> impl Iterator<Item = Option<Rc<Partition>>> {
        let logs = self.partition.companions.0.get().logs(self.partition.id);
        logs.map(|log| self.partition.context.sharing_logs.find(log))
    }
}
