//! Fetch: collects records from partitions on any shard into one response, waiting for them if
//! necessary.
//!
//! Each shard involved reads its own partitions. If the total is below `min_bytes`, each shard
//! waits for an append, and the new records of the first one to wake are added; there is no
//! polling. Records are sent by reference to the log's pages; pages of other shards are on loan.
//!
//! An in-sync follower also serves clients that can be redirected to it (version 11 and later), up
//! to its own high watermark (KIP-392).

mod read;
mod records;
mod revoked;
mod session;

use millrace_config::config::ReplicaSelector;
use millrace_operations::operations::Caller;
use millrace_operations::operations::fetch::ConsumerLocation;
use millrace_operations::operations::names::{self, Operation};
use millrace_operations::operations::readers::{Isolation, ReadSource};
use millrace_runtime::collections::HashSet;
use millrace_shard::budget::Permit;
use millrace_shard::faults;
use millrace_shard::join::{First, Together};
use millrace_shard::metrics::Counter;
use millrace_shard::partition::reader_id;
use millrace_shard::shard::Shard;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use millrace_kafka::{
    AbortedTransaction, FetchEpochEndOffset, FetchLeaderIdAndEpoch, FetchNodeEndpoint,
    FetchRequest, FetchResponse, FetchableTopicResponse, PartitionData,
};
use millrace_model::{ErrorCode, ShardId};
use millrace_runtime::sleep;

use super::cluster::signed_id;
use super::connection::LaterRequests;
use super::context::RequestContext;
use super::leaders::Leaders;
use crate::KafkaShard;
pub(super) use read::signed;
use read::{PartitionRead, PartitionResult, ReadOptions, read_changed, read_changed_for};
use session::{FetchPlan, Item, TopicKey};
pub(crate) use session::{Sessions, is_in_session, names_all};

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

/// The first version with topic ids.
const FIRST_WITH_IDS: i16 = 13;

/// The first version that carries the client's rack and supports redirection to another replica.
const FIRST_WITH_RACK: i16 = 11;

/// The first version whose response names the current leader.
const FIRST_WITH_LEADERS: i16 = 16;

/// `isolation_level` of a client that does not want records of open transactions.
const READ_COMMITTED: i8 = 1;

/// The first version whose clients know `KAFKA_STORAGE_ERROR`.
const FIRST_WITH_STORAGE_ERROR: i16 = 6;

/// Serves a Fetch request.
pub(super) async fn fetch(
    shard: &Rc<Shard>,
    context: &RequestContext,
    mut request: FetchRequest,
) -> FetchResponse {
    let by_id = context.version >= FIRST_WITH_IDS;
    let asked = match shard
        .service::<KafkaShard>()
        .fetch_sessions()
        .open(&request, by_id)
    {
        Ok(asked) => asked,
        Err(code) => {
            return FetchResponse {
                error_code: code as i16,
                ..Default::default()
            };
        }
    };
    if let Some(charge) = &context.charge
        && charge.withholds_records()
    {
        return sessions_kept(shard, &request, &asked);
    }
    // Free these now: they are not charged to any budget while the Fetch waits.
    request.topics = Vec::new();
    request.forgotten_topics_data = Vec::new();
    let mut found = FetchState::new(shard, context, &request, &asked)
        .run()
        .await;
    revoked::withhold(shard, context, &asked, &mut found);
    for one in &mut found {
        one.code = known_code(one.code, context.version);
    }
    shard
        .service::<KafkaShard>()
        .fetch_sessions()
        .told(&asked, &mut found);
    let mut leaders = Leaders::new(shard, context, FIRST_WITH_LEADERS);
    let responses = by_topic(
        &asked,
        found,
        isolation(request.isolation_level),
        &mut leaders,
    );
    let brokers = leaders.brokers().into_iter();
    let endpoints = brokers.map(|broker| FetchNodeEndpoint {
        node_id: broker.id,
        host: broker.host,
        port: broker.port,
        rack: broker.rack,
    });
    FetchResponse {
        session_id: asked.session,
        responses,
        node_endpoints: endpoints.collect(),
        ..Default::default()
    }
}

/// Returns the empty response for a client that is over its fetch quota (KIP-219). If the request
/// was to create a session, the client creates it with its next request.
fn sessions_kept(shard: &Shard, request: &FetchRequest, asked: &FetchPlan) -> FetchResponse {
    if names_all(request) {
        shard
            .service::<KafkaShard>()
            .fetch_sessions()
            .close(asked.session);
        return FetchResponse::default();
    }
    FetchResponse {
        session_id: asked.session,
        ..FetchResponse::default()
    }
}

/// Maps an error code to one that this Fetch version knows. Older clients treat unknown codes as
/// fatal, but a disk failure is retriable because another broker may soon lead.
fn known_code(code: ErrorCode, version: i16) -> ErrorCode {
    match code {
        ErrorCode::KafkaStorageError if version < FIRST_WITH_STORAGE_ERROR => {
            ErrorCode::NotLeaderOrFollower
        }
        code => code,
    }
}

/// The state of a Fetch while it collects records.
struct FetchState<'a> {
    shard: &'a Rc<Shard>,
    wanted: BTreeMap<ShardId, Vec<PartitionRead>>,
    found: Vec<Option<PartitionResult>>,
    reads: ReadSource,
    isolation: Isolation,
    location: Option<ConsumerLocation>,
    max_bytes: usize,
    min_bytes: usize,
    until: Instant,
    behind: LaterRequests,
}

impl<'a> FetchState<'a> {
    fn new(
        shard: &'a Rc<Shard>,
        context: &RequestContext,
        request: &FetchRequest,
        asked: &FetchPlan,
    ) -> Self {
        let mut wanted: BTreeMap<ShardId, Vec<PartitionRead>> = BTreeMap::new();
        let mut found = Vec::with_capacity(asked.items.len());
        let mut named = HashSet::with_capacity_and_hasher(asked.items.len(), Default::default());
        for (at, item) in asked.items.iter().enumerate() {
            let located = locate(shard, &context.caller(), item, at).and_then(|one| {
                match named.insert(one.log) {
                    true => Ok(one),
                    false => Err(ErrorCode::InvalidRequest),
                }
            });
            match located {
                Ok(mut one) => {
                    one.reader = reader_id(context.peer.ip(), context.client_id.as_deref());
                    let owner = shard.owner(one.log);
                    shard.metrics().count(match owner == shard.id() {
                        true => Counter::KafkaPartitionsOwned,
                        false => Counter::KafkaPartitionsForeign,
                    });
                    wanted.entry(owner).or_default().push(one);
                    found.push(None);
                }
                Err(code) => found.push(Some(PartitionResult::refused(at, code))),
            }
        }
        let wait = u64::try_from(request.max_wait_ms).unwrap_or(0);
        let quota = context.charge.as_ref();
        let most = quota.and_then(|charge| charge.most_to_fetch());
        let most = most.unwrap_or(MAX_RESPONSE).min(MAX_RESPONSE);
        let most = most.min(shard.responses().limit() / RESPONSES_AT_A_TIME);
        Self {
            shard,
            wanted,
            found,
            reads: match context.version >= FIRST_WITH_RACK {
                true => ReadSource::InSync,
                false => ReadSource::Leader,
            },
            isolation: isolation(request.isolation_level),
            location: location(shard, context, &request.rack_id),
            max_bytes: usize::try_from(request.max_bytes).unwrap_or(0).min(most),
            min_bytes: usize::try_from(request.min_bytes).unwrap_or(0).min(most),
            until: context.whole + Duration::from_millis(wait).min(MAX_WAIT),
            behind: context.behind.clone(),
        }
    }

    async fn run(mut self) -> Vec<PartitionResult> {
        let reserved = async { Ok(self.reserve().await) };
        let small = async { Err(self.small_read().await) };
        let mut memory = match or(reserved, small).await {
            Ok(Some(memory)) => memory,
            Ok(None) => return self.without_records().await,
            Err(results) => {
                self.take(results);
                return self.trim();
            }
        };
        // Responses shrink as the budget fills, so that slow readers leave room for a reservation.
        let budget = self.shard.responses();
        let share = budget.limit().saturating_sub(budget.used()) / RESPONSES_AT_A_TIME;
        self.max_bytes = self.max_bytes.min(share.max(SMALL_READ));
        let news = self.look(self.terms(false)).await;
        self.take(news);
        while !self.is_enough() {
            memory.resize(self.bytes());
            let left = self
                .until
                .saturating_duration_since(millrace_runtime::now());
            if left.is_zero() {
                break;
            }
            let news = async { Some(self.wait().await) };
            let ended = async {
                let draining = self.shard.draining().wait();
                let timeout = async {
                    sleep(left).await;
                };
                // Do not delay a later request. librdkafka looks up its new group coordinator
                // behind a Fetch, and fails every due offset commit while that takes longer than
                // its retry backoff.
                let behind = self.behind.clone().other_than_fetch_came();
                or(or(draining, self.memory_wanted()), or(timeout, behind)).await;
                None
            };
            match or(news, ended).await {
                Some(news) => self.take(news),
                None => break,
            }
        }
        self.trim()
    }

    /// Resolves when this Fetch holds records and another one waits for memory. Waiting for
    /// `min_bytes` must not starve other consumers.
    async fn memory_wanted(&self) {
        if self.bytes() == 0 {
            return std::future::pending().await;
        }
        while self.shard.responses().waiters() == 0 {
            sleep(MEMORY_CHECK_INTERVAL).await;
        }
    }

    /// Waits for memory for the records that the first read may return. Gives up when another request follows, because its response
    /// cannot be written before this one and may hold that memory.
    async fn reserve(&self) -> Option<Permit> {
        let budget = self.shard.responses();
        let wanted = self.wanted.values().flatten().map(|it| it.max_bytes);
        let bytes = wanted.fold(0, usize::saturating_add).min(self.max_bytes);
        let bytes = bytes.max(MIN_RESERVED).min(budget.limit());
        let reserved = async { budget.acquire(bytes).await.ok() };
        let given_up = async {
            let behind = self.behind.clone().other_than_fetch_came();
            or(behind, sleep(MAX_MEMORY_WAIT)).await;
            None
        };
        or(reserved, given_up).await
    }

    /// Resolves with a few records that need no reservation, so that slow readers who hold the
    /// budget do not stall consumers of small batches.
    async fn small_read(&self) -> Vec<PartitionResult> {
        loop {
            sleep(SMALL_READ_INTERVAL).await;
            let terms = ReadOptions {
                max_bytes: self.max_bytes.min(SMALL_READ),
                at_least_one: false,
                ..self.terms(false)
            };
            let results = Box::pin(self.look(terms)).await;
            if results.iter().any(|it| !it.records.is_empty()) {
                return results;
            }
        }
    }

    /// Returns only the partitions' offsets and errors, so the client has to fetch again.
    async fn without_records(mut self) -> Vec<PartitionResult> {
        let terms = ReadOptions {
            max_bytes: 0,
            at_least_one: false,
            ..self.terms(false)
        };
        let news = self.look(terms).await;
        self.take(news);
        self.trim()
    }

    fn terms(&self, waits: bool) -> ReadOptions {
        let held = self.bytes();
        ReadOptions {
            max_bytes: self.max_bytes.saturating_sub(held),
            min_bytes: self.min_bytes.saturating_sub(held),
            at_least_one: held == 0,
            waits,
            reads: self.reads,
            isolation: self.isolation,
            location: self.location.clone(),
        }
    }

    /// Reads the available records from all shards.
    async fn look(&self, terms: ReadOptions) -> Vec<PartitionResult> {
        let news = RefCell::new(Vec::new());
        let looks = self.wanted.iter().map(|(owner, wanted)| {
            let look = self.ask(*owner, wanted.clone(), terms.clone());
            let news = &news;
            async move {
                let found = look.await;
                news.borrow_mut().extend(found);
            }
        });
        Together::new(looks).await;
        news.into_inner()
    }

    /// Waits until one of the shards has new data, and returns it.
    async fn wait(&self) -> Vec<PartitionResult> {
        let terms = self.terms(true);
        let waits = self.wanted.iter().map(|(owner, wanted)| {
            let seen = wanted.iter().map(|wanted| {
                let found = self.found[wanted.at].as_ref();
                PartitionRead {
                    seen: found.map(|found| found.seen),
                    held: found.map_or(0, |found| found.records.len()),
                    ..*wanted
                }
            });
            self.ask(*owner, seen.collect(), terms.clone())
        });
        First::new(waits).await
    }

    async fn ask(
        &self,
        owner: ShardId,
        wanted: Vec<PartitionRead>,
        terms: ReadOptions,
    ) -> Vec<PartitionResult> {
        if owner == self.shard.id() {
            return read_changed(Rc::clone(self.shard), wanted, terms).await;
        }
        // The sender is dropped with this future, which cancels the read on the owning shard.
        let (_alive, asker) = flume::bounded::<Infallible>(1);
        let places: Vec<usize> = wanted.iter().map(|wanted| wanted.at).collect();
        let found = self.shard.on(owner, move |shard| {
            read_changed_for(shard, wanted, terms, asker)
        });
        found.await.unwrap_or_else(|refusal| {
            let refused = |at| PartitionResult::refused(at, refusal.code);
            places.into_iter().map(refused).collect()
        })
    }

    fn take(&mut self, news: Vec<PartitionResult>) {
        for found in news {
            let before = &mut self.found[found.at];
            match before {
                // The second read had less space left and returned less: keep the first.
                Some(before)
                    if before.records.len() > found.records.len() && !found.is_urgent() =>
                {
                    let available = found.records.len().saturating_add(found.unread);
                    before.unread = available.saturating_sub(before.records.len());
                    before.seen = found.seen;
                }
                _ => *before = Some(found),
            }
        }
    }

    fn bytes(&self) -> usize {
        let found = self.found.iter().flatten();
        found.map(|found| found.records.len()).sum()
    }

    /// Records that are in the log count towards `min_bytes` even if the limits keep them out of this response.
    fn is_enough(&self) -> bool {
        let found = || self.found.iter().flatten();
        let available = match self.bytes() {
            // An empty response would only make the client ask again at once.
            0 => 0,
            held => found().fold(held, |sum, it| sum.saturating_add(it.unread)),
        };
        found().any(PartitionResult::is_urgent) || available >= self.min_bytes
    }

    /// Applies `max_bytes` in request order. It is enforced here because each shard knows only its
    /// own records.
    fn trim(self) -> Vec<PartitionResult> {
        let mut left = self.max_bytes;
        let mut is_first = true;
        let found = self.found.into_iter().flatten();
        found
            .map(|mut found| {
                if found.records.len() > left && !is_first {
                    found.records = records::cut(&found.records, left);
                }
                is_first &= found.records.is_empty();
                left = left.saturating_sub(found.records.len());
                found
            })
            .collect()
    }
}

/// Parses Kafka's `isolation_level`.
pub(crate) fn isolation(level: i8) -> Isolation {
    match level {
        READ_COMMITTED => Isolation::Committed,
        _ => Isolation::Uncommitted,
    }
}

/// Returns the client's rack and listener if the client may be redirected to a follower.
fn location(shard: &Shard, context: &RequestContext, rack: &str) -> Option<ConsumerLocation> {
    let selects = shard.config().replica_selector == ReplicaSelector::Rack;
    (context.version >= FIRST_WITH_RACK && selects && !rack.is_empty()).then(|| ConsumerLocation {
        rack: rack.into(),
        endpoint: Arc::clone(context.listener.endpoint()),
    })
}

fn locate(
    shard: &Shard,
    caller: &Caller<'_>,
    item: &Item,
    at: usize,
) -> Result<PartitionRead, ErrorCode> {
    let wanted = &item.wanted;
    let named =
        names::find_for(shard, caller, Operation::Read, item.topic.asked()).and_then(|named| {
            faults::strike(faults::FaultTarget::Fetch, &named.name)?;
            named.partition(wanted.partition)
        });
    Ok(PartitionRead {
        at,
        log: named.map_err(|refusal| refusal.code)?,
        offset: wanted.fetch_offset,
        max_bytes: usize::try_from(wanted.partition_max_bytes).unwrap_or(0),
        leader_epoch: wanted.current_leader_epoch,
        last_fetched_epoch: wanted.last_fetched_epoch,
        reader: 0,
        seen: None,
        held: 0,
    })
}

/// Groups consecutive partitions of the same topic into one response element.
fn by_topic(
    asked: &FetchPlan,
    found: Vec<PartitionResult>,
    isolation: Isolation,
    leaders: &mut Leaders<'_>,
) -> Vec<FetchableTopicResponse> {
    let mut topics: Vec<FetchableTopicResponse> = Vec::new();
    let mut last: Option<&TopicKey> = None;
    for found in found {
        let item = &asked.items[found.at];
        if last != Some(&item.topic) {
            last = Some(&item.topic);
            topics.push(match &item.topic {
                TopicKey::Name(name) => FetchableTopicResponse {
                    topic: name.to_string(),
                    ..Default::default()
                },
                TopicKey::Id(id) => FetchableTopicResponse {
                    topic_id: *id,
                    ..Default::default()
                },
            });
        }
        let topic = topics.last_mut().expect("an element was just pushed");
        let index = item.wanted.partition;
        let leader = leaders.instead(found.code, item.topic.asked(), index);
        let leader = leader.map(|leader| FetchLeaderIdAndEpoch {
            leader_id: leader.id,
            leader_epoch: leader.epoch,
        });
        topic.partitions.push(PartitionData {
            current_leader: leader.unwrap_or_default(),
            ..partition(index, found, isolation)
        });
    }
    topics
}

fn partition(index: i32, found: PartitionResult, isolation: Isolation) -> PartitionData {
    let aborted = found.aborted.iter().map(|aborted| AbortedTransaction {
        producer_id: aborted.producer.0,
        first_offset: signed(aborted.first),
    });
    let diverging = found
        .diverging
        .map(|(epoch, end_offset)| FetchEpochEndOffset { epoch, end_offset });
    PartitionData {
        partition_index: index,
        error_code: found.code as i16,
        high_watermark: found.high_watermark,
        last_stable_offset: found.last_stable_offset,
        log_start_offset: found.log_start,
        diverging_epoch: diverging.unwrap_or_default(),
        aborted_transactions: (isolation == Isolation::Committed).then(|| aborted.collect()),
        preferred_read_replica: signed_id(found.nearer),
        records: found.records,
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_clients_are_told_of_a_failed_disk_in_words_that_they_know() {
        let code = |version| known_code(ErrorCode::KafkaStorageError, version);
        assert_eq!(code(5), ErrorCode::NotLeaderOrFollower);
        assert_eq!(code(6), ErrorCode::KafkaStorageError);
        assert_eq!(known_code(ErrorCode::None, 4), ErrorCode::None);
    }
}
