//! Detects a failed broker before the connection's idle timeout.
//!
//! | failure | symptom | reaction |
//! | --- | --- | --- |
//! | the process exits and another takes its port | a stateless reset after the next datagram | quinn closes the connection |
//! | the process exits and its port is closed | "port unreachable" after the next datagram | the connection is closed immediately |
//! | the host or the network is down | no acknowledgement for [`SILENCE_LIMIT`] | a probe connection is attempted |
//!
//! A silent broker may recover, so silence alone does not close the connection. It is closed when
//! the probe succeeds, because the broker has then lost the old connection, or when the probe has
//! not succeeded within [`PROBE_TIMEOUT`]. If the broker responds on the old connection in the
//! meantime, that connection is kept.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quinn::{Connection, ConnectionStats, VarInt};
use tokio::sync::oneshot;

use crate::runtime::{Either, Runtime, race};
use crate::socket::UnreachableReceiver;

/// A broker is silent if it acknowledges nothing for this long, which covers several
/// retransmissions.
const SILENCE_LIMIT: Duration = Duration::from_secs(2);

/// The silence limit in round trips, used on slow paths where it is longer.
const SILENCE_ROUND_TRIPS: u32 = 8;

/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for the probe connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The parameters for a probe connection to the same broker.
pub(crate) struct Probe {
    pub(crate) endpoint: quinn::Endpoint,
    pub(crate) config: quinn::ClientConfig,
    pub(crate) broker: SocketAddr,
}

/// A guard that monitors a connection until it is dropped.
#[derive(Debug)]
pub(crate) struct Watch {
    _watched: oneshot::Sender<()>,
}

impl Watch {
    /// Starts monitoring the connection.
    pub(crate) fn start(
        runtime: &Runtime,
        connection: Connection,
        mut unreachable: UnreachableReceiver,
        probe: Probe,
    ) -> Self {
        let (watched, dropped) = oneshot::channel::<()>();
        let timers = runtime.clone();
        runtime.spawn(async move {
            let ended = race(dropped, connection.closed());
            let failure = async {
                match race(
                    unreachable.notified(),
                    silence(&timers, &connection, &probe),
                )
                .await
                {
                    Either::Left(()) => "nothing is listening on the broker's port",
                    Either::Right(()) => "the broker is not responding",
                }
            };
            if let Either::Right(reason) = race(ended, failure).await {
                tracing::debug!(broker = %probe.broker, why = reason, "closing a dead connection");
                connection.close(VarInt::from_u32(0), reason.as_bytes());
            }
        });
        Self { _watched: watched }
    }
}

/// Resolves when the connection should be closed because the broker is silent.
async fn silence(runtime: &Runtime, connection: &Connection, probe: &Probe) {
    let mut detector = SilenceDetector::default();
    loop {
        runtime.sleep(CHECK_INTERVAL).await;
        let stats = connection.stats();
        let limit = SILENCE_LIMIT.max(stats.path.rtt * SILENCE_ROUND_TRIPS);
        if !detector.is_silent(runtime.now(), TrafficCounters::from_stats(&stats), limit) {
            continue;
        }
        let probe_attempt = async {
            if let Ok(connecting) =
                probe
                    .endpoint
                    .connect_with(probe.config.clone(), probe.broker, &probe.name())
            {
                // A connection that stays silent is closed whether or not the probe succeeds.
                if runtime.timeout(PROBE_TIMEOUT, connecting).await.is_some() {
                    // A broker that was only paused responds on the old connection too.
                    runtime.sleep(CHECK_INTERVAL / 2).await;
                }
            }
        };
        let traffic_resumed = async {
            let before = stats.udp_rx.datagrams;
            while connection.stats().udp_rx.datagrams == before {
                runtime.sleep(CHECK_INTERVAL / 4).await;
            }
        };
        match race(traffic_resumed, probe_attempt).await {
            Either::Left(()) => detector = SilenceDetector::default(),
            Either::Right(()) => return,
        }
    }
}

impl Probe {
    fn name(&self) -> String {
        self.broker.ip().to_string()
    }
}

/// A snapshot of a connection's counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TrafficCounters {
    /// Datagrams received.
    received: u64,
    /// Ack-eliciting frames sent.
    sent: u64,
}

impl TrafficCounters {
    fn from_stats(stats: &ConnectionStats) -> Self {
        let sent = &stats.frame_tx;
        Self {
            received: stats.udp_rx.datagrams,
            // A loss probe is a PING or an IMMEDIATE_ACK.
            sent: sent.stream
                + sent.ping
                + sent.immediate_ack
                + sent.max_data
                + sent.max_stream_data,
        }
    }
}

/// Measures how long a connection has been silent while an acknowledgement is due.
#[derive(Debug, Default)]
struct SilenceDetector {
    /// The counters at the first check after the last received datagram.
    last: Option<TrafficCounters>,
    /// The time at which an unacknowledged frame was first noticed.
    unacked_since: Option<Instant>,
}

impl SilenceDetector {
    fn is_silent(&mut self, now: Instant, counters: TrafficCounters, limit: Duration) -> bool {
        match self.last {
            Some(last) if last.received == counters.received => {
                if counters.sent > last.sent {
                    let since = *self.unacked_since.get_or_insert(now);
                    return now.duration_since(since) >= limit;
                }
                false
            }
            _ => {
                *self = Self {
                    last: Some(counters),
                    unacked_since: None,
                };
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs one check per second on (received, sent) counters and returns whether each found
    /// silence.
    fn run_checks(samples: &[(u64, u64)]) -> Vec<bool> {
        let mut detector = SilenceDetector::default();
        let start = Instant::now();
        let check = |(second, (received, sent)): (u64, &(u64, u64))| {
            let counters = TrafficCounters {
                received: *received,
                sent: *sent,
            };
            detector.is_silent(start + Duration::from_secs(second), counters, SILENCE_LIMIT)
        };
        (0..).zip(samples).map(check).collect()
    }

    #[test]
    fn a_peer_that_does_not_respond_is_silent() {
        let silent = run_checks(&[(5, 5), (5, 6), (5, 7), (5, 7), (5, 8)]);
        assert_eq!(silent, [false, false, false, true, true]);
    }

    #[test]
    fn an_idle_peer_need_not_respond() {
        assert!(!run_checks(&[(5, 5); 10]).contains(&true));
    }

    #[test]
    fn a_response_resets_the_timer() {
        let silent = run_checks(&[
            (5, 5),
            (5, 6),
            (5, 6),
            (6, 6),
            (6, 6),
            (6, 7),
            (6, 7),
            (6, 7),
        ]);
        assert_eq!(
            silent,
            [false, false, false, false, false, false, false, true]
        );
    }
}
