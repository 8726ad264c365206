//! The table of Kafka APIs: the handler of each API, and how its requests are authorized.
//!
//! A row is `Api => handler, guard;`. A handler is `async fn(shard, context, request) -> response`.
//! It is dropped when its connection ends, so work that must outlive the client needs its own task.
//! Produce and Fetch have no handler here: see [`produce::start`] and [`fetch`](super::fetch::fetch).
//!
//! | guard | authorization |
//! | --- | --- |
//! | `none` | None is required. |
//! | `handler` | The handler or its operation authorizes each resource before looking it up. |
//! | `cluster(fields)` | The cluster permission in the requirements table. A denial sets the response's `error_code`, and `error_message` if it is listed. |
//! | `cluster_each(deny)` | The same, for a response with only per-item error codes, which `deny(request, rejection)` builds. |
//! | `items(authorize)` | `authorize(caller, request)` returns a [`Verdict`]. With `items(authorize, shard)`, the shard is its first argument. |
//! | `items(authorize) in list` | The same, if `authorize` removes denied items. Their errors are appended to this list of the response. |
//!
//! **Invariant:** the generated matches are exhaustive, so a new API does not compile until it has
//! a handler and a guard.

use std::rc::Rc;

use millrace_kafka::{ApiKey, Request, Response};
use millrace_operations::operations::Caller;
use millrace_shard::shard::Shard;

use super::context::RequestContext;
use super::guard::{self, Verdict};
use super::{
    admin, cluster, connection, delete_records, groups, offsets, produce, producers, share,
    telemetry, transactions,
};

/// Expands the guard of a row to an expression of type [`Verdict`].
macro_rules! verdict {
    ($api:ident, $shard:ident, $caller:ident, $request:ident, none) => {
        guard::allow()
    };
    ($api:ident, $shard:ident, $caller:ident, $request:ident, handler) => {
        guard::allow()
    };
    ($api:ident, $shard:ident, $caller:ident, $request:ident, cluster(error_code $(, $message:ident)?)) => {
        guard::authorize_cluster($caller, ApiKey::$api, |rejection| {
            let mut response = Response::$api(Default::default());
            if let Response::$api(body) = &mut response {
                body.error_code = rejection.code as i16;
                $(body.$message = Some(rejection.message.clone());)?
            }
            response
        })
    };
    ($api:ident, $shard:ident, $caller:ident, $request:ident, cluster_each($deny:path)) => {
        guard::authorize_cluster($caller, ApiKey::$api, |rejection| {
            Response::$api($deny($request, rejection))
        })
    };
    ($api:ident, $shard:ident, $caller:ident, $request:ident, items($authorize:path)) => {
        $authorize($caller, $request)
    };
    ($api:ident, $shard:ident, $caller:ident, $request:ident, items($authorize:path, shard)) => {
        $authorize($shard, $caller, $request)
    };
}

/// Generates the list of offered APIs, the dispatch and the authorization from the table.
macro_rules! apis {
    ($($api:ident $(=> $handler:path)?, $guard:ident $(($($argument:tt)*))? $(in $list:ident)?;)*) => {
        /// The APIs that ApiVersions offers, in key order.
        pub(super) const OFFERED: &[ApiKey] = &[$(ApiKey::$api),*];

        /// The kind of guard of each API.
        #[cfg(test)]
        const GUARDS: &[(ApiKey, &str)] = &[$((ApiKey::$api, stringify!($guard))),*];

        /// Calls the handler of a request. Returns `None` for Produce and Fetch.
        pub(super) async fn handle(
            shard: &Rc<Shard>,
            context: &RequestContext,
            request: Request,
        ) -> Option<Response> {
            Some(match request {
                $($(Request::$api(request) => $handler(shard, context, request).await.into(),)?)*
                Request::Produce(_) | Request::Fetch(_) => return None,
            })
        }

        /// Removes the unauthorized items from a request, or rejects the whole request.
        pub(super) fn authorize(
            shard: &Shard,
            caller: &Caller<'_>,
            request: &mut Request,
        ) -> Verdict {
            match request {
                $(Request::$api(_body) => {
                    verdict!($api, shard, caller, _body, $guard $(($($argument)*))?)
                })*
            }
        }

        /// Appends the errors for unauthorized items to the response.
        pub(super) fn with_rejections(response: Response, rejections: Response) -> Response {
            match (response, rejections) {
                $($((Response::$api(mut merged), Response::$api(rejected)) => {
                    merged.$list.extend(rejected.$list);
                    merged.into()
                })?)*
                (response, _) => response,
            }
        }
    };
}

apis! {
    Produce, items(produce::authorize, shard) in responses;
    Fetch, handler;
    ListOffsets => offsets::list, items(offsets::authorize_list) in topics;
    Metadata => cluster::metadata, handler;
    OffsetCommit => groups::offset_commit,
        items(groups::authorize_offset_commit, shard) in topics;
    OffsetFetch => groups::offset_fetch, handler;
    FindCoordinator => cluster::find_coordinator,
        items(cluster::authorize_find_coordinator) in coordinators;
    JoinGroup => groups::join_group, handler;
    Heartbeat => groups::heartbeat, handler;
    LeaveGroup => groups::leave_group, handler;
    SyncGroup => groups::sync_group, handler;
    DescribeGroups => groups::describe_groups, handler;
    ListGroups => groups::list_groups, handler;
    SaslHandshake => connection::unexpected_handshake, none;
    ApiVersions => cluster::api_versions, none;
    CreateTopics => admin::create_topics, handler;
    DeleteTopics => admin::delete_topics, handler;
    DeleteRecords => delete_records::delete_records,
        items(delete_records::authorize_delete_records) in topics;
    InitProducerId => producers::init, items(producers::authorize_init);
    OffsetForLeaderEpoch => offsets::for_leader_epoch,
        items(offsets::authorize_for_leader_epoch) in topics;
    AddPartitionsToTxn => transactions::add_partitions, handler;
    AddOffsetsToTxn => transactions::add_offsets, items(transactions::authorize_add_offsets);
    EndTxn => transactions::end, items(transactions::authorize_end);
    WriteTxnMarkers => transactions::write_markers, cluster_each(transactions::deny_write_markers);
    TxnOffsetCommit => groups::txn_offset_commit,
        items(groups::authorize_txn_offset_commit) in topics;
    DescribeAcls => admin::describe_acls, cluster(error_code, error_message);
    CreateAcls => admin::create_acls, cluster_each(admin::deny_create_acls);
    DeleteAcls => admin::delete_acls, cluster_each(admin::deny_delete_acls);
    DescribeConfigs => admin::describe_configs, handler;
    AlterConfigs => admin::alter_configs, handler;
    AlterReplicaLogDirs => admin::alter_replica_log_dirs,
        cluster_each(admin::deny_alter_replica_log_dirs);
    DescribeLogDirs => admin::describe_log_dirs, cluster(error_code);
    SaslAuthenticate => connection::unexpected_authentication, none;
    CreatePartitions => admin::create_partitions, handler;
    CreateDelegationToken => admin::create_token, handler;
    RenewDelegationToken => admin::renew_token, none;
    ExpireDelegationToken => admin::expire_token, none;
    DescribeDelegationToken => admin::describe_tokens, handler;
    DeleteGroups => groups::delete_groups, handler;
    ElectLeaders => admin::elect_leaders, cluster(error_code);
    IncrementalAlterConfigs => admin::incremental_alter_configs, handler;
    AlterPartitionReassignments => admin::alter_partition_reassignments,
        cluster(error_code, error_message);
    ListPartitionReassignments => admin::list_partition_reassignments,
        cluster(error_code, error_message);
    OffsetDelete => groups::offset_delete, items(groups::authorize_offset_delete) in topics;
    DescribeClientQuotas => admin::describe_client_quotas, cluster(error_code, error_message);
    AlterClientQuotas => admin::alter_client_quotas, cluster_each(admin::deny_alter_client_quotas);
    DescribeUserScramCredentials => admin::describe_users, cluster(error_code, error_message);
    AlterUserScramCredentials => admin::alter_users, cluster_each(admin::deny_alter_users);
    DescribeQuorum => admin::describe_quorum, cluster(error_code, error_message);
    UpdateFeatures => admin::update_features, cluster(error_code, error_message);
    DescribeCluster => admin::describe_cluster, handler;
    DescribeProducers => producers::describe, items(producers::authorize_describe) in topics;
    UnregisterBroker => admin::unregister_broker, cluster(error_code, error_message);
    DescribeTransactions => admin::describe_transactions,
        items(admin::authorize_describe_transactions) in transaction_states;
    ListTransactions => admin::list_transactions, handler;
    ConsumerGroupHeartbeat => groups::consumer_group_heartbeat, handler;
    ConsumerGroupDescribe => groups::consumer_group_describe, handler;
    GetTelemetrySubscriptions => telemetry::subscriptions, none;
    PushTelemetry => telemetry::push, none;
    ListConfigResources => admin::list_config_resources, cluster(error_code);
    DescribeTopicPartitions => admin::describe_topic_partitions, handler;
    ShareGroupHeartbeat => groups::share_group_heartbeat, handler;
    ShareGroupDescribe => groups::share_group_describe, handler;
    ShareFetch => share::fetch, handler;
    ShareAcknowledge => share::acknowledge, handler;
    AddRaftVoter => admin::add_voter, cluster(error_code, error_message);
    RemoveRaftVoter => admin::remove_voter, cluster(error_code, error_message);
    StreamsGroupHeartbeat => groups::streams_group_heartbeat, handler;
    StreamsGroupDescribe => groups::streams_group_describe, handler;
    DescribeShareGroupOffsets => groups::describe_share_group_offsets, handler;
    AlterShareGroupOffsets => groups::alter_share_group_offsets, handler;
    DeleteShareGroupOffsets => groups::delete_share_group_offsets, handler;
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::{env, fs};

    use millrace_security::requirements::{
        Condition, Need, RequiredPermission, Requirement, ResourceScope, required_permissions,
    };

    use super::*;

    const PAGE: &str = "docs/reference/kafka-apis.md";

    const INTRODUCTION: &str = "\
# Kafka APIs

<!-- Generated from the table of APIs. To update: MILLRACE_BLESS=1 cargo test --workspace --lib reference_page -->

This page lists the supported Kafka APIs, their versions, and the permissions that they require when [ACLs](../security.md) are enforced.
A request needs each of the permissions separated by semicolons that applies to it.
Listings omit the resources that the client is not authorized to see.
See also the [differences from Kafka](../clients.md#what-differs-from-kafka).

Produce is advertised from version 0, because librdkafka before 2.11.1 otherwise disables compression.
The two telemetry APIs are advertised only while a client metrics subscription exists.

| API | Key | Versions | Required permissions |
| --- | --- | --- | --- |
";

    fn row(api: ApiKey) -> String {
        let versions = match (api.min_version(), api.max_version()) {
            (min, max) if min == max => min.to_string(),
            (min, max) => format!("{min} to {max}"),
        };
        let permissions = match required_permissions(api) {
            Requirement::Unrestricted => "None".to_owned(),
            Requirement::Broker => "Brokers only".to_owned(),
            Requirement::Needs(requirements) => {
                let requirements: Vec<String> = requirements.iter().map(requirement_text).collect();
                requirements.join("; ")
            }
        };
        let (name, key) = (api.name(), api.key());
        format!("| {name} | {key} | {versions} | {permissions} |\n")
    }

    fn requirement_text(requirement: &Need) -> String {
        let condition = match requirement.when {
            Condition::Always => "",
            Condition::NamesTopics => " (for topics that the request names)",
            Condition::FindsTopics => " (for all topics or those that match a pattern)",
            Condition::CreatesTopics => " (to create a topic automatically)",
            Condition::OfTopics => " (for topics)",
            Condition::OfGroups => " (for groups)",
            Condition::OfBrokers => " (for brokers and loggers)",
            Condition::OfOtherUsers => " (for the tokens of other users)",
            Condition::Transactional => " (for transactions)",
            Condition::NotTransactional => " (without a transactional ID)",
            Condition::ReturnsSettings => " (to return the configuration)",
            Condition::ReturnsOperations => " (to return the authorized operations)",
            Condition::ChangesPartitions => " (to change the number of partitions)",
            Condition::ChangesSettings => " (to change the configuration)",
        };
        let permission = |RequiredPermission {
                              operation,
                              resource: on,
                          }: &RequiredPermission| match on {
            ResourceScope::Named(kind) => format!("`{operation}` on the {kind}"),
            ResourceScope::Any(kind) => format!("`{operation}` on any {kind}"),
        };
        let any_of: Vec<String> = requirement.any_of.iter().map(permission).collect();
        any_of.join(" or ") + condition
    }

    #[test]
    fn the_reference_page_is_current() {
        let mut page = INTRODUCTION.to_owned();
        page.extend(OFFERED.iter().copied().map(row));
        let mut directories = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
        let root = directories.find(|directory| directory.join("Cargo.lock").exists());
        let path = root.expect("the workspace has a Cargo.lock").join(PAGE);
        if env::var_os("MILLRACE_BLESS").is_some_and(|value| value == "1") {
            fs::create_dir_all(path.parent().expect("the page is in a directory"))
                .and_then(|()| fs::write(&path, &page))
                .expect("the page is writable");
        }
        assert!(
            fs::read_to_string(&path).is_ok_and(|stored| stored == page),
            "{PAGE} is out of date; run this test with MILLRACE_BLESS=1"
        );
    }

    #[test]
    fn every_api_is_offered_in_key_order() {
        assert_eq!(OFFERED, ApiKey::ALL);
    }

    #[test]
    fn guards_agree_with_the_requirements() {
        for &(api, kind) in GUARDS {
            let is_unrestricted = required_permissions(api) == Requirement::Unrestricted;
            assert_eq!(kind == "none", is_unrestricted, "{api:?}");
            let needs_cluster = guard::cluster_permission(api).is_some();
            assert_eq!(kind.starts_with("cluster"), needs_cluster, "{api:?}");
        }
    }
}
