//! What a partition does with the journal of its shard.

use std::cell::Cell;

use futures_lite::future::or;
use millrace_net::task_watch::{Work, named};
use millrace_runtime::{Class, spawn};

use crate::budget::Permit;
use crate::partition::Partition;

/// What a log has to do with the journal.
#[derive(Default)]
pub(in crate::partition) struct Member {
    standing: Cell<Standing>,
    /// It stands in the line of those that have yet to get what the journal holds.
    is_in_line: Cell<bool>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Standing {
    /// It writes for itself.
    #[default]
    Outside,
    /// It is getting the life that the journal knows it by.
    Joining,
    /// It can have its batches journaled.
    Inside,
    /// It has failed to get a life.
    Refused,
}

/// A log may write for itself.
pub(in crate::partition) struct WritePermit {
    /// It has waited for that, and others wait.
    permit: Option<Permit>,
    /// It is to ask again after one write.
    pub(in crate::partition) is_for_one_write: bool,
}

impl WritePermit {
    pub(in crate::partition) const fn was_awaited(&self) -> bool {
        self.permit.is_some()
    }
}

impl Partition {
    /// Whether there is something to make durable and nobody who does. What the journal holds is durable.
    pub(in crate::partition) fn wants_writer(&self) -> bool {
        self.log.has_volatile() && (self.log.wants_writer() || self.log.can_join_journal())
    }

    /// Has what is to be made durable go with the next write of the journal, if it is better off there.
    pub(in crate::partition) fn join_journal(&self) -> bool {
        let (new, pending) = (self.log.volatile_bytes(), self.log.pending_bytes());
        let journaling = &self.context.journaling;
        if !journaling.takes(new, pending) {
            return false;
        }
        match self.member.standing.get() {
            Standing::Inside if self.log.join_journal() => {
                journaling.write();
                true
            }
            Standing::Outside => {
                self.become_member();
                false
            }
            Standing::Inside | Standing::Joining | Standing::Refused => false,
        }
    }

    /// Waits for the log's turn to write for itself. `None`: there may be a better way by now, or nothing to write.
    pub(in crate::partition) async fn turn(&self) -> Option<WritePermit> {
        let journaling = &self.context.journaling;
        if !journaling.has_turns() {
            return Some(WritePermit {
                permit: None,
                is_for_one_write: journaling.is_crowded(),
            });
        }
        let turn = async {
            Some(WritePermit {
                permit: journaling.turns.acquire(1).await.ok(),
                is_for_one_write: true,
            })
        };
        let others = async {
            // Somebody else may write to the log meanwhile, or it may come into the journal.
            let standing = self.member.standing.get();
            let is_as_before = || {
                let has_come = self.member.standing.get() == Standing::Inside;
                standing == Standing::Inside || !has_come
            };
            while self.log.has_volatile() && !self.log.is_latched() && is_as_before() {
                let changed = self.log.changed();
                self.settle();
                changed.await;
            }
            None
        };
        or(turn, others).await
    }

    /// Gives the log a life. It writes for itself meanwhile.
    fn become_member(&self) {
        let Some(partition) = self.me.upgrade() else {
            return;
        };
        self.member.standing.set(Standing::Joining);
        let beginning = async move {
            let turn = partition.context.journaling.joins.acquire(1).await;
            let standing = match partition.log.use_journal().await {
                Ok(()) => Standing::Inside,
                Err(error) => {
                    tracing::warn!(partition = partition.name(), %error, "the log goes on without the journal");
                    Standing::Refused
                }
            };
            drop(turn);
            partition.member.standing.set(standing);
            // What waits for its turn to write can go by the journal now.
            partition.log.notify();
        };
        let beginning = named(Work::WriteLog.on(self.id), beginning);
        spawn(Class::Foreground, beginning).detach();
    }

    /// Tells who waits for what the journal makes durable. Returns when the log waits for that no longer.
    pub(in crate::partition) async fn journaled(&self) {
        let mut durable = self.log.durable_end();
        loop {
            let changed = self.log.changed();
            let end = self.log.durable_end();
            if end > durable {
                durable = end;
                let now = millrace_runtime::now();
                self.context.journaling.policy.borrow_mut().journaled(now);
                self.note_held();
            }
            self.settle();
            if !self.log.awaits_journal() {
                return;
            }
            changed.await;
        }
    }

    /// Puts the log in line if the journal holds something that it has yet to get. One that takes nothing gets it when it does again.
    pub(crate) fn note_held(&self) {
        if self.is_held() && !self.log.is_latched() && !self.member.is_in_line.replace(true) {
            self.context.journaling.hold(&self.me);
        }
    }

    /// The log's turn has come. Whether the journal holds something of it still.
    pub(super) fn leaves_line(&self) -> bool {
        self.member.is_in_line.set(false);
        self.is_held()
    }

    /// Whether the journal holds something that is not in the log's own files.
    pub(crate) fn is_held(&self) -> bool {
        self.log.written_end() < self.log.durable_end()
    }

    /// Brings into the log's own files what the journal holds of it.
    pub(crate) async fn destage(&self) {
        self.write_to_log(None, self.log.write_pending()).await;
        self.write();
        self.note_held();
    }
}
