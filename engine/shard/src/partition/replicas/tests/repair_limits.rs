//! Tests the limits on concurrent repairs and leader checks.

use std::cell::Cell;
use std::future::pending;
use std::rc::Rc;

use futures_lite::future::BoxedLocal;
use millrace_model::{BrokerId, LogId, Offset};
use millrace_replication::cluster::MIRRORS;
use millrace_runtime::{Class, spawn};
use millrace_storage::CopyRequest;
use millrace_wire::LogDescription;

use super::damaged::{damage_and_recover, filled};
use super::world::{Broker, run, until};
use crate::partition::{CopyResponse, OtherReplica, OtherReplicas, Repair, Restorer, Restoring};

/// A leader that is online, but never responds.
#[derive(Default)]
struct HungLeader {
    id: Cell<u32>,
    reads: Cell<usize>,
    rebuilds: Cell<usize>,
    has_follower: Cell<bool>,
}

impl HungLeader {
    fn attach(broker: &Broker) -> Rc<Self> {
        let leader = Rc::<Self>::default();
        broker
            .context
            .other_replicas
            .get_or_init(|| Rc::clone(&leader) as _);
        leader
    }
}

impl OtherReplicas for HungLeader {
    fn of(&self, _: LogId) -> Vec<OtherReplica> {
        let replica = |index| OtherReplica {
            broker: BrokerId(self.id.get() + index),
            is_leader: index == 0,
            is_complete: true,
            is_online: index == 0 || self.has_follower.get(),
        };
        vec![replica(0), replica(1)]
    }

    fn read(&self, _: BrokerId, _: LogId, _: CopyRequest) -> CopyResponse {
        self.reads.update(|it| it + 1);
        Box::pin(pending())
    }

    fn describe(&self, _: BrokerId, _: LogId) -> BoxedLocal<Option<LogDescription>> {
        Box::pin(pending())
    }

    fn read_bucket(&self, _: LogId, _: CopyRequest) -> CopyResponse {
        Box::pin(pending())
    }

    fn may_have_lost(
        &self,
        _: LogId,
        _: &std::ops::RangeInclusive<millrace_model::LeaderEpoch>,
    ) -> bool {
        false
    }

    fn accepts_loss(&self, _: LogId) -> bool {
        false
    }

    fn restorer(self: Rc<Self>) -> Box<dyn Restorer> {
        Box::new(self)
    }
}

impl Restorer for Rc<HungLeader> {
    fn rebuild<'a>(&'a self, _: Repair<'a>) -> Restoring<'a, ()> {
        self.rebuilds.update(|it| it + 1);
        Box::pin(pending())
    }

    fn skip_unavailable<'a>(&'a self, _: Repair<'a>) -> Restoring<'a, bool> {
        Box::pin(pending())
    }

    fn forget_stale_reads(&self) {}
}

#[test]
fn checks_queue_for_each_leader_and_end_when_it_changes() {
    run(|| async {
        let (_world, broker) = filled(3, 2).await;
        let (leader, cancelled) = (HungLeader::attach(&broker), Rc::new(Cell::new(0)));
        for (id, reads) in [(2, 2), (3, 4)] {
            leader.id.set(id);
            for _ in 0..50 {
                let (partition, cancelled) = (Rc::clone(&broker.partition), Rc::clone(&cancelled));
                let check = async move {
                    let copy = partition
                        .leader_check()
                        .check_copy(Offset::ZERO, &|| true)
                        .await;
                    cancelled.update(|it| it + u32::from(matches!(copy, Ok(None))));
                };
                spawn(Class::CatchUp, check).detach();
            }
            until("the checks are queued", || {
                let by_leader = broker.context.leader_reads.borrow();
                by_leader
                    .get(&(BrokerId(id), false))
                    .is_some_and(|it| it.waiters() == 48)
            })
            .await;
            assert_eq!(leader.reads.get(), reads);
            assert_eq!(broker.partition.directory().checks.used(), 0);
        }
        until("the first leader's queued checks end", || {
            cancelled.get() == 48
        })
        .await;
    });
}

#[test]
fn a_rebuild_waits_for_a_permit_only_while_two_other_replicas_are_online() {
    for follower_fails in [false, true] {
        run(move || async move {
            let (world, _) = filled(3, 2).await;
            let leader = HungLeader::attach(&world.broker(2));
            leader.has_follower.set(true);
            let rebuilds = world.broker(2).partition.directory().rebuilds.clone();
            let all_permits = rebuilds.reserve(usize::MAX).await;
            damage_and_recover(&world, 2).await;
            until("the rebuild is queued", || rebuilds.waiters() == 1).await;
            assert_eq!(leader.rebuilds.get(), 0);
            match follower_fails {
                true => leader.has_follower.set(false),
                false => drop(all_permits),
            }
            until("the rebuild starts", || leader.rebuilds.get() == 1).await;
            assert_eq!(rebuilds.used() == 1, !follower_fails);
        });
    }
}

#[test]
fn a_replica_that_may_be_of_an_earlier_release_is_awaited_like_an_offline_one() {
    run(|| async {
        let (world, broker) = filled(3, 2).await;
        HungLeader::attach(&broker);
        for (level, sources) in [(MIRRORS - 1, 0), (MIRRORS, 1)] {
            world.level.set(level);
            assert_eq!(broker.partition.repair().online_sources().len(), sources);
        }
    });
}
