//! Per-connection statistics and client identity, for the connection listing.
//!
//! Each request costs one increment and a copy of a timestamp that was already taken. The data
//! moves with the connection to another shard.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use millrace_kafka::Request;
use millrace_latency::ConnectionEntry;
use millrace_model::Timestamp;
use millrace_net::{TcpConnection, TimeSlice};
use millrace_shard::clock;
use millrace_shard::shard::Shard;
use millrace_shard::shard::services::ListedConnection;

use super::Connection;
use super::attribution::Inspection;
use crate::KafkaShard;

/// Names are truncated to this many characters.
const MAX_NAME_CHARS: usize = 256;

/// The statistics and client identity of one connection.
pub(super) struct ConnectionStats {
    since: Timestamp,
    started_at: Instant,
    /// When the last request was fully received.
    pub(super) last_request_at: Instant,
    pub(super) requests: u64,
    pub(super) client_id: Option<String>,
    /// Name and version of the client's library.
    software: Option<Arc<(String, String)>>,
    pub(super) group: Option<String>,
    /// Bytes received and sent on previous shards.
    previous_bytes: (u64, u64),
    pub(super) inspection: Inspection,
}

impl Default for ConnectionStats {
    fn default() -> Self {
        let now = millrace_runtime::now();
        Self {
            since: clock::timestamp(),
            started_at: now,
            last_request_at: now,
            requests: 0,
            client_id: None,
            software: None,
            group: None,
            previous_bytes: (0, 0),
            inspection: Inspection::new(now),
        }
    }
}

impl ConnectionStats {
    /// Records a request that was fully received at `received_at`.
    pub(super) fn record_request(
        &mut self,
        client_id: Option<&str>,
        request: &Request,
        received_at: Instant,
    ) {
        self.requests += 1;
        self.last_request_at = received_at;
        if self.client_id.is_none() {
            self.client_id = client_id.map(truncate);
        }
        match request {
            Request::ApiVersions(hello) if !hello.client_software_name.is_empty() => {
                let (name, version) = (&hello.client_software_name, &hello.client_software_version);
                self.software = Some(Arc::new((truncate(name), truncate(version))));
            }
            Request::JoinGroup(join) => self.record_group(&join.group_id),
            Request::SyncGroup(sync) => self.record_group(&sync.group_id),
            Request::Heartbeat(heartbeat) => self.record_group(&heartbeat.group_id),
            // A negative epoch means that the member is leaving.
            Request::StreamsGroupHeartbeat(heartbeat) => match heartbeat.member_epoch {
                0.. => self.record_group(&heartbeat.group_id),
                _ => self.group = None,
            },
            Request::ConsumerGroupHeartbeat(heartbeat) if heartbeat.member_epoch >= 0 => {
                self.record_group(&heartbeat.group_id);
            }
            Request::ConsumerGroupHeartbeat(_) | Request::LeaveGroup(_) => self.group = None,
            _ => {}
        }
    }

    /// Name and version of the client's library.
    pub(super) fn software(&self) -> Option<Arc<(String, String)>> {
        self.software.clone()
    }

    /// Returns whether a group member uses this connection.
    pub(super) fn is_group_member(&self) -> bool {
        self.group.is_some()
    }

    fn record_group(&mut self, group: &str) {
        if self.group.as_deref() != Some(group) {
            self.group = Some(truncate(group));
        }
    }

    /// Takes the statistics for the next shard, including the bytes transferred on this one.
    pub(super) fn take_for_handoff(&mut self, socket: &TcpConnection) -> Self {
        Self {
            previous_bytes: self.bytes(socket),
            ..std::mem::take(self)
        }
    }

    /// Returns the bytes received and sent on all shards.
    pub(super) fn bytes(&self, socket: &TcpConnection) -> (u64, u64) {
        let (received, sent) = self.previous_bytes;
        (received + socket.received(), sent + socket.sent())
    }
}

fn truncate(text: &str) -> String {
    text.chars().take(MAX_NAME_CHARS).collect()
}

/// Lists the Kafka connections of a shard.
pub(crate) async fn list_connections(shard: &Rc<Shard>) -> Vec<ListedConnection> {
    let (mut entries, mut time_slice) = (Vec::new(), TimeSlice::default());
    for connection in shard.service::<KafkaShard>().connections().all() {
        if let Some(connection) = connection.upgrade() {
            entries.push(connection.describe());
        }
        time_slice.proceed().await;
    }
    entries
}

impl Connection {
    fn describe(&self) -> ListedConnection {
        let (handoff, now) = (self.handoff.borrow(), millrace_runtime::now());
        let stats = &handoff.stats;
        let (software, software_version) = stats.software.as_deref().cloned().unzip();
        let seconds = |since| now.saturating_duration_since(since).as_secs_f64();
        let in_flight = self.in_flight.get() as u64;
        let path = self.socket.path();
        let (bytes_in, bytes_out) = stats.bytes(&self.socket);
        ListedConnection {
            id: 0,
            entry: ConnectionEntry {
                protocol: "kafka".to_owned(),
                peer: self.socket.peer().to_string(),
                shard: self.shard.id().0,
                client_id: stats.client_id.clone(),
                software,
                software_version,
                group: stats.group.clone(),
                broker: None,
                round_trip_us: path.round_trip.as_micros() as u64,
                unsent_bytes: path.unsent_bytes,
                since_ms: stats.since.0,
                age_seconds: seconds(stats.started_at),
                idle_seconds: seconds(stats.last_request_at),
                requests: stats.requests,
                answered: stats.requests.saturating_sub(in_flight),
                bytes_in,
                bytes_out,
                ..ConnectionEntry::default()
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_kafka::{
        ApiVersionsRequest, ConsumerGroupHeartbeatRequest, HeartbeatRequest, LeaveGroupRequest,
    };

    use super::*;

    #[test]
    fn a_group_is_reported_while_its_member_is_active() {
        let mut stats = ConnectionStats::default();
        let mut after = |request: Request| {
            stats.record_request(Some("c"), &request, Instant::now());
            stats.group.clone()
        };
        let heartbeat = |group: &str, member_epoch| ConsumerGroupHeartbeatRequest {
            group_id: group.to_owned(),
            member_epoch,
            ..Default::default()
        };
        let classic = HeartbeatRequest {
            group_id: "g".to_owned(),
            ..Default::default()
        };
        assert_eq!(after(ApiVersionsRequest::default().into()), None);
        assert_eq!(after(classic.into()).as_deref(), Some("g"));
        assert_eq!(after(LeaveGroupRequest::default().into()), None);
        assert_eq!(after(heartbeat("h", 0).into()).as_deref(), Some("h"));
        assert_eq!(after(heartbeat("h", -1).into()), None);
        assert_eq!(stats.requests, 5);
        assert_eq!(stats.client_id.as_deref(), Some("c"));
        assert_eq!(stats.software, None);
    }

    #[test]
    fn long_names_are_truncated() {
        let long = "\u{e9}".repeat(10_000);
        let mut stats = ConnectionStats::default();
        let request = ApiVersionsRequest {
            client_software_name: long.clone(),
            client_software_version: long.clone(),
            ..Default::default()
        };
        stats.record_request(Some(&long), &request.into(), Instant::now());
        let char_count = |text: &str| text.chars().count();
        assert_eq!(
            stats.client_id.as_deref().map(char_count),
            Some(MAX_NAME_CHARS)
        );
        let (name, version) = stats.software.as_deref().cloned().unwrap_or_default();
        assert_eq!(
            (char_count(&name), char_count(&version)),
            (MAX_NAME_CHARS, MAX_NAME_CHARS)
        );
    }
}
