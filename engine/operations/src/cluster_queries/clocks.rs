//! Compares this broker's wall clock with those of the other active brokers.
//!
//! Only responses are compared, because the round trip bounds their age. A broker that has started
//! or whose clock has stepped asks the others to compare at once.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{BrokerId, ErrorCode, ShardId};
use millrace_replication::cluster::Changed;
use millrace_runtime::sleep;
use millrace_shard::clock::{ClockReport, ExpiryClock};
use millrace_shard::notice::Notify;
use millrace_shard::shard::Shard;
use millrace_shard::shard::services::Service;

use super::query::{ClusterQuery, QueryEnvelope, QueryResult};
use crate::inter_broker::{Text, call_remote};

const INTERVAL: Duration = Duration::from_secs(10);

/// The interval while a broker does not respond.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A slower response is discarded, so that the error of a comparison stays within the tolerance.
const MAX_ROUND_TRIP: Duration = Duration::from_secs(2);

/// The comparisons of shard 0. Each broker has its own task, so a silent one delays no other.
#[derive(Default)]
pub struct ClockComparisons {
    is_started: Cell<bool>,
    brokers: RefCell<BTreeSet<BrokerId>>,
    /// Notified when another broker asks for a comparison.
    requested: Notify,
}

impl ClockComparisons {
    /// A broker without another active one has no comparison to wait for.
    fn end_start_if_alone(&self, shard: &Shard) {
        if self.brokers.borrow().is_empty() {
            shard.clock().with(ExpiryClock::end_start);
        }
    }
}

impl Service for ClockComparisons {
    fn cluster_changed(&self, shard: &Rc<Shard>, _: &[Changed]) {
        if !self.is_started.get() {
            return;
        }
        let (cluster, mut brokers) = (shard.metadata().cluster(), self.brokers.borrow_mut());
        for id in cluster.brokers().map(|it| it.id) {
            if id != shard.broker() && cluster.is_active(id) && brokers.insert(id) {
                shard.spawn(compare_while_active(Rc::clone(shard), id));
            }
        }
    }
}

/// Starts the comparisons, if this shard makes them.
pub fn start(shard: &Rc<Shard>) {
    if shard.id() != ShardId(0) || shard.peers().is_none() {
        return;
    }
    let task_shard = Rc::clone(shard);
    shard.spawn(async move {
        task_shard.joined().wait().await;
        let comparisons = task_shard.service::<ClockComparisons>();
        comparisons.is_started.set(true);
        comparisons.cluster_changed(&task_shard, &[]);
        comparisons.end_start_if_alone(&task_shard);
    });
}

/// Serves [`ClusterQuery::Clock`].
pub(super) fn report(shard: &Shard, has_changed: bool) -> ClockReport {
    if has_changed {
        shard.service::<ClockComparisons>().requested.notify();
    }
    shard.clock().with(|clock| clock.report())
}

async fn compare_while_active(shard: Rc<Shard>, broker: BrokerId) {
    let comparisons = shard.service::<ClockComparisons>();
    let mut has_changed = true;
    while shard.metadata().cluster().is_active(broker) {
        if shard.draining().raised().is_some() {
            return;
        }
        let (changed, requested) = (shard.clock().changed(), comparisons.requested.notified());
        let has_responded = compare(&shard, broker, has_changed).await;
        let changed = async {
            changed.await;
            true
        };
        let due = async {
            let interval = if has_responded {
                INTERVAL
            } else {
                RETRY_INTERVAL
            };
            or(requested, sleep(interval)).await;
            has_changed && !has_responded
        };
        has_changed = or(changed, due).await;
    }
    comparisons.brokers.borrow_mut().remove(&broker);
    shard.clock().with(|clock| clock.forget_peer(broker));
    comparisons.end_start_if_alone(&shard);
}

/// Returns whether the broker has responded in time.
async fn compare(shard: &Shard, broker: BrokerId, has_changed: bool) -> bool {
    let request = QueryEnvelope {
        user: None,
        address: Ipv4Addr::UNSPECIFIED.into(),
        question: ClusterQuery::Clock { has_changed },
    };
    let sent_at = millrace_runtime::now();
    let response = call_remote(shard, broker, request).await;
    let round_trip = millrace_runtime::elapsed(sent_at);
    let report = match response {
        Ok(Text(text)) if round_trip <= MAX_ROUND_TRIP => serde_json::from_str(&text).ok(),
        // An earlier release does not know the query.
        Err(rejection) if rejection.code == ErrorCode::InvalidRequest => None,
        _ => return false,
    };
    let (behind_ms, begins_hold) = shard.clock().with(|clock| {
        let had_holds = clock.has_holds();
        let behind_ms = match &report {
            Some(QueryResult::Answer(report)) => clock.record_peer(broker, report, round_trip / 2),
            _ => None,
        };
        clock.end_start();
        (behind_ms, clock.has_holds() && !had_holds)
    });
    if begins_hold {
        // Stores the hold, and passes it on.
        shard.clock().notify_changed();
    }
    if let Some(behind_ms) = behind_ms {
        millrace_log::warn!(%broker, behind_ms, "another broker's wall clock differs from this one's");
    }
    true
}
