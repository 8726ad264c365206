//! What is done about damage in a partition's log.
//!
//! Where another replica in sync has the records, this one gives up its part: a leader resigns, and whoever leads then
//! takes it out of the in-sync set. Only after that is the log cut before the damage, and copied from there on, so that
//! nobody ever counts on what is missing here. Where nobody else surely has them, they are lost: they are skipped, and what
//! lies before and behind is served.
//!
//! An eligible replica that is away has all that was acknowledged too. The last replica in sync goes on leading without skipping
//! anything, until that one is in sync again or shows that it lacks the same records (`other_copies.rs`). This cannot be done where recovery has found the
//! damage, for such a log cannot be led as it is.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::IpAddr;
use std::rc::Rc;

use millrace_model::{BrokerId, ErrorCode, LogId, Offset};
use millrace_net::task_watch::{Work, named};
use millrace_replication::cluster;
use millrace_replication::partition::{Assignment, Input, LogView};
use millrace_runtime::{Class, spawn};
use millrace_storage::ReadError;

use super::{Partition, PartitionLog};

/// Consumers that are remembered as told, at most. One that is forgotten is told again.
const TOLD: usize = 4096;

/// What to do about records that are damaged here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// Nobody else has them for sure: skip them.
    Skip,
    /// This replica is not in sync: copy them from the leader.
    Copy,
    /// Others have them, and somebody counts on this replica: it has to be neither in sync nor eligible first.
    Leave,
}

impl Remedy {
    /// For the replica of `broker`.
    pub(crate) fn of(broker: BrokerId, in_sync: &BTreeSet<BrokerId>, is_alone: bool) -> Self {
        let others = in_sync.iter().any(|other| *other != broker);
        match in_sync.contains(&broker) {
            _ if is_alone => Self::Skip,
            true if others => Self::Leave,
            true => Self::Skip,
            false => Self::Copy,
        }
    }
}

/// Skips what is damaged in a log, and says what is lost.
pub(crate) async fn skip_damage(name: &str, log: &PartitionLog) {
    match log.skip_damage(&[]).await {
        Ok(lost) => {
            for lost in lost {
                tracing::error!(
                    partition = name,
                    from = lost.from.0,
                    to = lost.to.0 - 1,
                    records = lost.to.0 - lost.from.0,
                    bytes = lost.bytes,
                    "stored records were damaged and no other replica has them: they are lost, what stands before and \
                     behind them is served"
                );
            }
        }
        Err(error) => {
            tracing::error!(partition = name, %error, "a damaged log is not mended: `millctl log repair` can do more");
        }
    }
}

impl Partition {
    /// Notes what follows for damage from who is in sync, and who is eligible to lead.
    pub(super) fn note_in_sync(&self, assignment: &Assignment, state: &cluster::Partition) {
        let (me, eligible) = (self.context.broker, &state.eligible);
        self.other_copies
            .borrow_mut()
            .assign(me, &state.replicas, eligible);
        let is_alone = assignment.replicas.len() == 1;
        let remedy = Remedy::of(self.context.broker, &assignment.in_sync, is_alone);
        // Cut, and elected before it has copied all again, it would take from the others what they have. Only where the in-sync set
        // cannot become large enough without it, which ends its eligibility, is there no other way.
        let least = self.log.settings().min_insync_replicas as usize;
        let can_wait = assignment.leader.is_none() || assignment.replicas.len() > least;
        let is_counted_on = eligible.contains(&me) && can_wait;
        self.remedy.set(match remedy {
            Remedy::Copy if is_counted_on => Remedy::Leave,
            remedy => remedy,
        });
    }

    /// Whether damage keeps this replica from its part. One that skips what was found while it leads goes on leading.
    pub(super) fn has_to_leave(&self) -> bool {
        self.log.has_damage() && (self.remedy.get() != Remedy::Skip || self.is_damaged())
    }

    /// Mends the log if it is damaged and that can be done now.
    pub(crate) fn see_to_damage(&self) {
        if self.ended.raised().is_some() {
            return;
        }
        if !self.log.has_damage() {
            return self.come_back();
        }
        self.note_trouble();
        // First of all the machine gives up its part, if it has to.
        self.settle();
        if self.remedy.get() == Remedy::Leave {
            // The metadata will tell when others know of it.
            return;
        }
        if self.awaits_other_copy() {
            if !self.log.is_latched() {
                self.repaired();
                self.settle();
            }
            return;
        }
        let Some(partition) = self.me.upgrade().filter(|_| !self.mends.replace(true)) else {
            return;
        };
        let mending = async move {
            partition.mend().await;
            partition.mends.set(false);
        };
        let mending = named(Work::OpenLog.on(self.id), mending);
        spawn(Class::CatchUp, mending).detach();
    }

    /// A replica that has given up for damage which a truncation has taken away since has nothing to mend.
    fn come_back(&self) {
        let is_busy = self.mends.get() || self.role.is_cutting.get();
        if self.role.failed.get() && !is_busy && !self.log.is_latched() {
            self.repaired();
            self.note_trouble();
            self.settle();
        }
    }

    /// Whether what is damaged is not skipped yet, because a replica that is out of sync may have it.
    fn awaits_other_copy(&self) -> bool {
        self.remedy.get() == Remedy::Skip
            && !self.is_damaged()
            && self
                .other_copies
                .borrow()
                .is_awaited(millrace_runtime::now())
    }

    /// A follower has asked for records that are damaged here, so it has no copy of them.
    pub(crate) fn lacks_damaged(&self, follower: BrokerId) {
        self.other_copies
            .borrow_mut()
            .lacks(follower, millrace_runtime::now());
        self.see_to_damage();
    }

    async fn mend(&self) {
        match self.remedy.get() {
            Remedy::Leave => return,
            Remedy::Skip if self.awaits_other_copy() => {}
            Remedy::Skip => skip_damage(self.name(), &self.log).await,
            Remedy::Copy => match self.log.cut_damage().await {
                Ok(()) => tracing::warn!(
                    partition = self.name(),
                    from = self.log.accepted_end().0,
                    "stored records were damaged: this replica copies them from its leader again"
                ),
                Err(error) => {
                    tracing::error!(partition = self.name(), %error, "a damaged log is not cut");
                }
            },
        }
        if !self.log.is_latched() {
            self.held.borrow_mut().clear();
            self.repaired();
        }
        self.note_trouble();
        self.settle();
        self.write();
    }

    /// The machine begins anew if it had given up.
    fn repaired(&self) {
        if self.role.failed.replace(false) {
            let ends = self.ends();
            self.role.told.set(ends);
            let view = LogView::new(ends, self.log.leader_epochs());
            self.hear(Input::Repaired(view));
            self.tell_log();
        }
    }

    /// A read failed. Returns the code for whoever wanted it.
    pub(crate) fn read_failed(&self, error: &ReadError) -> ErrorCode {
        if matches!(error, ReadError::Damaged { .. }) {
            self.see_to_damage();
        }
        error.code()
    }

    /// Whether records that are lost begin or go on here.
    pub(crate) fn is_lost_at(&self, offset: Offset) -> bool {
        self.log.lost_at(offset).is_some()
    }

    /// Whether a consumer that reads here is still to be told that records are lost. Each `reader` is, once: when it asks again, it
    /// is taken over them.
    pub(crate) fn tells_loss(&self, offset: Offset, reader: u64) -> bool {
        let Some(lost) = self.log.lost_at(offset) else {
            return false;
        };
        let mut told = self.told_loss.borrow_mut();
        if told.len() >= TOLD {
            told.clear();
        }
        told.insert((lost.from, reader))
    }

    /// `topic-partition`.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }
}

/// Tells one client from others, also after it has started again: it would be told of the same loss for ever.
pub(crate) fn reader_id(address: IpAddr, client_id: Option<&str>) -> u64 {
    let mut hasher = DefaultHasher::new();
    (address, client_id).hash(&mut hasher);
    hasher.finish()
}

/// How a partition is called in the log: by its topic's name.
pub(crate) fn partition_name(topic: &str, log: LogId) -> Rc<str> {
    format!("{topic}-{}", log.partition).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_starts_again_is_the_same() {
        let of = |context, id| reader_id(IpAddr::from([127, 0, 0, context]), id);
        assert_eq!(of(1, Some("a")), of(1, Some("a")));
        assert_ne!(of(1, Some("a")), of(2, Some("a")));
        assert_ne!(of(1, Some("a")), of(1, None));
    }

    #[test]
    fn records_are_given_up_only_where_nobody_else_has_them_for_sure() {
        let of = |in_sync: &[u32], alone| {
            let in_sync = in_sync.iter().copied().map(BrokerId).collect();
            Remedy::of(BrokerId(1), &in_sync, alone)
        };
        assert_eq!(of(&[1], true), Remedy::Skip);
        assert_eq!(of(&[1], false), Remedy::Skip);
        assert_eq!(of(&[1, 2], false), Remedy::Leave);
        assert_eq!(of(&[2], false), Remedy::Copy);
        assert_eq!(of(&[], false), Remedy::Copy);
    }
}
