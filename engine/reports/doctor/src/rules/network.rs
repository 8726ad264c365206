//! Rules for the network and for replication.

use std::collections::BTreeMap;

use millrace_latency::display::{micros, size};
use millrace_latency::sample::FollowerWait;
use millrace_latency::{ConnectionEntry, Stage};

use super::{MIN_EVENTS, any_of, cpu, median, ratio, sources, stages, with_names};
use crate::Evidence;
use crate::interval::Interval;

/// The fraction of packets that may be lost. Congestion control causes some loss by design.
const LOSS_FRACTION: f64 = 0.01;

/// The mean wait for a slow follower. It exceeds a round trip between zones plus a write.
const SLOW_FOLLOWER_US: f64 = 10_000.0;

/// A slow follower takes this many times as long as the median of the others.
const SLOW_FOLLOWER_FACTOR: f64 = 3.0;

/// A round trip of this length leaves the region.
const LONG_ROUND_TRIP_US: u64 = 15_000;

/// A connection is blocked if this much was unsent in both samples.
const BLOCKED_BYTES: u64 = 64 << 10;

pub(super) fn slow_replication(broker: &Interval) -> Option<String> {
    let shrinks = broker.total.isr_shrinks;
    any_of([
        stages::slow(broker, Stage::Replicate).or_else(|| stages::stall(broker, Stage::Replicate)),
        (shrinks > 0).then(|| format!("followers left the ISR {shrinks} times")),
    ])
}

pub(super) fn slow_client(broker: &Interval) -> Option<String> {
    let clients = || broker.connections.iter().filter(|it| it.broker.is_none());
    let name = |it: &ConnectionEntry| match &it.client_id {
        Some(id) => format!("client {id:?} at {}", it.peer),
        None => it.peer.clone(),
    };
    // QUIC measures round trips in the process, so they include waits for the CPU.
    let is_cpu_constrained = cpu::is_cpu_constrained(broker);
    let distant = clients().find(|it| {
        it.round_trip_us >= LONG_ROUND_TRIP_US && (it.protocol == "kafka" || !is_cpu_constrained)
    });
    let blocked = clients().find(|it| it.unsent_bytes >= BLOCKED_BYTES);
    let uploads =
        stages::slow(broker, Stage::Receive).or_else(|| stages::stall(broker, Stage::Receive));
    let uploads = with_names(uploads, || {
        sources::slowest_batch(broker, &[Stage::Receive])
    });
    any_of([
        distant.map(|it| {
            format!(
                "a round trip to {} takes {}",
                name(it),
                micros(it.round_trip_us as f64)
            )
        }),
        blocked.map(|it| {
            format!(
                "{} waited to be sent to {}",
                size(it.unsent_bytes as f64),
                name(it)
            )
        }),
        uploads.filter(|_| broker.total.memory_waits == 0 && !cpu::is_interrupted(broker)),
    ])
}

pub(super) fn packet_loss(broker: &Interval) -> Option<String> {
    let (total, host) = (&broker.total, &broker.host);
    let loss = |lost, all, label| {
        (lost >= MIN_EVENTS && ratio(lost, all) >= LOSS_FRACTION)
            .then(|| format!("{lost} of {all} {label}"))
    };
    let datagrams = host.udp_received.saturating_add(host.udp_dropped);
    any_of([
        loss(
            total.quic_lost,
            total.quic_sent,
            "QUIC packets that it sent were lost",
        ),
        // A paused broker acknowledges late, so clients on its host retransmit without any loss.
        loss(
            host.tcp_retransmitted,
            host.tcp_sent,
            "TCP segments of its host were retransmitted",
        )
        .filter(|_| !cpu::is_interrupted(broker)),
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
    pub(super) fn new(cluster: &[Interval]) -> Self {
        let mut merged = Self::default();
        for leader in cluster {
            for (follower, waits) in &leader.follower_waits {
                merged.waits.entry(*follower).or_default().merge(*waits);
            }
            for (follower, replicas) in &leader.out_of_sync {
                *merged.out_of_sync.entry(*follower).or_default() += replicas;
            }
        }
        merged.waits.retain(|_, waits| waits.batches >= MIN_EVENTS);
        // A paused leader finds all followers slow, and the wait for a paused follower that is fenced
        // is charged to the one that remains.
        let paused: Vec<u32> = cluster
            .iter()
            .filter(|it| cpu::pauses(it).is_some())
            .map(|it| it.broker)
            .collect();
        merged
            .waits
            .retain(|id, _| paused.is_empty() || paused.contains(id));
        merged
    }

    /// Returns the brokers whose partitions have no leader, or that are silent and out of sync.
    pub(super) fn unavailable(&self, cluster: &[Interval]) -> Vec<Evidence> {
        let mut brokers = BTreeMap::new();
        for (&broker, &count) in &self.out_of_sync {
            if count > 0 && cluster.iter().all(|it| it.broker != broker) {
                brokers.insert(
                    broker,
                    format!("it was not observed, and {count} of its replicas stayed out of sync"),
                );
            }
        }
        for (&broker, count) in cluster.iter().flat_map(|it| &it.leaderless) {
            brokers.insert(broker, format!("{count} of its partitions have no leader"));
        }
        brokers
            .into_iter()
            .map(|(broker, text)| Evidence { broker, text })
            .collect()
    }

    pub(super) fn slow(&self, broker: &Interval) -> Option<String> {
        let follower = broker.broker;
        let mean = |waits: &FollowerWait| ratio(waits.wait_us, waits.batches);
        let others = self.waits.iter().filter(|(id, _)| **id != follower);
        // A broker with a slow link finds all of its own followers slow, so its reports are left out.
        let waits_of = |id| broker.follower_waits.get(id).copied().unwrap_or_default();
        let others = others.map(|(id, waits)| waits.since(waits_of(id)));
        let baseline = median(
            others
                .filter(|it| it.batches >= MIN_EVENTS)
                .map(|it| mean(&it)),
        );
        let limit = SLOW_FOLLOWER_US.max(SLOW_FOLLOWER_FACTOR * baseline);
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
