//! The stages of a Produce request after its batches are dispatched: waiting for their results,
//! checking errors with the owning shards, and building the reply.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use millrace_kafka::ProduceRequest;
use millrace_model::ErrorCode;
use millrace_operations::operations::names::TopicRef;
use millrace_replication::Rejection;
use millrace_shard::metrics::attribution::rejected_batches;
use millrace_shard::metrics::{Event, SourceRef};
use millrace_shard::shard::Shard;

use super::forwarding::ForwardedRequest;
use super::per_batch::PerBatch;
use super::{AppendResult, AppendResults, BatchContext, record_latency, response, topic_ref};
use crate::connection::Memory;
use crate::context::RequestContext;
use crate::dispatch::Reply;

/// A request that waits for the results of its batches.
pub(crate) struct PendingProduce {
    pub(crate) results: Rc<AppendResults>,
    /// When batches without a result are reported as timed out.
    pub(crate) deadline: Option<Instant>,
    /// The request without its records.
    pub(super) request: ProduceRequest,
    pub(super) contexts: PerBatch<BatchContext>,
    pub(super) forwarded: Option<Arc<ForwardedRequest>>,
    pub(super) _memory: Rc<Memory>,
}

/// A request that has all its results or has timed out.
pub(crate) struct CompletedProduce {
    produce: PendingProduce,
    results: PerBatch<Option<AppendResult>>,
}

impl PendingProduce {
    /// Stops waiting.
    pub(crate) fn complete(self) -> CompletedProduce {
        if let Some(forwarded) = &self.forwarded {
            // After a timeout, some batches on other shards may have results.
            forwarded.collect_into(&self.results);
        }
        CompletedProduce {
            results: self.results.take(),
            produce: self,
        }
    }
}

impl CompletedProduce {
    /// Returns whether [`Self::check_errors`] must run before [`Self::reply`].
    pub(crate) fn has_errors_to_check(&self) -> bool {
        let mut results = self.results.iter().flatten();
        results.any(|result| lacks_message(result) || is_fatal_log_error(result.code))
    }

    /// Has the owning shards explain storage errors and confirm fatal ones.
    pub(crate) async fn check_errors(&mut self, shard: &Rc<Shard>) {
        add_error_messages(shard, &mut self.results, &self.produce.contexts).await;
        confirm_fatal_errors(shard, &mut self.results, &self.produce.contexts).await;
    }

    /// Builds the reply and records the latency. With `acks=0`, an error closes the connection.
    pub(crate) fn reply(self, shard: &Shard, context: &RequestContext, now: Instant) -> Reply {
        let Self { produce, results } = self;
        let mut codes = results.iter().map(|it| it.as_ref().map(|it| it.code));
        let is_stored = codes.all(|code| code == Some(ErrorCode::None));
        if !is_stored {
            record_errors(shard, context, &produce.request, &results);
        }
        if let Some(last) = produce.results.last() {
            record_latency(shard, context, &produce.contexts, last, now);
        }
        if produce.request.acks != 0 {
            let response = response(shard, context, produce.request, results, &produce.contexts);
            return Reply::Response(response.into());
        }
        if is_stored {
            return Reply::NoResponse;
        }
        let (peer, client) = (context.peer, context.client_id.as_deref());
        millrace_log::debug!(%peer, client, "rejected batches sent with acks=0");
        Reply::Close
    }
}

/// Attributes the first error of each topic to the client, and restarts its validation if it has
/// sent invalid records.
#[cold]
fn record_errors(
    shard: &Shard,
    context: &RequestContext,
    request: &ProduceRequest,
    results: &[Option<AppendResult>],
) {
    let mut codes = results.iter().flatten().map(|it| it.code);
    if codes.any(|code| code == ErrorCode::InvalidRecord) {
        context.sampler.restart_validation();
    }
    let mut remaining = results;
    for topic in &request.topic_data {
        let of_topic;
        (of_topic, remaining) = remaining.split_at(topic.partition_data.len());
        let codes = of_topic.iter().flatten().map(|it| it.code);
        let mut errors = codes.filter(|code| *code != ErrorCode::None);
        let Some(code) = errors.next() else {
            continue;
        };
        let mut source = SourceRef::client(context.client_id.as_deref(), context.peer.ip());
        match topic_ref(context, topic) {
            TopicRef::Name(name) => source.topic = Some(name),
            TopicRef::Id(id) => source.topic_id = Some(id),
        }
        let (reason, count) = (rejected_batches(code), 1 + errors.count() as u64);
        shard
            .metrics()
            .attribute(Event::Rejection, &reason, source, count);
    }
}

/// Adds a message to storage errors, which carry only a code. Clients log it.
async fn add_error_messages(
    shard: &Rc<Shard>,
    results: &mut [Option<AppendResult>],
    contexts: &[BatchContext],
) {
    for (result, contexts) in results.iter_mut().zip(contexts) {
        let (Some(result), Some(log)) = (result, contexts.log) else {
            continue;
        };
        if lacks_message(result) {
            let query = move |owner: Rc<Shard>| async move { owner.faults().problem_of(log) };
            let problem = shard.on(shard.owner(log), query).await;
            result.message = problem.ok().flatten();
        }
    }
}

/// Confirms leadership before reporting an error that is fatal to the producer and based on the
/// log's state. The log of a deposed leader lacks the batches sent to the new leader, so the
/// producer is redirected instead.
async fn confirm_fatal_errors(
    shard: &Rc<Shard>,
    results: &mut [Option<AppendResult>],
    contexts: &[BatchContext],
) {
    for (result, contexts) in results.iter_mut().zip(contexts) {
        let (Some(result), Some(log)) = (result, contexts.log) else {
            continue;
        };
        if !is_fatal_log_error(result.code) {
            continue;
        }
        let still_leads = async move |owner: Rc<Shard>| match owner.partition(log).await {
            Ok(partition) => owner.is_still_leader(&partition).await,
            Err(_) => false,
        };
        if !matches!(shard.on(shard.owner(log), still_leads).await, Ok(true)) {
            let message = "another broker now leads the partition";
            *result = Rejection::new(ErrorCode::NotLeaderOrFollower, message).into();
        }
    }
}

const fn is_fatal_log_error(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::OutOfOrderSequenceNumber
            | ErrorCode::DuplicateSequenceNumber
            | ErrorCode::InvalidProducerEpoch
            | ErrorCode::InvalidTxnState
    )
}

fn lacks_message(result: &AppendResult) -> bool {
    result.code == ErrorCode::KafkaStorageError && result.message.is_none()
}
