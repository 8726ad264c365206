//! Produce: sends each batch of a request to the shard that owns its partition, and gathers the
//! results into one response.
//!
//! All batches are dispatched before [`start`] returns: local ones are appended, and the
//! others are in this shard's outbox. The logs therefore see a connection's requests in
//! order. A batch is copied once, into the append buffer, even if another shard owns the partition.
//!
//! A request's memory is held until the response is built, so data that waits for the device counts
//! against the budget of the receiving shard. It is also held while any of its batches is queued,
//! even if the client no longer waits for the response.

mod append_results;
mod authorization;
mod completion;
mod countdown;
mod forwarding;
mod per_batch;
mod transaction;
mod unknown_partitions;

use std::cmp::Ordering;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_kafka::{
    BatchIndexAndErrorMessage, PartitionProduceData, PartitionProduceResponse,
    ProduceLeaderIdAndEpoch, ProduceNodeEndpoint, ProduceRequest, ProduceResponse,
    TopicProduceData, TopicProduceResponse,
};
use millrace_model::batch::RecordFault;
use millrace_model::{
    BatchError, BatchHeader, Compression, ErrorCode, LogId, MAX_BATCH_LEN, Offset, ProducerStamp,
    RecordBatch, TimestampType,
};
use millrace_operations::coordinator::transactions::InTransaction;
use millrace_operations::operations::names::{self, TopicRef};
use millrace_operations::operations::records;
use millrace_replication::Rejection;
use millrace_replication::partition;
use millrace_shard::clock;
use millrace_shard::faults;
use millrace_shard::lane::LaneSlot;
use millrace_shard::metrics::{Counter, SlowBatch};
use millrace_shard::partition::{ValidationLevel, nanos};
use millrace_shard::shard::Shard;
use millrace_shard::trace::Reception;
use millrace_transactions::codes::{Api, code_for};

use super::appends::{Append, Arrival, append};
use super::connection::Memory;
use super::context::RequestContext;
use super::leaders::Leaders;
use crate::KafkaShard;
use append_results::SlowestBatch;
pub(crate) use append_results::{AppendResult, AppendResults, ResultSink};
pub(super) use authorization::authorize;
pub(crate) use completion::{CompletedProduce, PendingProduce};
use forwarding::ForwardedRequest;
pub(crate) use forwarding::Forwarder;
pub use forwarding::ProduceMailboxes;
use per_batch::PerBatch;

/// The first version that supports zstd (KIP-110).
const FIRST_WITH_ZSTD: i16 = 7;

/// The first version whose response names the current leader.
const FIRST_WITH_LEADERS: i16 = 10;

/// Lower limit on the request timeout: enough for a local write on a busy device.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Dispatches the batches of a Produce request.
pub(super) fn start(
    shard: &Rc<Shard>,
    context: &RequestContext,
    mut request: ProduceRequest,
    memory: Memory,
) -> PendingProduce {
    let memory = Rc::new(memory);
    let arrival = Arrival {
        reception: Reception {
            socket_nanos: nanos(context.started_at - context.arrived_at),
            receive_nanos: nanos(context.received_at - context.started_at),
        },
        received_at: context.received_at,
        acks: match request.acks {
            -1 => partition::Acks::All,
            _ => partition::Acks::Leader,
        },
    };
    let acks = match request.acks {
        -1..=1 => Ok(()),
        other => {
            let message = format!("acks must be 0, 1 or -1, not {other}");
            Err(Rejection::new(ErrorCode::InvalidRequiredAcks, message))
        }
    };
    let transaction = transaction::from_request(&request, context.version);
    let rejected = acks.as_ref().err().or(transaction.as_ref().err()).cloned();
    let transaction = transaction.ok().flatten();
    let batches = count(&request);
    let append_results = Rc::new(AppendResults::new(batches));
    let mut plan = Plan::new(shard, batches);
    let request_check = match &rejected {
        None => Ok(transaction.as_ref()),
        Some(rejection) => Err(rejection),
    };
    plan.fill(shard, context, &request, &append_results, request_check);
    let forwarded = plan.dispatch(shard, arrival, &append_results, &memory);
    // Drop the request's references: appended batches are copied, and pending ones hold their own.
    let topics = request.topic_data.iter_mut();
    topics
        .flat_map(|topic| &mut topic.partition_data)
        .for_each(|data| data.records = None);
    PendingProduce {
        results: append_results,
        deadline: match arrival.acks {
            partition::Acks::All => Some(context.received_at + timeout(&request)),
            // No timeout: the client would resend batches that may be stored in the meantime.
            partition::Acks::Leader => None,
        },
        request,
        contexts: plan.contexts,
        forwarded,
        _memory: memory,
    }
}

fn count(request: &ProduceRequest) -> usize {
    let topics = request.topic_data.iter();
    topics.map(|topic| topic.partition_data.len()).sum()
}

/// Returns how long to wait for other replicas. Kafka does not wait for its own disk, so clients
/// may set a timeout shorter than a local write; it is raised to allow for that.
fn timeout(request: &ProduceRequest) -> Duration {
    let declared = Duration::from_millis(u64::try_from(request.timeout_ms).unwrap_or(0));
    declared.max(MIN_TIMEOUT)
}

/// A batch and its index in the request, to be sent to the shard that owns its log.
struct Forward {
    slot: LaneSlot,
    resolved: ResolvedBatch,
}

/// A batch whose log has been resolved.
struct ResolvedBatch {
    log: LogId,
    batch: Bytes,
    validation: ValidationLevel,
    transaction: Option<InTransaction>,
    /// An earlier batch of the same producer that was rejected before the log was known.
    earlier_rejection: Option<(ProducerStamp, ErrorCode)>,
}

/// The batches of a request, divided into those of this shard and those of others.
struct Plan {
    local: PerBatch<Forward>,
    remote: PerBatch<Forward>,
    contexts: PerBatch<BatchContext>,
}

/// Per-batch information needed to build the response.
#[derive(Clone, Copy)]
struct BatchContext {
    /// The target log, unless the batch was rejected immediately.
    log: Option<LogId>,
    /// Whether the topic uses `LogAppendTime`.
    uses_append_time: bool,
}

impl Plan {
    /// Reserves room for batches that are spread evenly over the shards.
    fn new(shard: &Shard, batches: usize) -> Self {
        let local_count = batches / usize::from(shard.shards().get());
        Self {
            local: PerBatch::with_capacity(local_count),
            remote: PerBatch::with_capacity(batches - local_count),
            contexts: PerBatch::with_capacity(batches),
        }
    }

    /// Finds the owner of every batch, and rejects those that cannot be stored.
    fn fill(
        &mut self,
        shard: &Rc<Shard>,
        context: &RequestContext,
        request: &ProduceRequest,
        append_results: &AppendResults,
        request_check: Result<Option<&InTransaction>, &Rejection>,
    ) {
        let (caller, cluster) = (context.caller(), shard.metadata().cluster());
        for topic in &request.topic_data {
            let resolved = names::find_in(&cluster, topic_ref(context, topic));
            for partition in &topic.partition_data {
                let slot = LaneSlot(self.contexts.len() as u64);
                let mut uses_append_time = false;
                let checked = match (request_check, &resolved) {
                    (Err(rejection), _) | (Ok(_), Err(rejection)) => Err(rejection.clone()),
                    (Ok(_), Ok(resolved)) => resolved.partition(partition.index).and_then(|log| {
                        faults::trigger(faults::FaultTarget::Produce, resolved.name)?;
                        let admission = records::admit_producer(shard, &caller, log)?;
                        uses_append_time = admission.settings.message_timestamp_type
                            == TimestampType::LogAppendTime;
                        Ok((
                            admission.log,
                            check(partition, context.version, admission.max_batch_len)?,
                        ))
                    }),
                };
                self.contexts.push(BatchContext {
                    log: checked.as_ref().ok().map(|(log, _)| *log),
                    uses_append_time,
                });
                match checked {
                    Ok((log, (batch, compression))) => {
                        let transaction = request_check.ok().flatten();
                        let transaction =
                            transaction.filter(|_| transaction::is_transactional(&batch));
                        let resolved_batch = ResolvedBatch {
                            log,
                            transaction: transaction.cloned(),
                            batch,
                            validation: context.sampler.validation(compression),
                            earlier_rejection: unknown_partitions::take_rejection(
                                shard, topic, partition,
                            ),
                        };
                        self.add(
                            shard,
                            Forward {
                                slot,
                                resolved: resolved_batch,
                            },
                        );
                    }
                    Err(rejection) => {
                        unknown_partitions::record_rejected(
                            shard,
                            topic,
                            partition,
                            rejection.code,
                        );
                        shard.metrics().count_rejected_append(rejection.code);
                        append_results.reject(slot, rejection);
                    }
                }
            }
        }
    }

    fn add(&mut self, shard: &Shard, forward: Forward) {
        if shard.owns(forward.resolved.log) {
            shard.metrics().count(Counter::KafkaPartitionsOwned);
            self.local.push(forward);
        } else {
            shard.metrics().count(Counter::KafkaPartitionsForeign);
            self.remote.push(forward);
        }
    }

    /// Appends the local batches and forwards the others.
    fn dispatch(
        &mut self,
        shard: &Rc<Shard>,
        arrival: Arrival,
        append_results: &Rc<AppendResults>,
        memory: &Rc<Memory>,
    ) -> Option<Arc<ForwardedRequest>> {
        // Forwarding comes first, so that its task runs before those that the appends wake.
        let foreign = std::mem::take(&mut self.remote);
        let forwarded = (!foreign.is_empty()).then(|| {
            let forwarder = shard.service::<KafkaShard>().forwarder();
            forwarder.forward(shard, foreign, arrival, append_results, memory)
        });
        for Forward { slot, resolved } in std::mem::take(&mut self.local).into_items() {
            let memory = Some(Rc::clone(memory));
            append_one(shard, resolved, arrival, memory, append_results, slot);
        }
        forwarded
    }
}

/// Records the request's latency, using the batch that it waited for longest.
fn record_latency(
    shard: &Shard,
    context: &RequestContext,
    contexts: &[BatchContext],
    last: SlowestBatch,
    now: Instant,
) {
    let at = usize::try_from(last.slot.0).expect("the batch index is small");
    let Some(log) = contexts[at].log else {
        return;
    };
    let metrics = shard.metrics();
    let ack_nanos = nanos(now - last.stored_at);
    metrics.count(Counter::Acks);
    metrics.record_ack(log.topic, &last.trace, ack_nanos);
    let total = last.trace.total().saturating_add(ack_nanos);
    if context.lockstep.record(now, total) {
        metrics.count(Counter::LockstepAcks);
    }
    metrics.offer_slow(now, total, || SlowBatch {
        at: clock::timestamp(),
        log,
        peer: context.peer.ip(),
        protocol: "kafka",
        trace: last.trace,
        ack_nanos,
    });
}

fn append_one(
    shard: &Rc<Shard>,
    resolved: ResolvedBatch,
    arrival: Arrival,
    memory: Option<Rc<Memory>>,
    append_results: &Rc<impl ResultSink + 'static>,
    slot: LaneSlot,
) {
    let append_results = Rc::clone(append_results);
    let pending = Append {
        log: resolved.log,
        batch: resolved.batch,
        validation: resolved.validation,
        transaction: resolved.transaction,
        guard: None,
        earlier_rejection: resolved.earlier_rejection,
        arrival,
        append_results,
        slot,
        growth: None,
        _memory: memory,
    };
    append(shard, pending);
}

fn topic_ref<'a>(context: &RequestContext, topic: &'a TopicProduceData) -> TopicRef<'a> {
    match context.version {
        ..13 => TopicRef::Name(&topic.name),
        _ => TopicRef::Id(topic.topic_id),
    }
}

/// Checks that the data is exactly one batch that this API version allows. Returns it with its
/// compression.
fn check(
    partition: &PartitionProduceData,
    version: i16,
    limit: usize,
) -> Result<(Bytes, Compression), Rejection> {
    let reject = |code, message: &str| Err(Rejection::new(code, message));
    let Some(records) = partition.records.as_ref().filter(|set| !set.is_empty()) else {
        return reject(ErrorCode::InvalidRecord, "the request has no record batch");
    };
    let header = BatchHeader::parse(records).map_err(|error| {
        // Check the whole batch, to distinguish corruption in transit from a malformed batch.
        let error = RecordBatch::check(records).err().unwrap_or(error);
        Rejection::new(code_of(&error, records.len()), error.to_string())
    })?;
    match header.len.cmp(&records.len()) {
        Ordering::Equal => {}
        Ordering::Less => {
            let message = "a request must have exactly one record batch for a partition";
            return reject(ErrorCode::InvalidRecord, message);
        }
        Ordering::Greater => {
            return reject(ErrorCode::InvalidRecord, "the record batch is truncated");
        }
    }
    if header.base_offset != Offset::ZERO {
        let message = "the base offset of a producer's batch must be 0";
        return reject(ErrorCode::InvalidRecord, message);
    }
    records::check_batch_len(header.len, limit)?;
    if header.compression == Compression::Zstd && version < FIRST_WITH_ZSTD {
        let message = "zstd requires Produce version 7 or later";
        return reject(ErrorCode::UnsupportedCompressionType, message);
    }
    Ok((records.clone(), header.compression))
}

/// Returns Kafka's error code for `len` bytes that do not start with a valid batch header.
fn code_of(error: &BatchError, len: usize) -> ErrorCode {
    match error {
        // Kafka would find no batch here, or one in an old format.
        BatchError::TooShort { .. } | BatchError::Magic(0 | 1) => ErrorCode::InvalidRecord,
        BatchError::Length { stated: declared } if *declared > len => ErrorCode::InvalidRecord,
        BatchError::Length { stated: declared } if *declared > MAX_BATCH_LEN => {
            ErrorCode::MessageTooLarge
        }
        error => error.code(),
    }
}

fn response(
    shard: &Shard,
    context: &RequestContext,
    request: ProduceRequest,
    results: PerBatch<Option<AppendResult>>,
    contexts: &[BatchContext],
) -> ProduceResponse {
    let append_times = contexts.iter().map(|contexts| contexts.uses_append_time);
    let is_in_transaction = request.transactional_id.is_some();
    let mut results = results.into_items().zip(append_times);
    let mut leaders = Leaders::new(shard, context, FIRST_WITH_LEADERS);
    let mut partition = |topic: TopicRef<'_>, index: i32| {
        let (mut result, uses_append_time) = results
            .next()
            .expect("every partition has a slot in the response");
        if let Some(result) = result.as_mut().filter(|_| is_in_transaction) {
            result.code = code_for(Api::Produce, context.version, result.code);
        }
        let code = result
            .as_ref()
            .map_or(ErrorCode::None, |result| result.code);
        let leader = match code {
            ErrorCode::None => leaders.next_leader_hint(topic, index),
            code => leaders.current_leader_hint(code, topic, index),
        };
        let leader = leader.map(|leader| ProduceLeaderIdAndEpoch {
            leader_id: leader.id,
            leader_epoch: leader.epoch,
        });
        PartitionProduceResponse {
            current_leader: leader.unwrap_or_default(),
            ..partition_response(index, result, uses_append_time)
        }
    };
    let topic = |topic: TopicProduceData| {
        let indexes = topic.partition_data.iter().map(|data| data.index);
        let partitions = indexes.map(|index| partition(topic_ref(context, &topic), index));
        TopicProduceResponse {
            partition_responses: partitions.collect(),
            name: topic.name,
            topic_id: topic.topic_id,
        }
    };
    let responses = request.topic_data.into_iter().map(topic).collect();
    let brokers = leaders.brokers().into_iter();
    let endpoints = brokers.map(|broker| ProduceNodeEndpoint {
        node_id: broker.id,
        host: broker.host,
        port: broker.port,
        rack: broker.rack,
    });
    ProduceResponse {
        responses,
        node_endpoints: endpoints.collect(),
        ..Default::default()
    }
}

fn partition_response(
    index: i32,
    result: Option<AppendResult>,
    uses_append_time: bool,
) -> PartitionProduceResponse {
    let rejected = |code: ErrorCode, message| PartitionProduceResponse {
        index,
        error_code: code as i16,
        base_offset: -1,
        log_append_time_ms: -1,
        log_start_offset: -1,
        error_message: message,
        ..Default::default()
    };
    match result {
        None => rejected(
            ErrorCode::RequestTimedOut,
            Some("the batch was not stored in time; it may be stored later".to_owned()),
        ),
        Some(result) if result.code != ErrorCode::None => PartitionProduceResponse {
            record_errors: result.records.into_iter().map(record_error).collect(),
            ..rejected(to_kafka_code(result.code), result.message)
        },
        Some(result) => PartitionProduceResponse {
            index,
            base_offset: signed(result.base_offset),
            log_append_time_ms: match uses_append_time {
                true => result.append_timestamp,
                false => -1,
            },
            log_start_offset: signed(result.log_start),
            ..Default::default()
        },
    }
}

/// Maps error codes to those that Kafka returns. The log recognizes a duplicate that is older than
/// the cached batches and reports that to native clients, but Kafka clients expect an out-of-order
/// error.
fn to_kafka_code(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::DuplicateSequenceNumber => ErrorCode::OutOfOrderSequenceNumber,
        code => code,
    }
}

fn record_error(fault: RecordFault) -> BatchIndexAndErrorMessage {
    BatchIndexAndErrorMessage {
        batch_index: i32::try_from(fault.index).unwrap_or(i32::MAX),
        batch_index_error_message: Some(fault.reason),
    }
}

fn signed(offset: u64) -> i64 {
    i64::try_from(offset).unwrap_or(i64::MAX)
}
