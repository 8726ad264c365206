//! Client metrics (KIP-714): GetTelemetrySubscriptions and PushTelemetry.
//!
//! Operators create subscriptions with `millctl subscription`. The two APIs are offered only to
//! clients that connect while a subscription exists; without one, nothing is requested or stored.
//! The metrics are served at `/clients`.
//!
//! **Bound:** a shard keeps at most [`MAX_VALUES`] values, from the clients that pushed most
//! recently.

mod subscriptions;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_kafka::{
    ApiKey, ClientInstanceId, GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse,
    PushTelemetryRequest, PushTelemetryResponse,
};
use millrace_latency::ClientEntry;
use millrace_latency::otlp::{ClientMetric, read_metrics};
use millrace_model::ErrorCode;
use millrace_model::batch::{Compression, CompressionError, Decompressor};
use millrace_replication::cluster::{Cluster, NamedKind};
use millrace_runtime::{blocking, elapsed, now, random_bits};
use millrace_shard::shard::Shard;

use super::context::RequestContext;
use crate::KafkaShard;
use subscriptions::{ClientAttributes, RequestedMetrics, base64_form};

/// Maximum size of a pushed message as sent: Kafka's default.
const MAX_MESSAGE: usize = 1 << 20;

/// Maximum size after decompression.
const MAX_DECOMPRESSED_LEN: usize = 8 << 20;

/// Maximum metric values per shard, at a few hundred bytes each.
const MAX_VALUES: usize = 50_000;

/// A client expires after this many intervals without a push.
const EXPIRY_INTERVALS: u32 = 3;

/// The APIs that are offered while there is a subscription.
pub(super) const APIS: [ApiKey; 2] = [ApiKey::GetTelemetrySubscriptions, ApiKey::PushTelemetry];

/// Returns whether any client metrics subscription exists.
pub(super) fn has_subscriptions(cluster: &Cluster) -> bool {
    let mut owners = cluster.named_owners();
    owners.any(|owner| owner.kind == NamedKind::ClientMetrics)
}

/// The latest metrics pushed by the clients of a shard.
#[derive(Default)]
pub(crate) struct Telemetry(RefCell<BTreeMap<ClientInstanceId, PushedMetrics>>);

struct PushedMetrics {
    at: Instant,
    interval: Duration,
    /// Whether the client has requested its subscription since the last push. It may then push at
    /// once.
    has_requested: bool,
    client: ClientEntry,
}

impl Telemetry {
    /// Returns the clients that have pushed metrics recently.
    pub(super) fn clients(&self) -> Vec<ClientEntry> {
        let mut clients = self.0.borrow_mut();
        clients.retain(|_, pushed| elapsed(pushed.at) < pushed.interval * EXPIRY_INTERVALS);
        let pushed = clients
            .values()
            .filter(|pushed| !pushed.client.metrics.is_empty());
        let with_age = pushed.map(|pushed| ClientEntry {
            age_seconds: elapsed(pushed.at).as_secs_f64(),
            ..pushed.client.clone()
        });
        with_age.collect()
    }

    /// Returns whether a client is pushing before its interval has passed.
    fn is_too_early(&self, id: ClientInstanceId) -> bool {
        let clients = self.0.borrow();
        let pushed = clients.get(&id).filter(|pushed| !pushed.has_requested);
        // Allow for client jitter and clock differences.
        pushed.is_some_and(|pushed| elapsed(pushed.at) < pushed.interval / 2)
    }

    fn record_subscription_request(&self, id: ClientInstanceId) {
        if let Some(pushed) = self.0.borrow_mut().get_mut(&id) {
            pushed.has_requested = true;
        }
    }

    fn store(&self, id: ClientInstanceId, client: ClientEntry, interval: Duration) {
        let mut clients = self.0.borrow_mut();
        clients.retain(|_, pushed| elapsed(pushed.at) < pushed.interval * EXPIRY_INTERVALS);
        let pushed = PushedMetrics {
            at: now(),
            interval,
            has_requested: false,
            client,
        };
        clients.insert(id, pushed);
        // An entry without metrics also takes memory.
        let size = |pushed: &PushedMetrics| pushed.client.metrics.len() + 1;
        let mut value_count: usize = clients.values().map(size).sum();
        while value_count > MAX_VALUES {
            let oldest = clients.iter().min_by_key(|(_, pushed)| pushed.at);
            let Some(id) = oldest.map(|(id, _)| *id) else {
                break;
            };
            value_count -= clients.remove(&id).as_ref().map_or(0, size);
        }
    }
}

/// Handles GetTelemetrySubscriptions.
pub(super) async fn subscriptions(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: GetTelemetrySubscriptionsRequest,
) -> GetTelemetrySubscriptionsResponse {
    let id = match request.client_instance_id == ClientInstanceId::default() {
        false => request.client_instance_id,
        true => match random_bits() {
            Ok(bits) => generated_id(bits),
            Err(error) => {
                millrace_log::error!(%error, "cannot get random bytes from the system");
                return GetTelemetrySubscriptionsResponse {
                    error_code: ErrorCode::UnknownServerError as i16,
                    ..Default::default()
                };
            }
        },
    };
    let requested = requested(shard, context, id);
    shard
        .service::<KafkaShard>()
        .telemetry()
        .record_subscription_request(id);
    let accepted = [
        Compression::Zstd,
        Compression::Lz4,
        Compression::Gzip,
        Compression::Snappy,
    ];
    GetTelemetrySubscriptionsResponse {
        client_instance_id: id,
        subscription_id: requested.id(),
        accepted_compression_types: accepted.map(|it| it as i8).to_vec(),
        push_interval_ms: requested.interval_ms,
        telemetry_max_bytes: i32::try_from(MAX_MESSAGE).unwrap_or(i32::MAX),
        requested_metrics: requested.metrics,
        ..Default::default()
    }
}

/// As in Kafka, the id's text never starts with a hyphen, which tools would take for an option.
const fn generated_id(mut bits: [u8; 16]) -> ClientInstanceId {
    bits[0] &= 0x7f;
    ClientInstanceId(bits)
}

/// Handles PushTelemetry.
pub(super) async fn push(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: PushTelemetryRequest,
) -> PushTelemetryResponse {
    let result = accept_push(shard, context, request).await;
    PushTelemetryResponse {
        error_code: result.err().unwrap_or(ErrorCode::None) as i16,
        ..Default::default()
    }
}

async fn accept_push(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: PushTelemetryRequest,
) -> Result<(), ErrorCode> {
    let id = request.client_instance_id;
    if id == ClientInstanceId::default() {
        return Err(ErrorCode::InvalidRequest);
    }
    let requested = requested(shard, context, id);
    let telemetry = shard.service::<KafkaShard>().telemetry();
    if !request.terminating && telemetry.is_too_early(id) {
        return Err(ErrorCode::ThrottlingQuotaExceeded);
    }
    if request.subscription_id != requested.id() {
        return Err(ErrorCode::UnknownSubscriptionId);
    }
    let compression = usize::try_from(request.compression_type).ok();
    let compression = compression.and_then(|number| Compression::ALL.get(number));
    let compression = *compression.ok_or(ErrorCode::UnsupportedCompressionType)?;
    if request.metrics.len() > MAX_MESSAGE {
        return Err(ErrorCode::TelemetryTooLarge);
    }
    let metrics = request.metrics;
    let metrics = blocking(move || decompress(compression, &metrics)).await?;
    let (software, software_version) = match context.software.as_deref() {
        Some((name, version)) => (Some(name.clone()), Some(version.clone())),
        None => (None, None),
    };
    let client = ClientEntry {
        client_instance_id: base64_form(id),
        client_id: context.client_id.clone(),
        software,
        software_version,
        peer: context.peer.to_string(),
        metrics,
        ..ClientEntry::default()
    };
    let interval = u64::try_from(requested.interval_ms).unwrap_or(0);
    telemetry.store(id, client, Duration::from_millis(interval));
    Ok(())
}

fn decompress(compression: Compression, message: &Bytes) -> Result<Vec<ClientMetric>, ErrorCode> {
    let mut decompressor = Decompressor::new();
    // An empty push has no bytes at all, which some decompressors reject.
    let message = match message.is_empty() {
        true => &[][..],
        false => match decompressor.decompress(compression, message, MAX_DECOMPRESSED_LEN) {
            Ok(message) => message,
            Err(CompressionError::TooLarge { .. }) => return Err(ErrorCode::TelemetryTooLarge),
            Err(CompressionError::Malformed { .. }) => return Err(ErrorCode::InvalidRecord),
        },
    };
    read_metrics(message).map_err(|_| ErrorCode::InvalidRecord)
}

fn requested(shard: &Shard, context: &RequestContext, id: ClientInstanceId) -> RequestedMetrics {
    let software = context.software.as_deref();
    let client = ClientAttributes {
        id,
        client_id: context.client_id.as_deref(),
        software: software.map(|(name, version)| (name.as_str(), version.as_str())),
        peer: context.peer,
    };
    RequestedMetrics::for_client(&shard.metadata().cluster(), &client)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_entries_are_evicted_at_the_limit() {
        let telemetry = Telemetry::default();
        let client = |value_count| ClientEntry {
            metrics: vec![ClientMetric::default(); value_count],
            ..ClientEntry::default()
        };
        let hour = Duration::from_secs(3_600);
        for number in 0..4 {
            let id = ClientInstanceId([number; 16]);
            telemetry.store(id, client(MAX_VALUES / 3), hour);
        }
        assert_eq!(telemetry.clients().len(), 2);
        assert!(telemetry.is_too_early(ClientInstanceId([3; 16])));
        telemetry.record_subscription_request(ClientInstanceId([3; 16]));
        assert!(!telemetry.is_too_early(ClientInstanceId([3; 16])));
        assert!(!telemetry.is_too_early(ClientInstanceId([0; 16])));
    }
}
