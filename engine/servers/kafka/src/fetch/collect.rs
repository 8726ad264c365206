//! Collects the records of one Fetch from the shards that own its partitions, within the request's
//! limits and the shard's memory.
//!
//! A *survey* asks the owners for the backlog of each changed partition. Unless the consumer is
//! behind, each owner also returns recent records within its share of the response, which is usually
//! all there is. The remaining space is then granted to partitions in serving order.
//!
//! **Invariant:** space is assigned before records are read, and a later read of a partition
//! continues where the earlier one ended.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::future::{or, yield_now};
use millrace_kafka::FetchRequest;
use millrace_model::{ErrorCode, LogId, ShardId};
use millrace_operations::operations::names::{self, Operation, ResolvedTopic};
use millrace_runtime::{Sleep, sleep};
use millrace_services::ShardServices;
use millrace_shard::budget::Permit;
use millrace_shard::faults;
use millrace_shard::metrics::Counter;
use millrace_shard::planted::{Planted, is_planted};
use millrace_shard::shard::Shard;
use millrace_shard::shard::port::Port;

use super::grants::{Candidate, Grant, Space, divide};
use super::read::{
    ConsumerView, Delivery, Limit, OwnerResponse, PartitionRead, ReadMode, ReadOptions, Waiter,
    read_all, read_on,
};
use super::result::{PartitionResult, Progress};
use super::subscription::{Slot, Subscription, TopicKey};
use super::{is_full_fetch, records};
use crate::context::RequestContext;

/// Maximum bytes of records per response, whatever the client requests, unless the first batch is
/// larger. This bounds the log pages that a connection can hold.
const MAX_RESPONSE: usize = 8 << 20;

/// One response may use at most the shard's response budget divided by this.
const MAX_CONCURRENT_RESPONSES: usize = 4;

/// The minimum that a Fetch reserves, because its first batch is read regardless of limits: the
/// default of `max.message.bytes`.
const MIN_RESERVED: usize = 1 << 20;

/// How long a Fetch waits for that memory before it is answered without records: well below the timeouts of clients.
const MAX_MEMORY_WAIT: Duration = Duration::from_secs(10);

/// Bytes that a Fetch may return without a reservation: the smallest socket buffer.
const SMALL_READ_BYTES: usize = 32 << 10;

/// How often a Fetch that waits for memory tries such a read.
const SMALL_READ_INTERVAL: Duration = Duration::from_millis(500);

/// How often a waiting Fetch that holds records checks whether others need their memory.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Upper limit on the client's `max_wait_ms`.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// Free space below the size of a response divided by this is not worth another round of reads.
const MIN_SPACE_DIVISOR: usize = 16;

/// The same for a round that would wait for the device.
const MIN_DEVICE_SPACE_DIVISOR: usize = 4;

/// The reads of one round.
#[derive(Default)]
struct Round {
    own: Vec<PartitionRead>,
    remote: Vec<(ShardId, PartitionRead)>,
}

impl Round {
    fn add(&mut self, shard: &Shard, read: PartitionRead) {
        match shard.owner(read.log) {
            owner if owner == shard.id() => self.own.push(read),
            owner => self.remote.push((owner, read)),
        }
    }

    /// Groups the reads on other shards by their owner.
    fn by_owner(&mut self) -> impl Iterator<Item = &[(ShardId, PartitionRead)]> {
        self.remote.sort_by_key(|(owner, _)| *owner);
        self.remote.chunk_by(|a, b| a.0 == b.0)
    }
}

/// The state of a Fetch while it collects records.
pub(super) struct FetchState<'a> {
    shard: &'a Rc<Shard>,
    context: &'a RequestContext,
    subscription: &'a mut Subscription,
    /// Reset after a cancelled read or wait, so that its response is not taken for a later one.
    responses: &'a Port<OwnerResponse>,
    /// The slots to read next.
    due: Vec<usize>,
    results: Vec<PartitionResult>,
    /// The capacity that `results` gets with its first result.
    expected: usize,
    /// Bytes of records in `results`.
    record_bytes: usize,
    /// The backlog of `results`, each partition counting for at most [`MAX_RESPONSE`].
    backlog_bytes: usize,
    /// The number of results that wait for the object store.
    loading: usize,
    /// Whether a result completes the request regardless of `min_bytes`.
    is_urgent: bool,
    /// Whether nothing is known about the consumer's partitions yet.
    is_new: bool,
    /// Whether the request has been waiting for records.
    has_waited: bool,
    view: ConsumerView,
    max_bytes: usize,
    min_bytes: usize,
    until: Instant,
}

impl<'a> FetchState<'a> {
    pub(super) fn new(
        shard: &'a Rc<Shard>,
        context: &'a RequestContext,
        request: &FetchRequest,
        subscription: &'a mut Subscription,
        view: ConsumerView,
    ) -> Self {
        let is_new = subscription.is_new();
        subscription.set_reader(context, &view);
        if faults::is_any_active() {
            subscription.mark_all_due();
        }
        let wait = u64::try_from(request.max_wait_ms).unwrap_or(0);
        let quota = context.charge.as_ref();
        let max = quota.and_then(|charge| charge.max_to_fetch());
        let max = max.unwrap_or(MAX_RESPONSE).min(MAX_RESPONSE);
        let max = max.min(shard.responses().limit() / MAX_CONCURRENT_RESPONSES);
        Self {
            shard,
            context,
            expected: if is_full_fetch(request) {
                subscription.len()
            } else {
                0
            },
            subscription,
            responses: context.last_fetch.responses(shard),
            due: Vec::new(),
            results: Vec::new(),
            record_bytes: 0,
            backlog_bytes: 0,
            loading: 0,
            is_urgent: false,
            is_new,
            has_waited: false,
            view,
            max_bytes: usize::try_from(request.max_bytes).unwrap_or(0).min(max),
            min_bytes: usize::try_from(request.min_bytes).unwrap_or(0).min(max),
            until: context.received_at + Duration::from_millis(wait).min(MAX_WAIT),
        }
    }

    /// Returns the results of the partitions that were read, in serving order.
    pub(super) async fn run(mut self) -> Vec<PartitionResult> {
        self.subscription.take_due(&mut self.due);
        let reserved = self.reserve();
        let reserved = async { Some(reserved.await) };
        let small = async {
            // Boxed when it is needed, so that every Fetch does not carry its state.
            Box::pin(self.small_read()).await;
            None
        };
        let reserved = or(reserved, small).await;
        self.responses.reset();
        match reserved {
            Some(Some(memory)) => self.collect(memory).await,
            // Only the offsets and errors are returned, so the client has to fetch again.
            Some(None) => Box::pin(self.read_unreserved(0)).await,
            None => {}
        }
        self.trim()
    }

    async fn collect(&mut self, mut memory: Permit) {
        // Responses shrink as the budget fills, so that slow readers leave room for a reservation.
        let budget = self.shard.responses();
        let share = budget.limit().saturating_sub(budget.used()) / MAX_CONCURRENT_RESPONSES;
        self.max_bytes = self.max_bytes.min(share.max(SMALL_READ_BYTES));
        let limit = self.limit();
        self.survey(limit).await;
        loop {
            if self.backlog_bytes > 0 {
                Box::pin(self.read_backlog(limit)).await;
            }
            if self.is_satisfied() {
                break;
            }
            self.due.clear();
            self.has_waited = true;
            memory.resize(self.record_bytes);
            match self.next_change().await {
                Some(OwnerResponse::Changed) => self.survey(limit).await,
                Some(response) => self.add_response(response),
                None => break,
            }
        }
    }

    /// Waits for a change. Returns `None` if the request must be answered first.
    async fn next_change(&self) -> Option<OwnerResponse> {
        let changes = &self.subscription.interest().changes;
        let waiter = Waiter {
            reply: self.responses.address(),
            // Other shards do not know which records the request already has.
            options: (self.record_bytes == 0)
                .then(|| self.read_options(ReadMode::Survey(self.limit()))),
        };
        let ended = async {
            self.wait_ended().await;
            None
        };
        if !changes.begin_wait(waiter) {
            return or(ended, async { Some(OwnerResponse::Changed) }).await;
        }
        let response = or(async { Some(self.responses.receive().await) }, ended).await;
        if response.is_none() {
            changes.cancel_wait();
            self.responses.reset();
        }
        response
    }

    /// Resolves when the request must be answered with what it has.
    async fn wait_ended(&self) {
        let draining = self.shard.draining().wait();
        // Do not delay a later request. librdkafka looks up its new group coordinator behind a
        // Fetch, and fails every due offset commit while that takes longer than its retry backoff.
        let next_request = self.context.later_requests.clone().non_fetch_arrived();
        or(
            or(Sleep::until(self.deadline()), next_request),
            or(draining, self.memory_contended()),
        )
        .await;
    }

    /// As in Kafka, `remote.fetch.max.wait.ms` replaces the client's limit, but it delays no records.
    fn deadline(&self) -> Instant {
        match self.loading > 0 && self.record_bytes == 0 {
            true => {
                self.context.received_at
                    + self.shard.tiering().settings().fetch_max_wait.min(MAX_WAIT)
            }
            false => self.until,
        }
    }

    /// Resolves when this Fetch holds records and another one waits for memory. Waiting for
    /// `min_bytes` must not starve other consumers.
    async fn memory_contended(&self) {
        if self.record_bytes == 0 {
            return std::future::pending().await;
        }
        while self.shard.responses().waiters() == 0 {
            sleep(MEMORY_CHECK_INTERVAL).await;
        }
    }

    /// Waits for memory for the records that the first read may return. Gives up when another request follows, because its response
    /// cannot be written before this one and may hold that memory.
    fn reserve(&self) -> impl Future<Output = Option<Permit>> + use<'a> {
        let (budget, context) = (self.shard.responses(), self.context);
        let requested = self
            .due
            .iter()
            .map(|at| self.subscription.slot(*at).max_bytes());
        let bytes = requested.fold(0, usize::saturating_add).min(self.max_bytes);
        let bytes = bytes.max(MIN_RESERVED).min(budget.limit());
        let reserved = async move { budget.acquire(bytes).await.ok() };
        let cancelled = async {
            let next_request = context.later_requests.clone().non_fetch_arrived();
            or(next_request, sleep(MAX_MEMORY_WAIT)).await;
            None
        };
        or(reserved, cancelled)
    }

    /// Resolves once it has a few records that need no reservation, so that slow readers who hold
    /// the budget do not stall consumers of small batches.
    async fn small_read(&mut self) {
        while self.record_bytes == 0 && !self.is_urgent {
            sleep(SMALL_READ_INTERVAL).await;
            self.read_unreserved(SMALL_READ_BYTES).await;
        }
    }

    async fn read_unreserved(&mut self, max_bytes: usize) {
        let limit = Limit {
            max_bytes: self.max_bytes.min(max_bytes),
            at_least_one: false,
        };
        self.survey(limit).await;
        self.read_backlog(limit).await;
    }

    /// Returns the limit of a response that has reserved its memory.
    fn limit(&self) -> Limit {
        Limit {
            max_bytes: self.max_bytes,
            at_least_one: true,
        }
    }

    /// Returns what the held records leave of a response's limit.
    fn remaining_limit(&self, limit: Limit) -> Limit {
        Limit {
            max_bytes: limit.max_bytes.saturating_sub(self.record_bytes),
            at_least_one: limit.at_least_one && self.record_bytes == 0,
        }
    }

    fn read_options(&self, mode: ReadMode) -> ReadOptions {
        ReadOptions {
            mode,
            has_waited: self.has_waited,
            view: self.view.clone(),
        }
    }

    /// Surveys the due partitions on their shards. They stay in `due`, so this may be cancelled.
    async fn survey(&mut self, limit: Limit) {
        self.subscription.take_due(&mut self.due);
        let mut slots = self.due.iter().map(|at| self.subscription.slot(*at));
        let may_be_behind = std::mem::take(&mut self.is_new)
            || slots.any(|it| it.result.is_none() && it.may_be_behind());
        if self.due.is_empty() {
            return;
        }
        let (mut round, remaining) = (self.locate_due(), self.remaining_limit(limit));
        let share = match round.by_owner().count() + usize::from(!round.own.is_empty()) {
            0 => return,
            // A single owner keeps the serving order by itself.
            1 if self.backlog_bytes == 0 => remaining,
            _ if may_be_behind => Limit::default(),
            owners => Limit {
                max_bytes: remaining.max_bytes / owners,
                at_least_one: false,
            },
        };
        self.read(round, ReadMode::Survey(share)).await;
    }

    /// Fills the response from the backlogs that surveys have found. This may be cancelled.
    async fn read_backlog(&mut self, limit: Limit) {
        let mut previous_bytes = None;
        // Otherwise, every partition would be read in turn for the last bytes of a full response.
        let min_bytes = self
            .min_bytes
            .min(limit.max_bytes - limit.max_bytes / MIN_SPACE_DIVISOR);
        loop {
            let remaining = self.remaining_limit(limit);
            let space = Space {
                bytes: remaining.max_bytes,
                at_least_one: remaining.at_least_one,
                needs_more: self.record_bytes < min_bytes.max(1),
            };
            let was_futile = previous_bytes.replace(self.record_bytes) == Some(self.record_bytes);
            let is_full = |part: usize| !space.needs_more && space.bytes <= limit.max_bytes / part;
            if is_full(MIN_SPACE_DIVISOR) || was_futile && !space.needs_more {
                return;
            }
            let mut candidates = self.candidates(space);
            if is_full(MIN_DEVICE_SPACE_DIVISOR) {
                let in_memory = candidates.iter().take_while(|it| !it.backlog.needs_device);
                candidates.truncate(in_memory.count());
            }
            let grants = self.grants(space, candidates);
            if grants.is_empty() {
                return;
            }
            let mut round = Round::default();
            for grant in grants {
                let log = self.subscription.slot(grant.at).log;
                let read = PartitionRead {
                    max_bytes: grant.max_bytes,
                    at_least_one: grant.at_least_one,
                    ..self.next_read(grant.at, log.expect("a backlog belongs to a log"))
                };
                round.add(self.shard, read);
            }
            self.read(round, ReadMode::Granted).await;
        }
    }

    fn grants(&self, space: Space, mut candidates: Vec<Candidate>) -> Vec<Grant> {
        let divide = |candidates: &[Candidate]| divide(space, candidates);
        if is_planted(Planted::FetchReadsPastBudget) {
            return candidates.chunks(1).flat_map(divide).collect();
        }
        if is_planted(Planted::FetchBudgetPerShard) {
            let log = |it: &Candidate| self.subscription.slot(it.at).log;
            let owner = |it: &Candidate| log(it).map(|log| self.shard.owner(log));
            candidates.sort_by_key(owner);
            let by_owner = candidates.chunk_by(|a, b| owner(a) == owner(b));
            return by_owner.flat_map(divide).collect();
        }
        divide(&candidates)
    }

    /// Returns the partitions that may get some of the space, in serving order.
    fn candidates(&self, space: Space) -> Vec<Candidate> {
        let is_candidate = |it: &&PartitionResult| match it.progress {
            Progress::Waiting => it.backlog.len > 0,
            Progress::Served => it.backlog.len > 0 && space.needs_more,
            Progress::Blocked => false,
        };
        let slot = |at| self.subscription.slot(at);
        let candidate = |it: &PartitionResult| Candidate {
            at: it.at,
            max_bytes: slot(it.at).max_bytes().saturating_sub(it.records.len()),
            backlog: it.backlog,
        };
        let mut candidates: Vec<_> = self
            .results
            .iter()
            .filter(is_candidate)
            .map(candidate)
            .collect();
        candidates.sort_by_key(|it| slot(it.at).order);
        candidates
    }

    /// Returns the read that continues after the held records of a slot.
    fn next_read(&self, at: usize, log: LogId) -> PartitionRead {
        let mut read = self.subscription.slot(at).read(at, log);
        if let Some(result) = self.with_records(at) {
            read.resume_at = result.next;
            read.max_bytes = read.max_bytes.saturating_sub(result.records.len());
        }
        read
    }

    /// Returns a slot's result if it has records.
    fn with_records(&self, at: usize) -> Option<&PartitionResult> {
        let result = &self.results[self.subscription.slot(at).result?];
        (!result.records.is_empty()).then_some(result)
    }

    async fn read(&mut self, mut round: Round, mode: ReadMode) {
        let (interest, reply) = (self.subscription.interest(), self.responses.address());
        let (options, mut requested) = (self.read_options(mode), 0);
        for reads in round.by_owner() {
            let wanted = reads.iter().map(|(_, read)| *read).collect();
            read_on(
                self.shard,
                Arc::clone(interest),
                wanted,
                options.clone(),
                reply,
            );
            requested += 1;
        }
        if !round.own.is_empty() {
            if requested > 0 {
                // End the round first, so that the other shards read at the same time.
                yield_now().await;
            }
            let results = read_all(self.shard, interest, &round.own, &options).await;
            self.add_response(OwnerResponse::Read(results));
        }
        for _ in 0..requested {
            let response = self.responses.receive().await;
            self.add_response(response);
        }
    }

    /// Resolves and authorizes the due partitions that need a survey.
    fn locate_due(&mut self) -> Round {
        let (mut round, mut topic) = (Round::default(), None);
        let due = std::mem::take(&mut self.due);
        for &at in &due {
            let slot = self.subscription.slot(at);
            if slot.result.is_none() && slot.is_unchanged() {
                self.add_result(slot.last_result(at));
                continue;
            }
            let located = match self.locate(slot, &mut topic) {
                // The held records are from a deleted topic of the same name.
                Ok(log) if slot.log != Some(log) && self.with_records(at).is_some() => {
                    Err(ErrorCode::UnknownTopicOrPartition)
                }
                located => located,
            };
            self.subscription.resolve(at, located.ok());
            match located {
                Ok(log) => round.add(self.shard, self.next_read(at, log)),
                Err(code) => self.add_result(PartitionResult::rejected(at, code)),
            }
        }
        self.due = due;
        let metrics = self.shard.metrics();
        metrics.add(Counter::KafkaPartitionsOwned, round.own.len() as u64);
        metrics.add(Counter::KafkaPartitionsForeign, round.remote.len() as u64);
        round
    }

    /// Finds a slot's log. `last` caches the topic of the previous slot.
    fn locate(
        &self,
        slot: &Slot,
        last: &mut Option<(TopicKey, ResolvedTopic)>,
    ) -> Result<LogId, ErrorCode> {
        let (_, topic) = match last {
            Some(last) if last.0 == slot.topic => last,
            _ => {
                let caller = self.context.caller();
                let topic = names::find_authorized(
                    self.shard,
                    &caller,
                    Operation::Read,
                    slot.topic.topic_ref(),
                );
                last.insert((slot.topic.clone(), topic.map_err(|it| it.code)?))
            }
        };
        faults::trigger(faults::FaultTarget::Fetch, &topic.name).map_err(|it| it.code)?;
        let log = topic
            .partition(slot.requested.partition)
            .map_err(|it| it.code)?;
        match slot.is_duplicate {
            true => Err(ErrorCode::InvalidRequest),
            false => Ok(log),
        }
    }

    fn add_response(&mut self, response: OwnerResponse) {
        match response {
            OwnerResponse::Changed => {}
            OwnerResponse::Delivery(delivery) => self.add_delivery(delivery),
            OwnerResponse::Read(results) => results
                .into_iter()
                .for_each(|result| self.add_result(result)),
        }
    }

    fn add_delivery(
        &mut self,
        Delivery {
            from,
            inspected,
            results,
        }: Delivery,
    ) {
        let changes = &self.subscription.interest().changes;
        changes.remove_answered(inspected, |log| self.shard.owner(log) == from);
        self.shard
            .metrics()
            .add(Counter::KafkaPartitionsForeign, results.len() as u64);
        results
            .into_iter()
            .for_each(|result| self.add_result(result));
    }

    fn add_result(&mut self, mut result: PartitionResult) {
        if self.results.is_empty() {
            self.results.reserve(self.expected);
        }
        let slot = self.subscription.slot_mut(result.at);
        result.backlog.min_read = result.backlog.min_read.max(slot.min_read(result.next));
        let index = *slot.result.get_or_insert(self.results.len());
        self.is_urgent |= result.is_urgent();
        if let Some(before) = self.results.get(index) {
            self.record_bytes -= before.records.len();
            self.loading -= usize::from(before.is_loading);
            self.backlog_bytes -= before.backlog.len.min(MAX_RESPONSE);
        }
        match self.results.get_mut(index) {
            Some(before) => before.extend(result),
            None => self.results.push(result),
        }
        self.record_bytes += self.results[index].records.len();
        self.loading += usize::from(self.results[index].is_loading);
        self.backlog_bytes += self.results[index].backlog.len.min(MAX_RESPONSE);
    }

    /// Records that are in the log count towards `min_bytes` even if the limits keep them out of this response.
    fn is_satisfied(&self) -> bool {
        let available = match self.record_bytes {
            // An empty response would only make the client ask again at once.
            0 => 0,
            record_bytes => record_bytes + self.backlog_bytes,
        };
        self.is_urgent || available >= self.min_bytes
    }

    /// Applies `max_bytes` in serving order. The reads can exceed it if the first batch was larger
    /// than estimated, because it follows frames that compaction has emptied.
    fn trim(mut self) -> Vec<PartitionResult> {
        self.results
            .sort_unstable_by_key(|it| self.subscription.slot(it.at).order);
        let (mut remaining, mut is_first) = (self.max_bytes, true);
        for result in &mut self.results {
            if result.records.len() > remaining && !is_first {
                result.records = records::truncate(&result.records, remaining);
            }
            records::join_small_chunks(&mut result.records);
            is_first &= result.records.is_empty();
            remaining = remaining.saturating_sub(result.records.len());
        }
        self.results
    }
}
