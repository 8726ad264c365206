//! Detects lasting packet loss on the connection of a follower's stream.
//!
//! The counters are read when the follower sends something, so an idle stream has no timer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_model::BrokerId;
use millrace_net::transport::{Connection, RecvStream};
use millrace_runtime::{elapsed, now};
use millrace_shard::partition::replicas::{Incoming, StreamEnded};

/// A sample covers at least this time and this many packets.
const SAMPLE_TIME: Duration = Duration::from_secs(1);
const SAMPLE_PACKETS: u64 = 30;

/// The loss in a lossy sample. Congestion control causes less by design.
const LOSSY_PERCENT: u64 = 3;

/// A link is lossy after this many such samples in a row. A follower that pauses causes one.
const LOSSY_SAMPLES: u32 = 3;

/// Passes reports from the connection's shard to the shard that serves the stream.
#[derive(Clone, Default)]
pub(super) struct LossReports(Arc<AtomicBool>);

impl LossReports {
    /// Makes the stream on the connection's shard produce the reports.
    pub(super) fn measure(
        &self,
        stream: RecvStream,
        connection: &Connection,
        follower: BrokerId,
    ) -> MeasuredStream {
        MeasuredStream {
            stream,
            connection: connection.clone(),
            follower,
            sampled_at: now(),
            samples: Samples::default(),
            reports: self.clone(),
        }
    }

    /// Makes the stream on the serving shard deliver the reports.
    pub(super) fn deliver<S>(self, stream: S) -> ReportingStream<S> {
        ReportingStream {
            stream,
            reports: self,
        }
    }
}

/// See [`LossReports::measure`].
pub(super) struct MeasuredStream {
    stream: RecvStream,
    connection: Connection,
    follower: BrokerId,
    sampled_at: Instant,
    samples: Samples,
    reports: LossReports,
}

impl Incoming for MeasuredStream {
    async fn chunk(&mut self) -> Result<Bytes, StreamEnded> {
        let chunk = self.stream.chunk().await;
        if elapsed(self.sampled_at) >= SAMPLE_TIME {
            self.sampled_at = now();
            let path = self.connection.stats().path;
            if self.samples.add(path.sent_packets, path.lost_packets) {
                self.reports.0.store(true, Ordering::Relaxed);
                if self.samples.lossy == LOSSY_SAMPLES {
                    millrace_log::warn!(follower = %self.follower, "the link to a follower loses packets, so its replicas leave the ISR if they lag; check the network");
                }
            }
        }
        chunk
    }
}

/// See [`LossReports::deliver`].
pub(super) struct ReportingStream<S> {
    stream: S,
    reports: LossReports,
}

impl<S: Incoming> Incoming for ReportingStream<S> {
    async fn chunk(&mut self) -> Result<Bytes, StreamEnded> {
        self.stream.chunk().await
    }

    fn take_loss_report(&mut self) -> bool {
        let flag = &self.reports.0;
        flag.load(Ordering::Relaxed) && flag.swap(false, Ordering::Relaxed)
    }
}

/// The connection's counters at the last sample, and the number of lossy samples in a row.
#[derive(Default)]
struct Samples {
    sent: u64,
    lost: u64,
    lossy: u32,
}

impl Samples {
    /// Returns whether these counters complete a sample that shows a lossy link.
    fn add(&mut self, sent: u64, lost: u64) -> bool {
        let packets = sent.saturating_sub(self.sent);
        if packets < SAMPLE_PACKETS {
            return false;
        }
        let lossy = match lost.saturating_sub(self.lost) * 100 >= packets * LOSSY_PERCENT {
            true => self.lossy.saturating_add(1),
            false => 0,
        };
        *self = Self { sent, lost, lossy };
        lossy >= LOSSY_SAMPLES
    }
}
