//! Tracks recently failed brokers, to speed up client failover.
//!
//! A client whose broker dies immediately requests metadata from another one. If the response is
//! unchanged, it may not ask again for a second. So the response waits briefly while a broker is
//! *doubted*: its process appears to have ended, and the cluster is about to record that. A fenced
//! broker also stays *listed* for a while, because some clients (librdkafka) discard the data
//! queued for a broker that disappears from the list instead of sending it to the next leader, and
//! the broker usually returns.
//!
//! Both affect only how quickly clients recover.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use millrace_model::BrokerId;
use millrace_replication::cluster::{BrokerState, Changed, Cluster};
use millrace_runtime::sleep;

use crate::notice::Notice;

/// The minimum delay of every response. A client and this broker notice a failure at the same
/// moment, and the client's request may be read first.
const GRACE: Duration = Duration::from_millis(2);

/// Maximum time to wait for the cluster to record a failure: a quorum election and a commit.
const DOUBT: Duration = Duration::from_millis(500);

/// How long a fenced broker stays listed, so that its clients can move elsewhere.
const FAREWELL: Duration = Duration::from_secs(10);

/// The doubted and recently fenced brokers.
#[derive(Debug, Default)]
pub struct Presence {
    doubted_until: RefCell<BTreeMap<BrokerId, Instant>>,
    fenced_since: RefCell<BTreeMap<BrokerId, Instant>>,
    changed: Notice,
}

impl Presence {
    /// Marks a broker as suspected to be down, or clears that mark.
    pub(super) fn doubt(&self, broker: BrokerId, is_doubted: bool) {
        let mut doubted = self.doubted_until.borrow_mut();
        match is_doubted {
            true => drop(doubted.insert(broker, millrace_runtime::now() + DOUBT)),
            false => drop(doubted.remove(&broker)),
        }
        drop(doubted);
        self.changed.notify();
    }

    /// Updates the state from a metadata change.
    pub(super) fn learn(&self, before: &Cluster, after: &Cluster, changes: &[Changed]) {
        let mut any = false;
        for change in changes {
            let (Changed::Broker(broker) | Changed::BrokerGone(broker)) = change else {
                continue;
            };
            any = true;
            self.doubted_until.borrow_mut().remove(broker);
            let mut fenced = self.fenced_since.borrow_mut();
            if serves(after, *broker) || after.broker(*broker).is_none() {
                fenced.remove(broker);
            } else if serves(before, *broker) {
                fenced.insert(*broker, millrace_runtime::now());
            }
        }
        if any {
            self.changed.notify();
        }
    }

    /// Waits until no broker is doubted. A doubt lasts at most half a second.
    pub async fn doubts_resolved(&self) {
        sleep(GRACE).await;
        loop {
            let now = millrace_runtime::now();
            let Some(until) = self.last_doubt(now) else {
                return;
            };
            or(self.changed.notified(), sleep(until - now)).await;
        }
    }

    /// Returns when the last doubt expires, if there is one.
    fn last_doubt(&self, now: Instant) -> Option<Instant> {
        let mut doubted = self.doubted_until.borrow_mut();
        doubted.retain(|_, until| *until > now);
        doubted.values().max().copied()
    }

    /// Returns whether a broker was fenced recently enough to still be listed.
    pub fn has_just_gone(&self, broker: BrokerId) -> bool {
        let since = self.fenced_since.borrow().get(&broker).copied();
        since.is_some_and(|since| millrace_runtime::elapsed(since) < FAREWELL)
    }
}

fn serves(cluster: &Cluster, broker: BrokerId) -> bool {
    let known = cluster.broker(broker);
    known.is_some_and(|known| known.state != BrokerState::Fenced)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use std::cell::Cell;

    use super::*;
    use futures_lite::future::zip;
    use millrace_model::{ClusterId, IncarnationId};
    use millrace_replication::cluster::{Command, FEATURE_LEVELS, Registration};
    use millrace_replication::quorum::Index;
    use millrace_runtime::Kind;

    const ONE: BrokerId = BrokerId(1);

    #[test]
    fn an_answer_waits_while_a_broker_is_doubted() {
        let waits = async {
            let (presence, is_told) = (Presence::default(), Cell::new(false));
            presence.doubts_resolved().await;
            presence.doubt(ONE, true);
            let waits = async {
                presence.doubts_resolved().await;
                assert!(
                    is_told.get(),
                    "it waited until the broker was there after all"
                );
            };
            let tells = async {
                sleep(GRACE * 5).await;
                is_told.set(true);
                presence.doubt(ONE, false);
            };
            zip(waits, tells).await;
            presence.doubt(ONE, true);
            presence.doubts_resolved().await;
            assert!(
                presence.doubted_until.borrow().is_empty(),
                "every doubt expires"
            );
        };
        millrace_runtime::run(Kind::Uring, waits).unwrap();
    }

    /// A cluster that applies commands and reports the changes as a shard would see them.
    struct Told {
        cluster: Cluster,
        presence: Presence,
    }

    impl Told {
        fn apply(&mut self, command: &Command) {
            let before = self.cluster.clone();
            let index = Index(before.applied().0 + 1);
            let applied = self.cluster.apply(index, command).unwrap();
            self.presence
                .learn(&before, &self.cluster, &applied.changes);
        }
    }

    #[test]
    fn who_was_fenced_is_listed_for_a_while_and_who_is_struck_off_is_not() {
        let (cluster, presence) = (Cluster::default(), Presence::default());
        let mut told = Told { cluster, presence };
        let cluster = ClusterId([1; 16]);
        told.apply(&Command::Found { cluster, level: 1 });
        told.apply(&Command::Register(Registration {
            cluster,
            id: ONE,
            incarnation: IncarnationId([9; 16]),
            clean_from: None,
            rack: None,
            endpoints: Vec::new(),
            shards: 1,
            features: FEATURE_LEVELS,
        }));
        assert!(!told.presence.has_just_gone(ONE), "it was never there");
        let epoch = told.cluster.broker(ONE).unwrap().epoch;
        let (unfence, fence) = (
            Command::Unfence { broker: ONE, epoch },
            Command::Fence { broker: ONE, epoch },
        );
        told.apply(&unfence);
        told.apply(&fence);
        assert!(told.presence.has_just_gone(ONE));
        told.apply(&unfence);
        assert!(!told.presence.has_just_gone(ONE), "it is back");
        told.apply(&fence);
        told.apply(&Command::Unregister { broker: ONE });
        assert!(!told.presence.has_just_gone(ONE), "it is not expected back");
    }
}
