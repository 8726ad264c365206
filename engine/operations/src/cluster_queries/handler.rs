//! Serves the queries that other brokers forward on behalf of their users.

use std::rc::Rc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use millrace_model::{LogId, Offset};
use millrace_replication::Rejection;
use millrace_security::Principal;
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::offload;
use millrace_shard::shard::services::ServiceFuture;
use millrace_wire::InterBrokerApi;
use serde::Serialize;

use super::dead_letters::{as_broker, load_progress};
use super::query::{
    BrokerOverview, ClusterQuery, OffsetResult, Part, Partition, QueryEnvelope, QueryResult,
    TopicOverview, times,
};
use super::{QUICK_TIMEOUT, READ_TIMEOUT, redrive};
use crate::coordinator::groups::backup;
use crate::inter_broker::{Text, TypedRequest, json};
use crate::observe;
use crate::operations::readers::Isolation;
use crate::operations::{
    Caller, CallerIdentity, Permissions, Protocol, broker_settings, browse, delays, disk, figures,
    open_transactions, produce, progress, records, stored_records, timeline,
};

/// Maximum bytes of a record value per response.
pub(super) const MAX_PART_BYTES: usize = 1 << 20;

/// Maximum topics per response. The largest ones are kept.
const MAX_TOPICS: usize = 30_000;

/// Maximum group partitions per response. Further groups are listed without their partitions.
const MAX_GROUP_PARTITIONS: usize = 15_000;

/// The listener name logged for forwarded queries.
const LISTENER: &str = "HTTP";

impl TypedRequest for QueryEnvelope {
    /// A [`QueryResult`], whose type depends on the query.
    type Response = Text;

    const API: InterBrokerApi = InterBrokerApi::ClusterQuery;

    fn timeout(&self) -> Duration {
        match self.question.is_quick() {
            true => QUICK_TIMEOUT,
            false => READ_TIMEOUT,
        }
    }

    fn serve(self, shard: &Rc<Shard>) -> ServiceFuture<'_, Result<Text, Rejection>> {
        Box::pin(async move { Ok(Text(handle_request(shard, self).await)) })
    }
}

/// Performs a query with the permissions of its user. An error is part of the result, so that the
/// sender does not mistake it for an outage of this broker.
async fn handle_request(shard: &Rc<Shard>, envelope: QueryEnvelope) -> String {
    let user = envelope
        .user
        .and_then(|user| user.parse::<Principal>().ok());
    let rules = shard.access().rules();
    let caller = Caller {
        identity: user
            .as_ref()
            .map_or(CallerIdentity::Anonymous, CallerIdentity::User),
        client_id: None,
        address: envelope.address,
        protocol: Protocol::Http,
        listener: LISTENER,
        permissions: rules.as_deref().map(Permissions::uncached),
        audit: shard.audit(),
    };
    match respond(shard, &caller, envelope.question).await {
        Ok(text) => text,
        Err(Rejection { code, message }) => json(&QueryResult::<()>::Refused {
            code: code as i16,
            message,
        }),
    }
}

async fn respond(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    query: ClusterQuery,
) -> Result<String, Rejection> {
    match query {
        ClusterQuery::Broker => to_json(broker_status(shard).await?),
        ClusterQuery::Topics => {
            let topics = topics(shard).await?;
            offload(topics.len(), move || to_json(topics)).await
        }
        ClusterQuery::Partitions(partitions) => {
            let logs = partitions.into_iter().map(LogId::from);
            let results = figures::of_open_logs(shard, logs.collect())
                .await?
                .into_iter();
            let results = results.map(|(log, figures)| (Partition::from(log), figures));
            to_json(results.collect::<Vec<_>>())
        }
        ClusterQuery::Groups => {
            let items = progress::list(shard, caller).await?;
            let group_partitions: usize = items.iter().map(|it| it.places.len()).sum();
            offload(items.len() + group_partitions, move || {
                to_json(limit_partitions(items))
            })
            .await
        }
        ClusterQuery::LagHistory => to_json(super::lag::samples(shard, caller).await?),
        ClusterQuery::Group(group) => {
            let group = progress::describe(shard, caller, &group).await?;
            offload(group.places.len() + group.size, move || to_json(group)).await
        }
        ClusterQuery::Ends(mut group_partitions) => {
            progress::find_ends(shard, group_partitions.iter_mut()).await;
            offload(group_partitions.len(), move || to_json(group_partitions)).await
        }
        ClusterQuery::PartitionEnds(partition) => {
            to_json(browse::ends(shard, caller, partition.into()).await?)
        }
        ClusterQuery::Read(partition, requested) => {
            to_json(browse::read(shard, caller, partition.into(), requested).await?)
        }
        ClusterQuery::Value {
            partition,
            offset,
            from,
        } => {
            let value = browse::value(shard, caller, partition.into(), offset).await?;
            let total_len = value.as_ref().map(bytes::Bytes::len);
            let value = value.unwrap_or_default();
            let part = from.min(value.len())..from.saturating_add(MAX_PART_BYTES).min(value.len());
            to_json(Part {
                whole: total_len,
                bytes: BASE64_STANDARD.encode(&value[part]),
            })
        }
        ClusterQuery::Find(queries) => {
            let queries = queries.into_iter();
            let queries = queries.map(|(log, position)| Ok((log.into(), (position, None))));
            let queries = queries.collect();
            let results = records::find_offsets(shard, caller, Isolation::Committed, queries);
            let results = results.await.into_iter().map(|results| match results {
                Ok(results) => Ok(results.map(|results| results.offset.0)),
                Err(Rejection { code, message }) => Err((code as i16, message)),
            });
            to_json(results.collect::<Vec<OffsetResult>>())
        }
        ClusterQuery::Timeline(partitions, at) => {
            let logs = partitions.into_iter().map(LogId::from).collect();
            to_json(timeline::find_offsets(shard, caller, logs, times(&at)).await)
        }
        ClusterQuery::Clock { has_changed } => to_json(super::clocks::report(shard, has_changed)),
        ClusterQuery::Changes => to_json(shard.audit().recent_changes()),
        ClusterQuery::Commit(group, offsets) => {
            let codes = progress::set_offsets(shard, caller, group, offsets).await?;
            to_json(codes.iter().map(|code| *code as i16).collect::<Vec<_>>())
        }
        ClusterQuery::Transactions(producers) => {
            to_json(open_transactions::list(shard, caller, &producers).await?)
        }
        ClusterQuery::Delays(topic) => {
            let items = delays::list(shard, &as_broker(shard), topic.as_deref()).await?;
            offload(items.len(), move || to_json(items)).await
        }
        ClusterQuery::StoredRecords(partition, from) => {
            let page = stored_records::read(shard, partition.into(), from).await?;
            millrace_runtime::blocking(move || to_json(page)).await
        }
        ClusterQuery::Append(partition, batch) => to_json(
            produce::produce_batch(shard, &as_broker(shard), partition.into(), batch.0.into())
                .await?
                .0,
        ),
        ClusterQuery::RedriveProgress { group, topic } => {
            to_json(load_progress(shard, &group, &topic).await?)
        }
        ClusterQuery::Redrive(request) => to_json(redrive::run(shard, request).await?),
        ClusterQuery::RestoreOffsets(group) => to_json(backup::import(shard, group).await?),
        ClusterQuery::Settings => to_json(broker_settings::describe(shard, caller).await?),
        ClusterQuery::Disk => to_json(disk::describe(shard, caller).await?),
        ClusterQuery::DeleteGroup(group) => to_json(progress::delete(shard, caller, group).await?),
        ClusterQuery::Produce(partition, record) => {
            let Offset(offset) = produce::produce(shard, caller, partition.into(), &record).await?;
            to_json(offset)
        }
    }
}

fn to_json(response: impl Serialize) -> Result<String, Rejection> {
    Ok(json(&QueryResult::Answer(response)))
}

/// Returns this broker's status.
pub(super) async fn broker_status(shard: &Rc<Shard>) -> Result<BrokerOverview, Rejection> {
    let traffic = observe::traffic(shard).await?;
    let listeners = shard.config().kafka_listeners();
    let protocols = listeners.iter();
    let protocols = protocols.map(|it| (it.name.to_string(), it.protocol.name().to_owned()));
    let health = observe::broker_health(shard).await?;
    Ok(BrokerOverview {
        version: millrace_config::VERSION.to_owned(),
        http: shard.http().map(|http| http.to_string()),
        http_tls: shard.config().https().is_some(),
        listener_protocols: protocols.collect(),
        in_bytes: traffic.in_bytes,
        in_records: traffic.in_records,
        out_bytes: traffic.out_bytes,
        out_records: traffic.out_records,
        acknowledged: traffic.ack_latencies,
        troubles: observe::problems(shard).await?,
        storage: health.storage.clone(),
        health,
        set_aside: observe::SetAside::collect(shard, &|_| true).await?,
    })
}

async fn topics(shard: &Rc<Shard>) -> Result<Vec<TopicOverview>, Rejection> {
    let sums = figures::by_topic(shard).await?.into_iter();
    let mut sums: Vec<TopicOverview> = sums.map(|(topic, sum)| TopicOverview(topic, sum)).collect();
    if sums.len() > MAX_TOPICS {
        sums.select_nth_unstable_by_key(MAX_TOPICS, |TopicOverview(_, sum)| {
            std::cmp::Reverse(sum.bytes)
        });
        sums.truncate(MAX_TOPICS);
    }
    Ok(sums)
}

fn limit_partitions(mut groups: Vec<progress::GroupSummary>) -> Vec<progress::GroupSummary> {
    let mut partitions = 0;
    for group in &mut groups {
        partitions += group.places.len();
        if partitions > MAX_GROUP_PARTITIONS {
            group.places.clear();
        }
    }
    groups
}
