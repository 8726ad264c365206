//! Counts what a client's producers and consumers transfer.

use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use millrace_model::{BrokerId, ShardId};

use crate::Client;

/// The position of `record_count` in a frame's header.
const RECORD_COUNT_AT: usize = 28;

/// The totals of a client and its clones since it connected. Raw streams and queues are not counted.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Statistics {
    /// What its producers have sent.
    pub produced: ProduceCounts,
    /// What its consumers have received.
    pub consumed: ConsumeCounts,
    /// Its open connections.
    pub connections: Vec<ConnectionStatistics>,
}

/// What producers have sent. A batch that is sent again counts again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProduceCounts {
    /// The records.
    pub records: u64,
    /// The batches.
    pub batches: u64,
    /// The bytes of their frames, after compression.
    pub bytes: u64,
    /// The writes that carried them, comparable to Kafka's Produce requests.
    pub writes: u64,
    /// The batches that a broker has answered with an error, whether or not they were retried.
    pub rejected_batches: u64,
}

/// What consumers have received, including what the application has not read yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumeCounts {
    /// The records, including transaction markers.
    pub records: u64,
    /// The batches.
    pub batches: u64,
    /// The bytes of their frames, before decompression.
    pub bytes: u64,
}

/// The state of the connection to one broker shard.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct ConnectionStatistics {
    /// The broker's address.
    pub address: SocketAddr,
    /// The broker.
    pub broker: BrokerId,
    /// The shard.
    pub shard: ShardId,
    /// The smoothed round trip time.
    pub round_trip: Duration,
    /// The packets sent.
    pub sent_packets: u64,
    /// The packets that were sent and lost.
    pub lost_packets: u64,
    /// The UDP payload bytes sent.
    pub sent_bytes: u64,
    /// The UDP payload bytes received.
    pub received_bytes: u64,
}

/// The totals, which sessions add to once for many batches.
#[derive(Debug, Default)]
pub(crate) struct Counters(Mutex<(ProduceCounts, ConsumeCounts)>);

impl Client {
    /// Returns what this client has sent and received so far.
    #[must_use]
    pub fn statistics(&self) -> Statistics {
        let (produced, consumed) = *self.shared().counters.totals();
        let mut links = self.all_links();
        links.sort_by_key(std::sync::Arc::as_ptr);
        links.dedup_by_key(|link| std::sync::Arc::as_ptr(link));
        let connections = links.iter().filter_map(|link| {
            let stats = link.open_connection()?.stats();
            Some(ConnectionStatistics {
                address: link.addr(),
                broker: link.broker()?,
                shard: link.shard()?,
                round_trip: stats.path.rtt,
                sent_packets: stats.path.sent_packets,
                lost_packets: stats.path.lost_packets,
                sent_bytes: stats.udp_tx.bytes,
                received_bytes: stats.udp_rx.bytes,
            })
        });
        let mut connections: Vec<_> = connections.collect();
        connections.sort_by_key(|it| (it.broker, it.shard));
        Statistics {
            produced,
            consumed,
            connections,
        }
    }
}

impl ProduceCounts {
    pub(crate) fn record_frame(&mut self, frame: &[u8]) {
        let count = frame[RECORD_COUNT_AT..].first_chunk();
        self.records += u64::from(u32::from_le_bytes(*count.expect("a frame has a header")));
        self.batches += 1;
        self.bytes += frame.len() as u64;
    }
}

impl Counters {
    pub(crate) fn add_produced(&self, counts: ProduceCounts) {
        if counts != ProduceCounts::default() {
            let total = &mut self.totals().0;
            total.records += counts.records;
            total.batches += counts.batches;
            total.bytes += counts.bytes;
            total.writes += counts.writes;
            total.rejected_batches += counts.rejected_batches;
        }
    }

    pub(crate) fn add_consumed(&self, counts: ConsumeCounts) {
        if counts != ConsumeCounts::default() {
            let total = &mut self.totals().1;
            total.records += counts.records;
            total.batches += counts.batches;
            total.bytes += counts.bytes;
        }
    }

    /// No code can panic while holding this lock.
    fn totals(&self) -> MutexGuard<'_, (ProduceCounts, ConsumeCounts)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
