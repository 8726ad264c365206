//! Requests and responses that grow with the number of topics, partitions, groups or transactions.
//!
//! Large ones are decoded, encoded and freed on a blocking thread. A shard builds one complete
//! listing of each kind at a time, because interleaved listings would all be in memory at once.

use std::cell::RefCell;

use bytes::Bytes;
use millrace_kafka::{ApiKey, Request, Response};
use millrace_shard::budget::{MemoryBudget, Permit};
use millrace_shard::shard::pace::offload;

use super::dispatch::{self, Decoded, Reply};

/// Approximate request bytes per name or partition.
const ITEM_LEN: usize = 32;

/// Limits a shard to one listing per API at a time.
#[derive(Default)]
pub(super) struct Listings(RefCell<Vec<(ApiKey, MemoryBudget)>>);

impl Listings {
    /// Waits until no other listing of this kind is being built, if the request is one.
    pub(super) async fn permit_if_listing(&self, request: &Request) -> Option<Permit> {
        if !is_listing(request) {
            return None;
        }
        self.permit_for(request.api()).await
    }

    /// Waits until no other listing of this API is being built. Metadata calls this itself, after
    /// its own waits, so that the requests of many clients do not wait one after the other.
    pub(super) async fn permit_for(&self, api: ApiKey) -> Option<Permit> {
        self.semaphore(api).acquire(1).await.ok()
    }

    fn semaphore(&self, api: ApiKey) -> MemoryBudget {
        let mut by_api = self.0.borrow_mut();
        if let Some((_, semaphore)) = by_api.iter().find(|(key, _)| *key == api) {
            return semaphore.clone();
        }
        let semaphore = MemoryBudget::new(1, usize::MAX);
        by_api.push((api, semaphore.clone()));
        semaphore
    }
}

/// Returns whether a short request may have a large response.
fn is_listing(request: &Request) -> bool {
    match request {
        Request::DescribeLogDirs(request) => request.topics.is_none(),
        Request::ListGroups(_)
        | Request::ListTransactions(_)
        | Request::ListConfigResources(_)
        | Request::DescribeDelegationToken(_)
        | Request::DescribeAcls(_) => true,
        _ => false,
    }
}

/// Decodes a frame. Produce is always decoded on the shard: records are not copied, so its cost
/// does not depend on its length.
pub(super) async fn decode(frame: Bytes) -> Decoded {
    let items = frame.len() / ITEM_LEN;
    match frame.starts_with(&ApiKey::Produce.key().to_be_bytes()) {
        true => dispatch::decode(frame),
        false => offload(items, move || dispatch::decode(frame)).await,
    }
}

/// Encodes and frees a response of the kinds that may be large. Other replies are returned as they are.
pub(super) async fn encode(version: i16, correlation_id: i32, reply: Reply) -> Reply {
    let Reply::Response(response) = reply else {
        return reply;
    };
    let Some(items) = item_count(&response) else {
        return Reply::Response(response);
    };
    let encode = move || dispatch::encode(version, correlation_id, &response);
    let chunks = Box::pin(offload(items, encode)).await;
    chunks.map_or(Reply::Close, Reply::Encoded)
}

/// Counts the entries of a response. Returns `None` for other APIs, notably Fetch, whose pages must
/// be dropped on their shard.
fn item_count(response: &Response) -> Option<usize> {
    fn nested<T>(outer: &[T], inner: impl Fn(&T) -> usize) -> usize {
        outer.len() + outer.iter().map(inner).sum::<usize>()
    }
    Some(match response {
        Response::Metadata(it) => nested(&it.topics, |it| it.partitions.len()),
        Response::ListOffsets(it) => nested(&it.topics, |it| it.partitions.len()),
        Response::FindCoordinator(it) => it.coordinators.len(),
        Response::ListGroups(it) => it.groups.len(),
        Response::DescribeGroups(it) => nested(&it.groups, |it| it.members.len()),
        Response::ConsumerGroupDescribe(it) => nested(&it.groups, |it| it.members.len()),
        Response::DeleteGroups(it) => it.results.len(),
        Response::OffsetFetch(it) => {
            let batched = nested(&it.groups, |it| {
                nested(&it.topics, |it| it.partitions.len())
            });
            batched + nested(&it.topics, |it| it.partitions.len())
        }
        Response::StreamsGroupDescribe(it) => nested(&it.groups, |it| it.members.len()),
        Response::DescribeConfigs(it) => nested(&it.results, |it| it.configs.len()),
        Response::ListConfigResources(it) => it.config_resources.len(),
        Response::DescribeLogDirs(it) => nested(&it.results, |it| {
            nested(&it.topics, |it| it.partitions.len())
        }),
        Response::DescribeTopicPartitions(it) => nested(&it.topics, |it| it.partitions.len()),
        Response::DescribeAcls(it) => nested(&it.resources, |it| it.acls.len()),
        Response::ListTransactions(it) => it.transaction_states.len(),
        Response::DescribeTransactions(it) => nested(&it.transaction_states, |it| it.topics.len()),
        Response::DescribeProducers(it) => nested(&it.topics, |it| {
            nested(&it.partitions, |it| it.active_producers.len())
        }),
        Response::ListPartitionReassignments(it) => nested(&it.topics, |it| it.partitions.len()),
        Response::AlterPartitionReassignments(it) => {
            nested(&it.responses, |it| it.partitions.len())
        }
        Response::ElectLeaders(it) => {
            nested(&it.replica_election_results, |it| it.partition_result.len())
        }
        _ => return None,
    })
}
