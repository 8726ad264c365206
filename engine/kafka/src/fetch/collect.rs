//! Collects the records of one Fetch from the shards that own its partitions, within the request's
//! limits and the shard's memory.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::future::{or, yield_now};
use millrace_kafka::FetchRequest;
use millrace_model::{ErrorCode, LogId, ShardId};
use millrace_operations::operations::names::{self, Operation, ResolvedTopic};
use millrace_runtime::{Sleep, sleep};
use millrace_shard::budget::Permit;
use millrace_shard::faults;
use millrace_shard::metrics::Counter;
use millrace_shard::shard::Shard;
use millrace_shard::shard::port::Port;

use super::read::{
    Answer, ConsumerView, Delivery, PartitionRead, PartitionResult, ReadOptions, Waiter, read_all,
    read_on,
};
use super::subscription::{Slot, Subscription, TopicKey};
use super::{names_all, records};
use crate::context::RequestContext;

/// Maximum bytes of records per response, whatever the client requests, unless the first batch is
/// larger. This bounds the log pages that a connection can hold.
const MAX_RESPONSE: usize = 8 << 20;

/// One response may use at most the shard's response budget divided by this.
const RESPONSES_AT_A_TIME: usize = 4;

/// The minimum that a Fetch reserves, because its first batch is read regardless of limits: the
/// default of `max.message.bytes`.
const MIN_RESERVED: usize = 1 << 20;

/// How long a Fetch waits for that memory before it is answered without records: well below the timeouts of clients.
const MAX_MEMORY_WAIT: Duration = Duration::from_secs(10);

/// Bytes that a Fetch may return without a reservation: the smallest socket buffer.
const SMALL_READ: usize = 32 << 10;

/// How often a Fetch that waits for memory tries such a read.
const SMALL_READ_INTERVAL: Duration = Duration::from_millis(500);

/// How often a waiting Fetch that holds records checks whether others need their memory.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Upper limit on the client's `max_wait_ms`.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// The state of a Fetch while it collects records.
pub(super) struct FetchState<'a> {
    shard: &'a Rc<Shard>,
    context: &'a RequestContext,
    subscription: &'a mut Subscription,
    /// Reset after a cancelled read or wait, so that its answer is not taken for a later one.
    answers: &'a Port<Answer>,
    /// The slots to read next.
    due: Vec<usize>,
    found: Vec<PartitionResult>,
    /// The capacity that `found` gets with its first result.
    expected: usize,
    /// Bytes of records in `found`.
    held: usize,
    /// The unread bytes of `found`, each partition counting for at most `min_bytes`.
    unread: usize,
    /// The number of results that wait for the object store.
    loading: usize,
    /// Whether a result completes the request regardless of `min_bytes`.
    is_urgent: bool,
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
        subscription.set_reader(context, &view);
        if faults::any() {
            subscription.make_all_due();
        }
        let wait = u64::try_from(request.max_wait_ms).unwrap_or(0);
        let quota = context.charge.as_ref();
        let most = quota.and_then(|charge| charge.most_to_fetch());
        let most = most.unwrap_or(MAX_RESPONSE).min(MAX_RESPONSE);
        let most = most.min(shard.responses().limit() / RESPONSES_AT_A_TIME);
        Self {
            shard,
            context,
            expected: if names_all(request) {
                subscription.len()
            } else {
                0
            },
            subscription,
            answers: context.last_fetch.answers(shard),
            due: Vec::new(),
            found: Vec::new(),
            held: 0,
            unread: 0,
            loading: 0,
            is_urgent: false,
            view,
            max_bytes: usize::try_from(request.max_bytes).unwrap_or(0).min(most),
            min_bytes: usize::try_from(request.min_bytes).unwrap_or(0).min(most),
            until: context.whole + Duration::from_millis(wait).min(MAX_WAIT),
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
        self.answers.reset();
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
        let share = budget.limit().saturating_sub(budget.used()) / RESPONSES_AT_A_TIME;
        self.max_bytes = self.max_bytes.min(share.max(SMALL_READ));
        self.read_due(self.terms(false)).await;
        while !self.is_enough() {
            self.due.clear();
            memory.resize(self.held);
            match self.next_change().await {
                Some(Answer::Changed) => self.read_due(self.terms(true)).await,
                Some(answer) => self.take_answer(answer),
                None => break,
            }
        }
    }

    /// Waits for a change. Returns `None` if the request must be answered first.
    async fn next_change(&self) -> Option<Answer> {
        let changes = &self.subscription.interest().changes;
        let waiter = Waiter {
            reply: self.answers.address(),
            // Other shards do not know which records the request already has.
            terms: (self.held == 0).then(|| self.terms(true)),
        };
        let ended = async {
            self.wait_ended().await;
            None
        };
        if !changes.begin_wait(waiter) {
            return or(ended, async { Some(Answer::Changed) }).await;
        }
        let answer = or(async { Some(self.answers.receive().await) }, ended).await;
        if answer.is_none() {
            changes.cancel_wait();
            self.answers.reset();
        }
        answer
    }

    /// Resolves when the request must be answered with what it has.
    async fn wait_ended(&self) {
        let draining = self.shard.draining().wait();
        // Do not delay a later request. librdkafka looks up its new group coordinator behind a
        // Fetch, and fails every due offset commit while that takes longer than its retry backoff.
        let behind = self.context.behind.clone().other_than_fetch_came();
        or(
            or(Sleep::until(self.deadline()), behind),
            or(draining, self.memory_wanted()),
        )
        .await;
    }

    /// As in Kafka, `remote.fetch.max.wait.ms` replaces the client's limit, but it delays no records.
    fn deadline(&self) -> Instant {
        match self.loading > 0 && self.held == 0 {
            true => self.context.whole + self.shard.tier_settings().fetch_max_wait.min(MAX_WAIT),
            false => self.until,
        }
    }

    /// Resolves when this Fetch holds records and another one waits for memory. Waiting for
    /// `min_bytes` must not starve other consumers.
    async fn memory_wanted(&self) {
        if self.held == 0 {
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
        let wanted = self
            .due
            .iter()
            .map(|at| self.subscription.slot(*at).max_bytes());
        let bytes = wanted.fold(0, usize::saturating_add).min(self.max_bytes);
        let bytes = bytes.max(MIN_RESERVED).min(budget.limit());
        let reserved = async move { budget.acquire(bytes).await.ok() };
        let given_up = async {
            let behind = context.behind.clone().other_than_fetch_came();
            or(behind, sleep(MAX_MEMORY_WAIT)).await;
            None
        };
        or(reserved, given_up)
    }

    /// Resolves once it has a few records that need no reservation, so that slow readers who hold
    /// the budget do not stall consumers of small batches.
    async fn small_read(&mut self) {
        while self.held == 0 && !self.is_urgent {
            sleep(SMALL_READ_INTERVAL).await;
            self.read_unreserved(SMALL_READ).await;
        }
    }

    async fn read_unreserved(&mut self, max_bytes: usize) {
        let terms = ReadOptions {
            max_bytes: self.max_bytes.min(max_bytes),
            at_least_one: false,
            ..self.terms(false)
        };
        self.read_due(terms).await;
    }

    fn terms(&self, has_waited: bool) -> ReadOptions {
        let held = self.held;
        ReadOptions {
            max_bytes: self.max_bytes.saturating_sub(held),
            min_bytes: self.min_bytes.saturating_sub(held),
            at_least_one: held == 0,
            has_waited,
            view: self.view.clone(),
        }
    }

    /// Reads the due partitions on their shards. They stay in `due`, so this may be cancelled.
    async fn read_due(&mut self, terms: ReadOptions) {
        self.subscription.take_due(&mut self.due);
        let (own, mut foreign) = self.locate_due();
        foreign.sort_by_key(|(owner, _)| *owner);
        let (interest, reply) = (self.subscription.interest(), self.answers.address());
        let mut asked = 0;
        for reads in foreign.chunk_by(|a, b| a.0 == b.0) {
            let wanted = reads.iter().map(|(_, read)| *read).collect();
            read_on(
                self.shard,
                Arc::clone(interest),
                wanted,
                terms.clone(),
                reply,
            );
            asked += 1;
        }
        if !own.is_empty() {
            if asked > 0 {
                // End the round first, so that the other shards read at the same time.
                yield_now().await;
            }
            let results = read_all(self.shard, interest, &own, &terms).await;
            self.take_answer(Answer::Read(results));
        }
        for _ in 0..asked {
            let answer = self.answers.receive().await;
            self.take_answer(answer);
        }
    }

    /// Resolves and authorizes the due partitions. Returns the reads on this shard and on others.
    fn locate_due(&mut self) -> (Vec<PartitionRead>, Vec<(ShardId, PartitionRead)>) {
        let (mut own, mut foreign, mut topic) = (Vec::new(), Vec::new(), None);
        let due = std::mem::take(&mut self.due);
        for &at in &due {
            let located = self.locate(self.subscription.slot(at), &mut topic);
            self.subscription.resolve(at, located.ok());
            let slot = self.subscription.slot(at);
            let held = slot.result.map_or(0, |it| self.found[it].records.len());
            match located.map(|log| {
                (
                    self.shard.owner(log),
                    PartitionRead {
                        held,
                        ..slot.read(at, log)
                    },
                )
            }) {
                Ok((owner, read)) if owner == self.shard.id() => own.push(read),
                Ok(read) => foreign.push(read),
                Err(code) => self.take(PartitionResult::refused(at, code)),
            }
        }
        self.due = due;
        let metrics = self.shard.metrics();
        metrics.add(Counter::KafkaPartitionsOwned, own.len() as u64);
        metrics.add(Counter::KafkaPartitionsForeign, foreign.len() as u64);
        (own, foreign)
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
                let topic =
                    names::find_for(self.shard, &caller, Operation::Read, slot.topic.asked());
                last.insert((slot.topic.clone(), topic.map_err(|it| it.code)?))
            }
        };
        faults::strike(faults::FaultTarget::Fetch, &topic.name).map_err(|it| it.code)?;
        let log = topic
            .partition(slot.wanted.partition)
            .map_err(|it| it.code)?;
        match slot.is_duplicate {
            true => Err(ErrorCode::InvalidRequest),
            false => Ok(log),
        }
    }

    fn take_answer(&mut self, answer: Answer) {
        match answer {
            Answer::Changed => {}
            Answer::Delivery(delivery) => self.take_delivery(delivery),
            Answer::Read(results) => results.into_iter().for_each(|found| self.take(found)),
        }
    }

    fn take_delivery(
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
        results.into_iter().for_each(|found| self.take(found));
    }

    fn take(&mut self, found: PartitionResult) {
        if self.found.is_empty() {
            self.found.reserve(self.expected);
        }
        let slot = self.subscription.slot_mut(found.at);
        let place = *slot.result.get_or_insert(self.found.len());
        self.is_urgent |= found.is_urgent();
        if let Some(before) = self.found.get(place) {
            self.held -= before.records.len();
            self.loading -= usize::from(before.is_loading);
            self.unread -= before.unread.min(self.min_bytes);
        }
        match self.found.get_mut(place) {
            // The second read had less space left and returned less: keep the first.
            Some(before) if before.records.len() > found.records.len() && !found.is_urgent() => {
                let available = found.records.len().saturating_add(found.unread);
                before.unread = available.saturating_sub(before.records.len());
                before.idle_at = None;
            }
            Some(before) => *before = found,
            None => self.found.push(found),
        }
        self.held += self.found[place].records.len();
        self.loading += usize::from(self.found[place].is_loading);
        self.unread += self.found[place].unread.min(self.min_bytes);
    }

    /// Records that are in the log count towards `min_bytes` even if the limits keep them out of this response.
    fn is_enough(&self) -> bool {
        let available = match self.held {
            // An empty response would only make the client ask again at once.
            0 => 0,
            held => held + self.unread,
        };
        self.is_urgent || available >= self.min_bytes
    }

    /// Applies `max_bytes` in request order. It is enforced here because each shard knows only its
    /// own records.
    fn trim(mut self) -> Vec<PartitionResult> {
        self.found
            .sort_unstable_by_key(|it| self.subscription.slot(it.at).order);
        let (mut left, mut is_first) = (self.max_bytes, true);
        for found in &mut self.found {
            if found.records.len() > left && !is_first {
                found.records = records::cut(&found.records, left);
            }
            is_first &= found.records.is_empty();
            left = left.saturating_sub(found.records.len());
        }
        self.found
    }
}
