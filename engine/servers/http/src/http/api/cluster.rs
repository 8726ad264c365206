//! `GET cluster`: the data for the console's overview page.

use std::collections::BTreeMap;

use millrace_config::config::{KafkaListener, ListenerProtocol};
use millrace_console::responses::{
    AckLatency, Broker, Changes, Cluster, Listener, Missing, Move, Rates,
};
use millrace_controller::{KAFKA_LISTENER, QUIC_LISTENER};
use millrace_latency::Counts;
use millrace_model::{BrokerId, ErrorCode, sort};
use millrace_operations::cluster_queries::{BrokerOverview, ClusterQuery, FailedBroker};
use millrace_operations::observe;
use millrace_operations::operations;
use millrace_operations::operations::broker_settings;
use millrace_operations::operations::disk::{self, DiskUse};
use millrace_replication::Rejection;
use millrace_replication::cluster::{self, BrokerState, Operation};
use millrace_security::rules::Resource;
use millrace_shard::audit::Change;
use millrace_shard::clock;
use millrace_shard::shard::Shard;

use super::{ApiResult, Problem, Request, cluster_problems, json};
use crate::http::console::Brokers;

pub(super) async fn respond(request: &Request<'_>) -> ApiResult {
    let (shard, console) = (request.shard, request.console);
    let status = operations::cluster::status(shard, &request.caller()).await?;
    let summary = console.cluster_summary().await;
    let broker_reports = console.all_brokers(&request.caller()).await?;
    let cluster = shard.metadata().cluster().clone();
    let voters = &status.quorum.membership.voters;
    let broker = |broker: &cluster::Broker| {
        let address = |listener| {
            let endpoint = broker.endpoint(listener);
            endpoint.map(|endpoint| address(&endpoint.host, endpoint.port))
        };
        let (leaders, replicas) = summary.brokers.get(&broker.id).copied().unwrap_or_default();
        Broker {
            id: broker.id.0,
            state: state(broker.state),
            cordoned: broker.cordoned,
            address: address(QUIC_LISTENER),
            kafka: address(KAFKA_LISTENER),
            listeners: match shard.peers() {
                Some(_) => registered_listeners(broker, broker_reports.now.get(&broker.id)),
                None => configured_listeners(shard, broker),
            },
            rack: broker.rack.clone(),
            shards: broker.shards,
            leaders,
            replicas,
            voter: voters.contains(&broker.id),
            answers: broker.state != BrokerState::Fenced
                && !is_unreachable(&broker_reports, broker.id),
            version: broker_reports
                .now
                .get(&broker.id)
                .map(|it| it.version.clone()),
            console: broker_reports
                .now
                .get(&broker.id)
                .and_then(|it| it.http.clone()),
            console_tls: broker_reports.now.get(&broker.id).map(|it| it.http_tls),
            rates: rates(&broker_reports, |id| id == broker.id),
        }
    };
    let brokers: Vec<Broker> = cluster.brokers().map(broker).collect();
    let local = brokers.iter().find(|broker| broker.id == shard.broker().0);
    let caller = request.caller();
    let moves = summary.moves.iter();
    let moves = moves.filter(|it| caller.can(Operation::Describe, Resource::topic(&it.topic)));
    let findings = cluster_problems::findings(request, &status, &summary, &broker_reports);
    let uptime = millrace_runtime::elapsed(shard.started_at()).as_millis();
    Ok(json(&Cluster {
        cluster_id: shard.cluster_id().to_owned(),
        version: millrace_config::VERSION,
        broker: shard.broker().0,
        controller: status.quorum.leader.map(|leader| leader.0),
        started_ms: clock::timestamp().0 - i64::try_from(uptime).unwrap_or(0),
        kafka: local.and_then(|local| local.kafka.clone()),
        quic: local.and_then(|local| local.address.clone()),
        topics: cluster.topics().len(),
        partitions: cluster.partitions(),
        troubles: cluster_problems::all(request, &brokers, &summary, &findings).await,
        notes: cluster_problems::notes(&findings),
        moving: summary.reassigning,
        moves: moves.map(describe_move).collect(),
        brokers,
        rates: rates(&broker_reports, |_| true),
        acknowledged: ack_latency(&broker_reports),
        missing: missing(shard, &broker_reports.failed_brokers),
        console_ms: console.cost_ms(),
    }))
}

/// Returns a cluster member's named listeners. Their protocols are known only if it has responded.
fn registered_listeners(broker: &cluster::Broker, info: Option<&BrokerOverview>) -> Vec<Listener> {
    let endpoints = broker.endpoints.iter();
    let named_endpoints =
        endpoints.filter(|it| ![QUIC_LISTENER, KAFKA_LISTENER].contains(&it.listener.as_str()));
    let listener = |endpoint: &cluster::Endpoint| Listener {
        // A listener with a reserved name is registered in lower case.
        name: endpoint.listener.to_ascii_uppercase(),
        address: address(&endpoint.host, endpoint.port),
        protocol: info.and_then(|it| {
            it.listener_protocols
                .get(&endpoint.listener.to_ascii_uppercase())
                .cloned()
        }),
    };
    named_endpoints.map(listener).collect()
}

/// Returns the named listeners of a standalone broker, which registers only the first one.
fn configured_listeners(shard: &Shard, broker: &cluster::Broker) -> Vec<Listener> {
    let own_host = broker
        .endpoint(QUIC_LISTENER)
        .map_or("", |it| it.host.as_str());
    let advertised = |listener: &KafkaListener| {
        let (host, port) = listener.advertised.clone().unwrap_or_default();
        let bound = listener.bind.first().map_or(0, |it| it.port());
        address(
            if host.is_empty() { own_host } else { &host },
            if port == 0 { bound } else { port },
        )
    };
    let mut first = broker
        .endpoint(KAFKA_LISTENER)
        .map(|it| address(&it.host, it.port));
    let all = shard.config().kafka_listeners().into_iter();
    let named_listeners = all.filter(|it| it.protocol != ListenerProtocol::Adaptive);
    let listeners = named_listeners.map(|listener| Listener {
        name: listener.name.to_string(),
        address: first.take().unwrap_or_else(|| advertised(&listener)),
        protocol: Some(listener.protocol.name().to_owned()),
    });
    listeners.collect()
}

fn describe_move(moving: &observe::Move) -> Move {
    let ids = |brokers: &[BrokerId]| brokers.iter().map(|id| id.0).collect();
    Move {
        topic: moving.topic.to_string(),
        partition: moving.partition.0,
        adding: ids(&moving.adding),
        removing: ids(&moving.removing),
    }
}

fn address(host: &str, port: u16) -> String {
    match host.contains(':') && !host.starts_with('[') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

const fn state(state: BrokerState) -> &'static str {
    match state {
        BrokerState::Active => "active",
        BrokerState::Fenced => "fenced",
        BrokerState::ShuttingDown => "shutting_down",
    }
}

/// Returns whether a broker is unreachable. A broker that runs a different release counts as
/// reachable.
fn is_unreachable(brokers: &Brokers, broker: BrokerId) -> bool {
    let mut failed_brokers = brokers.failed_brokers.iter();
    failed_brokers.any(|it| it.broker == broker && it.is_unavailable)
}

/// Returns the throughput of the selected brokers since an earlier sample, or `None` if there is
/// only one sample.
fn rates(brokers: &Brokers, requested: impl Fn(BrokerId) -> bool) -> Option<Rates> {
    let (age, earlier) = brokers.earlier.as_ref()?;
    let seconds = age.as_secs_f64();
    // Subtraction saturates because a restarted broker's counters start from zero.
    let pairs = brokers.now.iter().filter(|(id, _)| requested(**id));
    let pairs = pairs.filter_map(|(id, now)| Some((now, earlier.get(id)?)));
    let pairs: Vec<(&BrokerOverview, &BrokerOverview)> = pairs.collect();
    let rate = |counter: fn(&BrokerOverview) -> u64| {
        let deltas = pairs
            .iter()
            .map(|(now, before)| counter(now).saturating_sub(counter(before)));
        deltas.sum::<u64>() as f64 / seconds
    };
    (!pairs.is_empty()).then(|| Rates {
        seconds,
        in_bytes: rate(|it| it.in_bytes),
        in_records: rate(|it| it.in_records),
        out_bytes: rate(|it| it.out_bytes),
        out_records: rate(|it| it.out_records),
    })
}

/// Returns the produce acknowledgement latency over all brokers since the earlier sample.
fn ack_latency(brokers: &Brokers) -> Option<AckLatency> {
    let (_, earlier) = brokers.earlier.as_ref()?;
    let mut merged = Counts::default();
    for (id, now) in brokers.now.iter() {
        if let Some(before) = earlier.get(id) {
            merged.merge(&now.acknowledged.since(&before.acknowledged));
        }
    }
    (!merged.is_empty()).then(|| AckLatency {
        p50_us: merged.quantile(0.5) as f64 / 1e3,
        p99_us: merged.quantile(0.99) as f64 / 1e3,
    })
}

/// Lists the brokers whose data is missing from a response.
pub(super) fn missing(shard: &Shard, failed_brokers: &[FailedBroker]) -> Vec<Missing> {
    let cluster = shard.metadata().cluster();
    let mut by_broker: BTreeMap<BrokerId, Missing> = BTreeMap::new();
    for FailedBroker { broker, reason, .. } in failed_brokers {
        let endpoint = cluster.broker(*broker);
        let endpoint = endpoint.and_then(|broker| broker.endpoint(QUIC_LISTENER));
        by_broker.entry(*broker).or_insert_with(|| Missing {
            broker: Some(broker.0),
            address: endpoint.map(|it| address(&it.host, it.port)),
            partitions: None,
            why: reason.clone(),
        });
    }
    by_broker.into_values().collect()
}

/// `GET changes`: the recent changes on all brokers and the users who made them.
pub(super) async fn changes(request: &Request<'_>) -> ApiResult {
    let (shard, cluster_queries, caller) = (
        request.shard,
        &request.console.cluster_queries,
        request.caller(),
    );
    caller.authorize(Operation::Describe, Resource::CLUSTER)?;
    let others = cluster_queries.other_brokers();
    let (brokers, failed_brokers) = cluster_queries
        .call_all(&caller, others, &ClusterQuery::Changes)
        .await;
    let local = (shard.broker(), shard.audit().recent_changes());
    let responses = brokers.into_iter().chain([local]);
    let mut changes: Vec<_> = responses
        .flat_map(|(broker, changes): (_, Vec<Change>)| {
            let changes = changes.into_iter();
            changes.map(move |change| describe_change(broker, change))
        })
        .collect();
    sort::by_key(&mut changes, |change| std::cmp::Reverse(change.at_ms));
    changes.truncate(request.limit()?);
    Ok(json(&Changes {
        changes,
        missing: missing(shard, &failed_brokers),
    }))
}

fn describe_change(broker: BrokerId, change: Change) -> millrace_console::responses::Change {
    let user = change.principal.map(|it| match it.strip_prefix("User:") {
        Some(user) => user.to_owned(),
        None => it,
    });
    millrace_console::responses::Change {
        at_ms: change.at_ms,
        user: user.filter(|user| user != "ANONYMOUS"),
        address: change.address,
        text: change.message,
        resource: change.resource,
        operation: change.operation,
        name: change.name,
        broker: broker.0,
    }
}

/// `GET disks`: the disk use of all brokers.
pub(super) async fn disks(request: &Request<'_>) -> ApiResult {
    #[derive(serde::Serialize)]
    struct Disks {
        disks: Vec<DiskUse>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        missing: Vec<Missing>,
    }

    let (queries, caller) = (&request.console.cluster_queries, request.caller());
    let _permit = request.console.read_permit().await?;
    let mut disks = vec![disk::describe(request.shard, &caller).await?];
    let pending =
        queries.call_all::<DiskUse>(&caller, queries.other_brokers(), &ClusterQuery::Disk);
    let (brokers, failed_brokers) = pending.await;
    disks.extend(brokers.into_iter().map(|(_, disk)| disk));
    sort::by_key(&mut disks, |disk| disk.broker);
    let missing = missing(request.shard, &failed_brokers);
    Ok(json(&Disks { disks, missing }))
}

/// `GET settings`: the settings of one broker.
pub(super) async fn settings(request: &Request<'_>) -> ApiResult {
    let (shard, caller) = (request.shard, request.caller());
    caller.authorize(Operation::DescribeConfigs, Resource::CLUSTER)?;
    let broker = request
        .query
        .number("broker")
        .map_err(Problem::bad_request)?;
    let broker = broker.map_or(shard.broker(), BrokerId);
    let queries = &request.console.cluster_queries;
    let others = queries.other_brokers();
    let settings = if broker == shard.broker() {
        broker_settings::describe(shard, &caller).await?
    } else if others.contains(&broker) {
        queries
            .call(&caller, broker, &ClusterQuery::Settings)
            .await?
    } else {
        let message = format!("there is no broker {broker}");
        return Err(Rejection::new(ErrorCode::ResourceNotFound, message).into());
    };
    let mut brokers: Vec<_> = others
        .into_iter()
        .chain([shard.broker()])
        .map(|id| id.0)
        .collect();
    brokers.sort_unstable();
    Ok(json(
        &serde_json::json!({"broker": broker.0, "brokers": brokers, "settings": settings}),
    ))
}
