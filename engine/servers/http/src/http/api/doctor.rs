//! `GET doctor`: samples all brokers twice and reports the cluster's bottlenecks.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_lite::future::or;
use millrace_doctor::{MAX_SECONDS, Samples, blocking_producers, diagnose_with_ids};
use millrace_latency::sample::{BrokerSample, PATH};
use millrace_model::{BrokerId, ErrorCode};
use millrace_replication::cluster::Operation;
use millrace_runtime::sleep;
use millrace_security::rules::Resource;
use millrace_shard::join;
use millrace_shard::shard::pace::offload;

use super::problem::Problem;
use super::{ApiResult, Request, json, transactions};

const DEFAULT_SECONDS: u64 = 2;

/// Maximum number of brokers queried concurrently.
const MAX_CONCURRENCY: usize = 32;

pub(super) async fn respond(request: &Request<'_>) -> ApiResult {
    request
        .caller()
        .authorize(Operation::Describe, Resource::CLUSTER)?;
    let seconds = request
        .query
        .number("seconds")
        .map_err(Problem::bad_request)?;
    let seconds = seconds.unwrap_or(DEFAULT_SECONDS);
    if !(1..=MAX_SECONDS).contains(&seconds) {
        return Err(Problem::bad_request(format!(
            "seconds must be from 1 to {MAX_SECONDS}"
        )));
    }
    let before = sample_all(request).await;
    sleep(Duration::from_secs(seconds)).await;
    let after = sample_all(request).await;
    let lookup = transactions::ids_of(request, blocking_producers(&after));
    let timeout = async {
        sleep(transactions::TIMEOUT).await;
        BTreeMap::new()
    };
    let ids = or(lookup, timeout).await;
    let diagnose = move || diagnose_with_ids(&before, &after, &ids);
    Ok(json(&offload(usize::MAX, diagnose).await))
}

async fn sample_all(request: &Request<'_>) -> Samples {
    let mut brokers = request.console.cluster_queries.other_brokers();
    brokers.push(request.shard.broker());
    let samples = brokers
        .into_iter()
        .map(|id| async move { (id.0, sample(request, id).await) });
    join::all(samples, MAX_CONCURRENCY)
        .await
        .into_iter()
        .collect()
}

/// Returns a broker's sample without the topics and groups that the caller may not describe.
async fn sample(request: &Request<'_>, broker: BrokerId) -> Result<BrokerSample, String> {
    let text = if broker == request.shard.broker() {
        let page = request.console.cluster_queries.page(PATH, &|_| true).await;
        page.map_err(|error| error.to_string())?.text
    } else {
        let text = request
            .console
            .cluster_queries
            .read_status(broker, PATH)
            .await;
        text.map_err(|rejection| match rejection.code {
            ErrorCode::InvalidRequest => "it runs an older release".to_owned(),
            _ => rejection.message,
        })?
    };
    let parsed = offload(text.len(), move || serde_json::from_str(&text)).await;
    let mut sample: BrokerSample = parsed.map_err(|error| format!("invalid sample: {error}"))?;
    let (caller, mut pace) = (request.caller(), request.shard.pace());
    for shard in &mut sample.shards {
        let visible = pace.filter_map(std::mem::take(&mut shard.partitions), |it| {
            caller
                .can(Operation::Describe, Resource::topic(&it.topic))
                .then_some(it)
        });
        shard.partitions = visible.await;
    }
    let may_describe = |topic: &str| caller.can(Operation::Describe, Resource::topic(topic));
    let may_describe_group = |group: &str| caller.can(Operation::Describe, Resource::group(group));
    sample.redact(&may_describe, &may_describe_group);
    let visible = pace.filter_map(std::mem::take(&mut sample.commits), |it| {
        (may_describe(&it.topic) && may_describe_group(&it.group)).then_some(it)
    });
    sample.commits = visible.await;
    Ok(sample)
}
