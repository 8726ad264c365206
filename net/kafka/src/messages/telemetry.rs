//! Client telemetry: GetTelemetrySubscriptions and PushTelemetry (KIP-714).

use std::fmt;

use bytes::Bytes;
use millrace_model::text::hex;

use crate::table::messages;

/// Identifies a client for its lifetime. A new client sends zeros and receives its id in the first
/// response.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientInstanceId(pub [u8; 16]);

impl fmt::Display for ClientInstanceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

impl fmt::Debug for ClientInstanceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClientInstanceId({self})")
    }
}

messages! {
    /// The GetTelemetrySubscriptions request.
    GetTelemetrySubscriptionsRequest {
        client_instance_id: ClientInstanceId,
    }

    /// The GetTelemetrySubscriptions response.
    GetTelemetrySubscriptionsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        client_instance_id: ClientInstanceId,
        subscription_id: i32,
        accepted_compression_types: Vec<i8>,
        push_interval_ms: i32,
        telemetry_max_bytes: i32,
        delta_temporality: bool,
        requested_metrics: Vec<String>,
    }

    /// The PushTelemetry request.
    PushTelemetryRequest {
        client_instance_id: ClientInstanceId,
        subscription_id: i32,
        terminating: bool,
        compression_type: i8,
        metrics: Bytes,
    }

    /// The PushTelemetry response.
    PushTelemetryResponse {
        throttle_time_ms: i32,
        error_code: i16,
    }
}
