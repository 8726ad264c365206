//! The main thread of a running broker: announces readiness, and handles signals until it must stop.

use std::time::{Duration, Instant};

use flume::RecvTimeoutError;
use millrace_config::config::Config;
use millrace_config::signals::SignalAction;
use millrace_operations::operations::missing_security;

use super::announce::{self, ListenerAddresses};
use crate::broker::RunningBroker;
use crate::reload::Reloader;
use crate::supervisor;

/// Time after which the log first says what delays the `ready` line.
const FIRST_REPORT: Duration = Duration::from_secs(1);

/// The same for a broker that is ready before it joins, while its peers may still be starting.
const FIRST_REPORT_WHEN_READY: Duration = Duration::from_secs(10);

/// Interval between further reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// An input of the main thread.
pub(super) enum Event {
    Signal(SignalAction),
    /// The broker has begun to serve clients.
    Open,
}

/// Runs until a signal stops the broker, and returns its name.
pub(super) fn until_stopped(
    broker: &RunningBroker,
    config: &Config,
    mut reloader: Reloader,
    events: &flume::Receiver<Event>,
    started_at: Instant,
) -> &'static str {
    let ready = || {
        let addresses = ListenerAddresses {
            quic: broker.quic(),
            kafka: broker.kafka(),
            http: broker.http(),
        };
        announce::ready(config, addresses);
        tracing::debug!(ready_ms = started_at.elapsed().as_millis(), "ready");
    };
    // `Some` until the broker serves clients.
    let mut next_report = Some(Instant::now() + FIRST_REPORT);
    let is_ready_early = is_ready_before_joining(config);
    if is_ready_early {
        next_report = Some(Instant::now() + FIRST_REPORT_WHEN_READY);
        ready();
    }
    loop {
        let event = match next_report {
            Some(deadline) => events.recv_deadline(deadline),
            None => events.recv().map_err(RecvTimeoutError::from),
        };
        match event {
            Ok(Event::Open) => {
                if next_report.take().is_some() && !is_ready_early {
                    ready();
                }
                if config.prints_kafka_ready_lines {
                    announce::kafka_ready_lines(config.node_id);
                }
            }
            Ok(Event::Signal(SignalAction::Reload)) => reloader.reload(broker),
            Ok(Event::Signal(SignalAction::Stop(signal))) => return signal,
            Err(RecvTimeoutError::Timeout) => {
                report_wait(broker, config);
                next_report = Some(Instant::now() + REPORT_INTERVAL);
            }
            Err(RecvTimeoutError::Disconnected) => {
                unreachable!("the thread that waits for signals never ends")
            }
        }
    }
}

/// Returns whether the `ready` line need not wait for the quorum. Scripts start the brokers of a
/// cluster one after the other and wait for each line, so it waits only if it also vouches for a
/// bootstrap user or for token keys. Clients are not served before joining in either case.
fn is_ready_before_joining(config: &Config) -> bool {
    config.cluster().is_some() && config.bootstrap_user.0.is_none() && !config.has_issuer()
}

fn report_wait(broker: &RunningBroker, config: &Config) {
    let state = broker.on_first_shard(|shard| async move {
        (missing_security(&shard), shard.joined().raised().is_some())
    });
    let Some((Some(awaited), has_joined)) = state else {
        return;
    };
    if has_joined || config.cluster().is_none() {
        tracing::warn!("no client is served yet: {awaited}");
    } else {
        tracing::warn!(
            "no client is served yet: {awaited}. A majority of the voters must be running, and any firewall or NetworkPolicy must allow UDP between the brokers, to port {} on this one",
            broker.quic().port()
        );
    }
    if !is_ready_before_joining(config) {
        supervisor::notify(&format!("STATUS={awaited}"));
    }
}
