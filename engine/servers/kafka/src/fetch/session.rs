//! Fetch sessions (KIP-227): the broker caches a consumer's partitions, so that requests and
//! responses carry only changes.
//!
//! A session belongs to the shard whose connection created it. A consumer that reconnects to
//! another shard finds no session and creates a new one, as the protocol allows. For a consumer
//! without a session, the connection keeps the partitions of its last request.

use millrace_runtime::collections::HashMap;
use std::cell::{Cell, OnceCell, RefCell};
use std::time::{Duration, Instant};

use millrace_kafka::FetchRequest;
use millrace_model::{ErrorCode, ShardId};
use millrace_shard::budget::{MemoryBudget, Permit};
use millrace_shard::shard::Shard;
use millrace_shard::shard::port::Port;

use super::read::OwnerResponse;
use super::subscription::Subscription;

/// Maximum sessions per shard; Kafka's `max.incremental.fetch.session.cache.slots` is per broker.
/// Further consumers are served without a session.
const MAX_SESSIONS: usize = 1_000;

/// Maximum partitions in all sessions of a shard, at about 300 bytes each.
const MAX_PARTITIONS: usize = 200_000;

/// Maximum partitions that the connections of a shard keep without a session. Further consumers have
/// all their partitions read in every request.
const MAX_WITHOUT_SESSION: usize = 50_000;

/// A session that has been idle this long may be evicted: Kafka's
/// `min.incremental.fetch.session.eviction.ms`.
const EVICTABLE_AFTER: Duration = Duration::from_secs(120);

/// The special session epochs: one creates a session, the other fetches without one.
const INITIAL_EPOCH: i32 = 0;
const FINAL_EPOCH: i32 = -1;

/// The session id that means "no session".
const NO_SESSION: i32 = 0;

/// The cached state of one session.
struct Session {
    /// Epoch of the next request.
    epoch: i32,
    partitions: usize,
    /// `None` while a request uses it, and after such a request was cancelled.
    subscription: Option<Box<Subscription>>,
    last_used_at: Instant,
}

/// All sessions of a shard.
pub(crate) struct Sessions {
    sessions: RefCell<HashMap<i32, Session>>,
    partitions: Cell<usize>,
    /// One byte for each partition in a [`LastFetch`].
    without_session: MemoryBudget,
}

/// The state that a connection keeps from one Fetch to the next.
#[derive(Default)]
pub(crate) struct LastFetch {
    /// The partitions, if the request had no session.
    partitions: Cell<Option<(Box<Subscription>, Permit)>>,
    responses: OnceCell<Port<OwnerResponse>>,
}

/// The partitions to fetch: the request merged with its session.
pub(super) struct FetchPlan {
    pub(super) subscription: Box<Subscription>,
    /// The session id for the response; 0 for none.
    pub(super) session: i32,
    /// Whether unchanged partitions are omitted from the response.
    pub(super) is_incremental: bool,
}

impl LastFetch {
    /// Returns the port for the responses of the partitions' owners.
    pub(super) fn responses(&self, shard: &Shard) -> &Port<OwnerResponse> {
        self.responses.get_or_init(|| Port::new(shard))
    }
}

impl std::fmt::Debug for LastFetch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LastFetch").finish_non_exhaustive()
    }
}

impl Default for Sessions {
    fn default() -> Self {
        Self {
            sessions: RefCell::default(),
            partitions: Cell::default(),
            without_session: MemoryBudget::new(MAX_WITHOUT_SESSION, usize::MAX),
        }
    }
}

impl Sessions {
    /// Applies `request` to its session and returns the partitions to fetch, until [`Self::keep`].
    pub(super) fn open(
        &self,
        consumer_shard: ShardId,
        last: &LastFetch,
        request: &FetchRequest,
        by_id: bool,
    ) -> Result<FetchPlan, ErrorCode> {
        if !is_full_fetch(request) {
            let subscription = self.resume(request, by_id)?;
            // As in Kafka, a session ends with its last partition.
            let session = if subscription.len() == 0 {
                self.close(request.session_id);
                NO_SESSION
            } else {
                request.session_id
            };
            return Ok(FetchPlan {
                subscription,
                session,
                is_incremental: true,
            });
        }
        self.close(request.session_id);
        let cached = last
            .partitions
            .take()
            .map(|(cached, _)| cached)
            .filter(|it| it.by_id == by_id);
        let mut subscription =
            cached.unwrap_or_else(|| Box::new(Subscription::new(consumer_shard, by_id)));
        subscription.replace(request);
        let session = match (request.session_epoch, subscription.len()) {
            (INITIAL_EPOCH, partitions @ 1..) => {
                self.create(partitions.max(subscription.capacity() / 2))
            }
            _ => NO_SESSION,
        };
        Ok(FetchPlan {
            subscription,
            session,
            is_incremental: false,
        })
    }

    /// Keeps the partitions of a finished request for the next one.
    pub(super) fn keep(&self, last: &LastFetch, plan: FetchPlan) {
        let mut subscription = plan.subscription;
        subscription.end_request();
        if let Some(session) = self.sessions.borrow_mut().get_mut(&plan.session) {
            session.subscription = Some(subscription);
        } else if let Ok(Some(permit)) = self.without_session.try_acquire(subscription.capacity()) {
            subscription.remove_unresolved();
            last.partitions.set(Some((subscription, permit)));
        }
    }

    fn resume(&self, request: &FetchRequest, by_id: bool) -> Result<Box<Subscription>, ErrorCode> {
        let mut sessions = self.sessions.borrow_mut();
        let Some(session) = sessions.get_mut(&request.session_id) else {
            return Err(ErrorCode::FetchSessionIdNotFound);
        };
        if request.session_epoch != session.epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if session
            .subscription
            .as_ref()
            .is_some_and(|it| it.by_id != by_id)
        {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }
        if let Some(mut subscription) = session.subscription.take() {
            subscription.update(request);
            // Forgotten partitions leave their memory behind, so the largest size counts.
            let added = subscription.len().saturating_sub(session.partitions);
            if self.partitions.get() + added <= MAX_PARTITIONS {
                self.partitions.set(self.partitions.get() + added);
                session.partitions += added;
                session.epoch = next_epoch(session.epoch);
                session.last_used_at = millrace_runtime::now();
                return Ok(subscription);
            }
        }
        // The client then sends a full request.
        drop(sessions);
        self.close(request.session_id);
        Err(ErrorCode::FetchSessionIdNotFound)
    }

    /// Creates a session and returns its id, or `NO_SESSION` if the cache is full.
    fn create(&self, partitions: usize) -> i32 {
        if !self.has_capacity(partitions) {
            return NO_SESSION;
        }
        let session = Session {
            epoch: next_epoch(INITIAL_EPOCH),
            partitions,
            subscription: None,
            last_used_at: millrace_runtime::now(),
        };
        self.partitions.set(self.partitions.get() + partitions);
        let mut sessions = self.sessions.borrow_mut();
        loop {
            // Random, so that an id from another shard or from before a restart does not match.
            let id = (millrace_runtime::random() % (i32::MAX as u64)) as i32 + 1;
            if let std::collections::hash_map::Entry::Vacant(slot) = sessions.entry(id) {
                slot.insert(session);
                return id;
            }
        }
    }

    fn has_capacity(&self, partitions: usize) -> bool {
        let fits = |sessions: &Self| {
            sessions.sessions.borrow().len() < MAX_SESSIONS
                && sessions.partitions.get() + partitions <= MAX_PARTITIONS
        };
        if fits(self) {
            return true;
        }
        let oldest = {
            let sessions = self.sessions.borrow();
            let oldest = sessions
                .iter()
                .min_by_key(|(_, session)| session.last_used_at);
            oldest
                .filter(|(_, session)| {
                    millrace_runtime::elapsed(session.last_used_at) >= EVICTABLE_AFTER
                })
                .map(|(id, _)| *id)
        };
        oldest.is_some_and(|id| {
            self.close(id);
            fits(self)
        })
    }

    /// Removes a session, if it exists.
    pub(crate) fn close(&self, session: i32) {
        if session != NO_SESSION
            && let Some(closed) = self.sessions.borrow_mut().remove(&session)
        {
            self.partitions
                .set(self.partitions.get() - closed.partitions);
        }
    }
}

/// Returns whether this is a full fetch request rather than an incremental one.
pub(crate) fn is_full_fetch(request: &FetchRequest) -> bool {
    matches!(request.session_epoch, INITIAL_EPOCH | FINAL_EPOCH)
}

/// Returns whether a request creates or continues a session.
pub(crate) fn is_in_session(request: &FetchRequest) -> bool {
    request.session_epoch != FINAL_EPOCH
}

/// Returns the next epoch. Wraps around to 1, skipping the special epochs.
fn next_epoch(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use crate::fetch::result::PartitionResult;
    use millrace_kafka::{FetchPartition, FetchTopic, ForgottenTopic, RecordSet};

    fn request(session_id: i32, session_epoch: i32, partitions: &[(i32, i64)]) -> FetchRequest {
        let partition = |&(partition, fetch_offset)| FetchPartition {
            partition,
            fetch_offset,
            ..Default::default()
        };
        FetchRequest {
            session_id,
            session_epoch,
            topics: vec![FetchTopic {
                topic: "t".to_owned(),
                partitions: partitions.iter().map(partition).collect(),
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    fn partition_result(at: usize, high_watermark: i64, records: &'static str) -> PartitionResult {
        PartitionResult {
            code: ErrorCode::None,
            high_watermark,
            last_stable_offset: high_watermark,
            aborted: Vec::new(),
            log_start: 0,
            records: RecordSet::from(bytes::Bytes::from(records)),
            ..PartitionResult::rejected(at, ErrorCode::None)
        }
    }

    fn open(sessions: &Sessions, request: &FetchRequest) -> Result<FetchPlan, ErrorCode> {
        sessions.open(ShardId(0), &LastFetch::default(), request, false)
    }

    /// Finishes a request and returns its session id.
    fn finish(sessions: &Sessions, plan: FetchPlan) -> i32 {
        let id = plan.session;
        sessions.keep(&LastFetch::default(), plan);
        id
    }

    fn order(plan: &mut FetchPlan) -> Vec<(i32, i64)> {
        let mut due = Vec::new();
        plan.subscription.take_due(&mut due);
        let requested = due.iter().map(|at| &plan.subscription.slot(*at).requested);
        requested.map(|w| (w.partition, w.fetch_offset)).collect()
    }

    #[test]
    fn a_session_adds_updates_removes_and_rotates_partitions() {
        let sessions = Sessions::default();
        let mut first = open(&sessions, &request(0, 0, &[(0, 5), (1, 5), (2, 5)])).unwrap();
        let results = [
            partition_result(0, 9, "x"),
            partition_result(1, 9, ""),
            partition_result(2, 9, ""),
        ];
        assert_eq!(results.map(|it| first.subscription.report(&it)), [true; 3]);
        let id = finish(&sessions, first);
        assert_ne!(id, 0);
        let mut second = open(&sessions, &request(id, 1, &[(0, 6)])).unwrap();
        assert_eq!(order(&mut second), [(1, 5), (2, 5), (0, 6)]);
        let updates = [
            partition_result(1, 9, ""),
            partition_result(2, 10, ""),
            partition_result(0, 9, "y"),
        ];
        assert_eq!(
            updates.map(|it| second.subscription.report(&it)),
            [false, true, true]
        );
        finish(&sessions, second);
        let mut third = request(id, 2, &[]);
        third.forgotten_topics_data = vec![ForgottenTopic {
            topic: "t".to_owned(),
            partitions: vec![1, 7],
            ..Default::default()
        }];
        let mut third = open(&sessions, &third).unwrap();
        assert_eq!(order(&mut third), [(2, 5), (0, 6)]);
        assert_eq!(third.subscription.len(), 2);
    }

    #[test]
    fn session_epochs_are_validated_and_sessions_close() {
        let sessions = Sessions::default();
        let fetch = |id, epoch| {
            open(&sessions, &request(id, epoch, &[(0, 0)])).map(|it| finish(&sessions, it))
        };
        let id = fetch(0, 0).unwrap();
        assert_eq!(fetch(id, 2), Err(ErrorCode::InvalidFetchSessionEpoch));
        assert_eq!(fetch(id + 1, 1), Err(ErrorCode::FetchSessionIdNotFound));
        let by_id = sessions.resume(&request(id, 1, &[]), true);
        assert_eq!(by_id.err(), Some(ErrorCode::FetchSessionTopicIdError));
        assert_eq!(fetch(id, 1), Ok(id));
        assert_eq!(fetch(id, -1), Ok(0), "served without a session");
        assert_eq!(fetch(id, 2), Err(ErrorCode::FetchSessionIdNotFound));
        assert_eq!(sessions.partitions.get(), 0);
    }

    #[test]
    fn a_cancelled_request_ends_its_session() {
        let sessions = Sessions::default();
        let id = open(&sessions, &request(0, 0, &[(0, 0)])).unwrap().session;
        let next = open(&sessions, &request(id, 1, &[]));
        assert_eq!(next.err(), Some(ErrorCode::FetchSessionIdNotFound));
        assert_eq!(sessions.partitions.get(), 0);
    }

    #[test]
    fn beyond_the_limit_consumers_are_served_without_a_session() {
        let sessions = Sessions::default();
        let begin = || open(&sessions, &request(0, 0, &[(0, 0)])).unwrap();
        for _ in 0..MAX_SESSIONS {
            assert_ne!(begin().session, 0);
        }
        let over_limit = begin();
        assert_eq!((over_limit.session, over_limit.subscription.len()), (0, 1));
    }

    #[test]
    fn the_session_epoch_wraps_to_one() {
        assert_eq!(next_epoch(1), 2);
        assert_eq!(next_epoch(i32::MAX), 1);
    }
}
