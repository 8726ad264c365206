//! Rules for the network and for replication.

use std::collections::BTreeMap;

use millrace_latency::sample::FollowerWait;
use millrace_latency::words::micros;

use super::{MIN_EVENTS, any_of, median, ratio};
use crate::interval::Interval;

/// The fraction of packets that may be lost. Congestion control causes some loss by design.
const LOSS: f64 = 0.01;

/// The mean wait for a slow follower. It exceeds a round trip between zones plus a write.
const SLOW_FOLLOWER_US: f64 = 10_000.0;

/// A slow follower takes this many times as long as the median of the others.
const SLOW_FOLLOWER_FACTOR: f64 = 3.0;

pub(super) fn packet_loss(broker: &Interval) -> Option<String> {
    let (total, host) = (&broker.total, &broker.host);
    let loss = |lost, all, what| {
        (lost >= MIN_EVENTS && ratio(lost, all) >= LOSS).then(|| format!("{lost} of {all} {what}"))
    };
    let datagrams = host.udp_received.saturating_add(host.udp_dropped);
    any_of([
        loss(
            total.quic_lost,
            total.quic_sent,
            "QUIC packets that it sent were lost",
        ),
        loss(
            host.tcp_retransmitted,
            host.tcp_sent,
            "TCP segments of its host were retransmitted",
        ),
        loss(
            host.udp_dropped,
            datagrams,
            "UDP datagrams overflowed a receive buffer of its host",
        ),
    ])
}

/// What all leaders report about each follower.
#[derive(Default)]
pub(super) struct Followers {
    waits: BTreeMap<u32, FollowerWait>,
    out_of_sync: BTreeMap<u32, u64>,
}

impl Followers {
    pub(super) fn of(cluster: &[Interval]) -> Self {
        let mut all = Self::default();
        for leader in cluster {
            for (follower, waits) in &leader.follower_waits {
                all.waits.entry(*follower).or_default().merge(*waits);
            }
            for (follower, replicas) in &leader.out_of_sync {
                *all.out_of_sync.entry(*follower).or_default() += replicas;
            }
        }
        all.waits.retain(|_, waits| waits.batches >= MIN_EVENTS);
        all
    }

    pub(super) fn slow(&self, broker: &Interval) -> Option<String> {
        let follower = broker.broker;
        let mean = |waits: &FollowerWait| ratio(waits.wait_us, waits.batches);
        let others = self.waits.iter().filter(|(id, _)| **id != follower);
        // A broker with a slow link finds all of its own followers slow, so its reports are left out.
        let own = |id| broker.follower_waits.get(id).copied().unwrap_or_default();
        let others = others.map(|(id, waits)| waits.since(own(id)));
        let usual = median(
            others
                .filter(|it| it.batches >= MIN_EVENTS)
                .map(|it| mean(&it)),
        );
        let limit = SLOW_FOLLOWER_US.max(SLOW_FOLLOWER_FACTOR * usual);
        let waits = self.waits.get(&follower).filter(|it| mean(it) >= limit);
        let replicas = self.out_of_sync.get(&follower).filter(|it| **it > 0);
        any_of([
            waits.map(|it| {
                let (batches, wait) = (it.batches, micros(mean(it)));
                format!("it was the last replica to store {batches} batches, which waited {wait} on average")
            }),
            replicas.map(|count| format!("{count} of its replicas stayed out of sync")),
        ])
    }
}
