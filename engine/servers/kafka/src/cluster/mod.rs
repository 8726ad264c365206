//! Cluster discovery: ApiVersions, Metadata and FindCoordinator.

mod addresses;
mod metadata;

use std::rc::Rc;

use millrace_kafka::{
    ApiKey, ApiVersion, ApiVersionsRequest, ApiVersionsResponse, Coordinator,
    FindCoordinatorRequest, FindCoordinatorResponse,
};
use millrace_model::{BrokerId, ErrorCode, LeaderEpoch, LogId};
use millrace_operations::coordinator::groups::Groups;
use millrace_operations::operations::Caller;
use millrace_operations::operations::transactions;
use millrace_replication::Rejection;
use millrace_replication::cluster::{BrokerState, Cluster, Operation, Partition};
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;

use super::admin::with_features;
use super::apis::OFFERED;
use super::context::RequestContext;
use super::guard::{self, Verdict};
use super::telemetry;
pub(crate) use addresses::{
    BrokerAddress, PartitionFields, WithoutListener, address_of, listed_brokers, live_brokers,
    registered_brokers,
};
pub(super) use metadata::metadata;

/// Maximum length of a client's software name or version.
const MAX_SOFTWARE_LEN: usize = 256;

/// Returns the APIs that every broker of this version offers.
pub(super) fn versions() -> ApiVersionsResponse {
    offered(|api| !telemetry::APIS.contains(&api))
}

fn offered(is_offered: impl Fn(ApiKey) -> bool) -> ApiVersionsResponse {
    let offered = OFFERED.iter().filter(|api| is_offered(**api));
    let offered = offered.map(|api| api.served());
    ApiVersionsResponse {
        api_keys: offered
            .map(|range| ApiVersion {
                api_key: range.api.key(),
                min_version: range.min,
                max_version: range.max,
            })
            .collect(),
        ..Default::default()
    }
}

/// Handles ApiVersions.
pub(super) async fn api_versions(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: ApiVersionsRequest,
) -> ApiVersionsResponse {
    if let Err(code) = check_api_versions(shard, context.version, &request) {
        return ApiVersionsResponse {
            error_code: code as i16,
            ..Default::default()
        };
    }
    let cluster = shard.metadata().cluster();
    // Offer telemetry only if there is a subscription; otherwise clients would keep polling for
    // one.
    let versions = match telemetry::has_subscriptions(&cluster) {
        true => offered(|_| true),
        false => versions(),
    };
    with_features(&cluster, context.version, versions)
}

/// Validates the client's software, and that it reached the broker that it expected (KIP-1242).
fn check_api_versions(
    shard: &Shard,
    version: i16,
    request: &ApiVersionsRequest,
) -> Result<(), ErrorCode> {
    let software = [
        &request.client_software_name,
        &request.client_software_version,
    ];
    if version >= 3
        && !software
            .into_iter()
            .all(|name| is_valid_software_name(name))
    {
        return Err(ErrorCode::InvalidRequest);
    }
    match (&request.cluster_id, request.node_id) {
        (None, NO_BROKER) => Ok(()),
        (None, _) | (_, NO_BROKER) => Err(ErrorCode::InvalidRequest),
        (Some(cluster), node) if node == node_id(shard) && *cluster == cluster_id(shard) => Ok(()),
        _ => Err(ErrorCode::RebootstrapRequired),
    }
}

/// Returns whether Kafka accepts this as a client software name or version: letters, digits, dots
/// and dashes, starting and ending with a letter or digit.
fn is_valid_software_name(name: &str) -> bool {
    let is_inner = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-');
    let ends = [name.bytes().next(), name.bytes().next_back()];
    name.len() <= MAX_SOFTWARE_LEN
        && name.bytes().all(is_inner)
        && ends
            .into_iter()
            .all(|end| end.is_some_and(|byte| byte.is_ascii_alphanumeric()))
}

/// Returns this broker's id in wire format.
pub(crate) fn node_id(shard: &Shard) -> i32 {
    i32::try_from(shard.broker().0).unwrap_or(i32::MAX)
}

/// Converts a broker id to wire format; `None` becomes -1.
pub(crate) fn signed_id(broker: Option<BrokerId>) -> i32 {
    broker.map_or(NO_BROKER, |broker| {
        i32::try_from(broker.0).unwrap_or(i32::MAX)
    })
}

/// Wire value for "no broker".
const NO_BROKER: i32 = -1;

/// Returns the error code of a partition: `LEADER_NOT_AVAILABLE` if it has no leader.
pub(crate) fn leader_error(partition: &Partition) -> i16 {
    match partition.leader {
        Some(_) => ErrorCode::None as i16,
        None => ErrorCode::LeaderNotAvailable as i16,
    }
}

/// Converts broker ids to wire format.
pub(crate) fn signed_ids(brokers: &[BrokerId]) -> Vec<i32> {
    brokers.iter().map(|id| signed_id(Some(*id))).collect()
}

/// Returns the replicas whose brokers are fenced or unregistered, or whose directory has failed.
pub(crate) fn offline_replicas(cluster: &Cluster, log: LogId, partition: &Partition) -> Vec<i32> {
    let is_online = |id: &BrokerId| {
        let broker = cluster.broker(*id);
        broker.is_some_and(|broker| broker.state != BrokerState::Fenced)
    };
    let replicas = partition.replicas.iter();
    let offline = replicas.filter(|id| !is_online(id) || cluster.is_offline(log, **id));
    offline.map(|id| signed_id(Some(*id))).collect()
}

/// Parses a client's leader epoch. A negative value means none.
pub(crate) fn epoch(signed: i32) -> Option<LeaderEpoch> {
    u32::try_from(signed).ok().map(LeaderEpoch)
}

/// Converts a leader epoch to wire format.
pub(crate) fn signed_epoch(epoch: LeaderEpoch) -> i32 {
    i32::try_from(epoch.0).unwrap_or(i32::MAX)
}

/// Returns the cluster id in the form in which it was configured.
pub(crate) fn cluster_id(shard: &Shard) -> String {
    let config = shard.config();
    let id = config.cluster_id_for_kafka_clients(shard.cluster_id());
    id.to_owned()
}

/// Returns the controller id reported to clients: this broker, because any broker forwards changes.
pub(crate) fn controller_id(shard: &Shard) -> i32 {
    node_id(shard)
}

/// The key types of FindCoordinator.
const KEY_TYPE_GROUP: i8 = 0;
const KEY_TYPE_TRANSACTION: i8 = 1;

/// The first version that can look up several coordinators at once.
const FIRST_WITH_BATCHED_KEYS: i16 = 4;

/// Handles FindCoordinator. The coordinator of a group or transactional id is the leader of its
/// coordinator partition. Share groups have no coordinator.
pub(super) async fn find_coordinator(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    if context.version >= FIRST_WITH_BATCHED_KEYS {
        let mut coordinators = Vec::with_capacity(request.coordinator_keys.len());
        let mut pace = shard.pace();
        for key in request.coordinator_keys {
            pace.step().await;
            coordinators.push(coordinator(shard, context, request.key_type, key).await);
        }
        return FindCoordinatorResponse {
            coordinators,
            ..Default::default()
        };
    }
    // The guard checks only batched keys: it cannot tell an empty batch from an empty single key.
    if let Err(rejection) = authorize_key(&context.caller(), request.key_type, &request.key) {
        return FindCoordinatorResponse {
            error_code: rejection.code as i16,
            error_message: Some(rejection.message),
            node_id: -1,
            port: -1,
            ..Default::default()
        };
    }
    let result = coordinator(shard, context, request.key_type, request.key).await;
    FindCoordinatorResponse {
        error_code: result.error_code,
        error_message: result.error_message,
        node_id: result.node_id,
        host: result.host,
        port: result.port,
        ..Default::default()
    }
}

async fn coordinator(
    shard: &Rc<Shard>,
    context: &RequestContext,
    key_type: i8,
    key: String,
) -> Coordinator {
    let result = match key_type {
        KEY_TYPE_GROUP => {
            let result = Groups::of(shard).coordinator_of(&key).await;
            with_address(shard, context, result)
        }
        KEY_TYPE_TRANSACTION => {
            let result = transactions::coordinator_of(shard, &context.caller(), &key).await;
            with_address(shard, context, result)
        }
        _ => Err(Rejection::new(
            ErrorCode::InvalidRequest,
            "only groups and transactions have coordinators here",
        )),
    };
    match result {
        Ok((broker, (host, port))) => Coordinator {
            key,
            node_id: signed_id(Some(broker)),
            host,
            port,
            ..Default::default()
        },
        Err(rejection) => Coordinator {
            key,
            node_id: NO_BROKER,
            host: String::new(),
            port: -1,
            error_code: rejection.code as i16,
            error_message: Some(rejection.message),
        },
    }
}

/// Adds the Kafka address to the result of a coordinator lookup.
fn with_address(
    shard: &Shard,
    context: &RequestContext,
    result: Result<BrokerId, Rejection>,
) -> Result<(BrokerId, (String, i32)), Rejection> {
    let broker = result.map_err(|rejection| {
        Rejection::new(ErrorCode::CoordinatorNotAvailable, rejection.message)
    })?;
    let unknown = || {
        let message = format!(
            "broker {broker} has no listener {}",
            context.listener.name()
        );
        Rejection::new(ErrorCode::CoordinatorNotAvailable, message)
    };
    let address = address_of(shard, context, broker).ok_or_else(unknown)?;
    Ok((broker, address))
}

/// Authorizes FindCoordinator: one key up to version 3, any number in later versions.
pub(super) fn authorize_find_coordinator(
    caller: &Caller<'_>,
    request: &mut FindCoordinatorRequest,
) -> Verdict {
    let kind = request.key_type;
    let may_find = |key: &str| authorize_key(caller, kind, key);
    let mut rejected = Vec::new();
    request.coordinator_keys.retain(|key| match may_find(key) {
        Ok(()) => true,
        Err(rejection) => {
            rejected.push(Coordinator {
                key: key.clone(),
                node_id: -1,
                port: -1,
                error_code: rejection.code as i16,
                error_message: Some(rejection.message),
                ..Default::default()
            });
            false
        }
    });
    let rejections = FindCoordinatorResponse {
        coordinators: rejected,
        ..Default::default()
    };
    guard::allow_partially(rejections)
}

fn authorize_key(caller: &Caller<'_>, key_type: i8, key: &str) -> Result<(), Rejection> {
    match key_type {
        KEY_TYPE_GROUP => caller.authorize(Operation::Describe, Resource::group(key)),
        KEY_TYPE_TRANSACTION => {
            caller.authorize(Operation::Describe, Resource::transactional_id(key))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_software_names_follow_the_kafka_rule() {
        for name in ["librdkafka", "apache-kafka-java", "3.9.0", "a", "2.0.2-RC1"] {
            assert!(is_valid_software_name(name), "{name}");
        }
        for name in ["", "-a", "a.", "a b", "ä", "a/b"] {
            assert!(!is_valid_software_name(name), "{name:?}");
        }
        assert!(!is_valid_software_name(&"a".repeat(MAX_SOFTWARE_LEN + 1)));
    }
}
