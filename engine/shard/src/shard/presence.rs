//! Tracks recently failed brokers, to speed up client failover.
//!
//! A client whose broker dies immediately requests metadata from another one. If the response is
//! unchanged, it may not ask again for a second. So the response waits briefly while a broker is
//! *suspected*: its process appears to have ended, and the cluster is about to record that. A
//! fenced broker also stays *listed* for a while, because some clients (librdkafka) discard the
//! data queued for a broker that disappears from the list instead of sending it to the next leader,
//! and the broker usually returns.
//!
//! Both affect only how quickly clients recover.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use millrace_model::BrokerId;
use millrace_replication::cluster::{BrokerState, Changed, Cluster};
use millrace_runtime::sleep;

use crate::notice::Notify;

/// The minimum delay of every response. A client and this broker notice a failure at the same
/// moment, and the client's request may be read first.
const MIN_RESPONSE_DELAY: Duration = Duration::from_millis(2);

/// Maximum time to wait for the cluster to record a failure: a quorum election and a commit.
const SUSPICION_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a fenced broker stays listed, so that its clients can move elsewhere.
const FENCED_LISTING_TIME: Duration = Duration::from_secs(10);

/// The suspected and recently fenced brokers.
#[derive(Debug, Default)]
pub struct Presence {
    suspected_until: RefCell<BTreeMap<BrokerId, Instant>>,
    fenced_since: RefCell<BTreeMap<BrokerId, Instant>>,
    changed: Notify,
}

impl Presence {
    /// Marks a broker as suspected to be down, or clears that mark.
    pub(super) fn set_suspected(&self, broker: BrokerId, is_suspected: bool) {
        let mut suspected = self.suspected_until.borrow_mut();
        match is_suspected {
            true => drop(suspected.insert(broker, millrace_runtime::now() + SUSPICION_TIMEOUT)),
            false => drop(suspected.remove(&broker)),
        }
        drop(suspected);
        self.changed.notify();
    }

    /// Updates the state from a metadata change.
    pub(super) fn apply_changes(&self, before: &Cluster, after: &Cluster, changes: &[Changed]) {
        let mut has_changed = false;
        for change in changes {
            let (Changed::Broker(broker) | Changed::BrokerUnregistered(broker)) = change else {
                continue;
            };
            has_changed = true;
            self.suspected_until.borrow_mut().remove(broker);
            let mut fenced = self.fenced_since.borrow_mut();
            if is_serving(after, *broker) || after.broker(*broker).is_none() {
                fenced.remove(broker);
            } else if is_serving(before, *broker) {
                fenced.insert(*broker, millrace_runtime::now());
            }
        }
        if has_changed {
            self.changed.notify();
        }
    }

    /// Waits until no broker is suspected. A suspicion lasts at most half a second.
    pub async fn suspicions_resolved(&self) {
        sleep(MIN_RESPONSE_DELAY).await;
        loop {
            let now = millrace_runtime::now();
            let Some(until) = self.last_suspicion(now) else {
                return;
            };
            or(self.changed.notified(), sleep(until - now)).await;
        }
    }

    /// Returns when the last suspicion expires, if there is one.
    fn last_suspicion(&self, now: Instant) -> Option<Instant> {
        let mut suspected = self.suspected_until.borrow_mut();
        suspected.retain(|_, until| *until > now);
        suspected.values().max().copied()
    }

    /// Returns whether a broker was fenced recently enough to still be listed.
    pub fn was_recently_fenced(&self, broker: BrokerId) -> bool {
        let since = self.fenced_since.borrow().get(&broker).copied();
        since.is_some_and(|since| millrace_runtime::elapsed(since) < FENCED_LISTING_TIME)
    }
}

fn is_serving(cluster: &Cluster, broker: BrokerId) -> bool {
    let registration = cluster.broker(broker);
    registration.is_some_and(|registration| registration.state != BrokerState::Fenced)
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

    const BROKER_1: BrokerId = BrokerId(1);

    #[test]
    fn a_response_waits_while_a_broker_is_suspected() {
        let waits = async {
            let (presence, is_reported) = (Presence::default(), Cell::new(false));
            presence.suspicions_resolved().await;
            presence.set_suspected(BROKER_1, true);
            let waits = async {
                presence.suspicions_resolved().await;
                assert!(
                    is_reported.get(),
                    "the wait lasts until the suspicion is cleared"
                );
            };
            let task = async {
                sleep(MIN_RESPONSE_DELAY * 5).await;
                is_reported.set(true);
                presence.set_suspected(BROKER_1, false);
            };
            zip(waits, task).await;
            presence.set_suspected(BROKER_1, true);
            presence.suspicions_resolved().await;
            assert!(
                presence.suspected_until.borrow().is_empty(),
                "every suspicion expires"
            );
        };
        millrace_runtime::run(Kind::Uring, waits).unwrap();
    }

    /// A cluster that applies commands and reports the changes as a shard would see them.
    struct TestCluster {
        cluster: Cluster,
        presence: Presence,
    }

    impl TestCluster {
        fn apply(&mut self, command: &Command) {
            let before = self.cluster.clone();
            let index = Index(before.applied().0 + 1);
            let applied = self.cluster.apply(index, command).unwrap();
            self.presence
                .apply_changes(&before, &self.cluster, &applied.changes);
        }
    }

    #[test]
    fn fenced_brokers_stay_listed_briefly_and_unregistered_ones_do_not() {
        let (cluster, presence) = (Cluster::default(), Presence::default());
        let mut fixture = TestCluster { cluster, presence };
        let cluster = ClusterId([1; 16]);
        fixture.apply(&Command::CreateCluster { cluster, level: 1 });
        fixture.apply(&Command::Register(Registration {
            cluster,
            id: BROKER_1,
            incarnation: IncarnationId([9; 16]),
            clean_from: None,
            rack: None,
            endpoints: Vec::new(),
            shards: 1,
            features: FEATURE_LEVELS,
        }));
        assert!(
            !fixture.presence.was_recently_fenced(BROKER_1),
            "the broker was never active"
        );
        let epoch = fixture.cluster.broker(BROKER_1).unwrap().epoch;
        let (unfence, fence) = (
            Command::Unfence {
                broker: BROKER_1,
                epoch,
            },
            Command::Fence {
                broker: BROKER_1,
                epoch,
            },
        );
        fixture.apply(&unfence);
        fixture.apply(&fence);
        assert!(fixture.presence.was_recently_fenced(BROKER_1));
        fixture.apply(&unfence);
        assert!(
            !fixture.presence.was_recently_fenced(BROKER_1),
            "the broker is available again"
        );
        fixture.apply(&fence);
        fixture.apply(&Command::Unregister { broker: BROKER_1 });
        assert!(
            !fixture.presence.was_recently_fenced(BROKER_1),
            "the broker is unregistered"
        );
    }
}
