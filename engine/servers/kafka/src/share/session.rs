//! Share sessions: one for each group and member on a broker.
//!
//! A session belongs to the connection that opened it, but any connection may use it. The owning
//! connection finds it without the broker-wide lock.
//!
//! **Invariant:** the end of a connection releases the records of the sessions that it opened, and
//! never affects a session that has replaced one of them.

use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use millrace_model::{ErrorCode, LogId};
use millrace_operations::operations::queues::ShareSession;
use millrace_operations::operations::share_sessions::ShareSessionPermit;
use millrace_replication::Rejection;
use millrace_shard::shard::Shard;

use crate::KafkaShard;

/// The epoch that opens a session.
pub(crate) const INITIAL_EPOCH: i32 = 0;

/// The epoch that closes a session.
pub(super) const FINAL_EPOCH: i32 = -1;

/// Maximum sessions of one connection, including replaced ones. Clients open one.
const MAX_PER_CONNECTION: usize = 64;

/// The group and member of a session.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SessionKey {
    pub(super) group: String,
    pub(super) member: String,
}

/// The open share sessions of a broker, shared by its shards.
#[derive(Default)]
pub struct ShareSessions(Mutex<Registry>);

type Registry = BTreeMap<SessionKey, (Arc<Session>, ShareSessionPermit)>;

/// The sessions that one connection has opened. They move with it to another shard.
#[derive(Clone, Default)]
pub(crate) struct ConnectionSessions(Arc<Mutex<Vec<Arc<Session>>>>);

pub(super) struct Session {
    key: SessionKey,
    state: Mutex<State>,
    is_fetching: AtomicBool,
    /// The partitions and acquisition locks.
    pub(super) consumer: ShareSession,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Open {
        next_epoch: i32,
    },
    /// The member has opened a session on another connection. The acquisition locks remain.
    Replaced,
    Closed,
}

/// The exclusive right to acquire records for a session.
pub(super) struct FetchPermit<'a>(&'a Session);

impl ConnectionSessions {
    /// Opens a session without partitions, which replaces the member's previous one.
    pub(super) fn open(
        &self,
        shard: &Rc<Shard>,
        key: SessionKey,
    ) -> Result<Arc<Session>, Rejection> {
        let (mut connection_sessions, mut broker_sessions) = (lock(&self.0), registry(shard));
        connection_sessions.retain(|session| *lock(&session.state) != State::Closed);
        let reused = connection_sessions
            .iter()
            .find(|session| session.key == key)
            .cloned();
        if connection_sessions.len() >= MAX_PER_CONNECTION && reused.is_none() {
            let message = format!("a connection may have {MAX_PER_CONNECTION} share sessions");
            return Err(Rejection::new(ErrorCode::ShareSessionLimitReached, message));
        }
        let (previous, permit) = match broker_sessions.remove(&key) {
            Some((previous, permit)) => (Some(previous), permit),
            None => (None, ShareSessionPermit::acquire(shard, &key.group)?),
        };
        let opened = State::Open { next_epoch: 1 };
        let session = reused.unwrap_or_else(|| {
            let session = Arc::new(Session {
                consumer: ShareSession::new(&key.group, &key.member),
                key: key.clone(),
                state: Mutex::new(opened),
                is_fetching: AtomicBool::new(false),
            });
            connection_sessions.push(Arc::clone(&session));
            session
        });
        broker_sessions.insert(key, (Arc::clone(&session), permit));
        if let Some(previous) = &previous {
            *lock(&previous.state) = State::Replaced;
        }
        *lock(&session.state) = opened;
        drop((connection_sessions, broker_sessions));
        if let Some(previous) = previous {
            for log in previous.consumer.partitions() {
                previous.consumer.forget(shard, log);
            }
        }
        Ok(session)
    }

    /// Finds an open session, and checks and advances its epoch.
    pub(super) fn resume(
        &self,
        shard: &Shard,
        key: &SessionKey,
        epoch: i32,
    ) -> Result<Arc<Session>, Rejection> {
        let not_found = || {
            Rejection::new(
                ErrorCode::ShareSessionNotFound,
                "the member has no share session on this broker",
            )
        };
        let invalid =
            |message: String| Err(Rejection::new(ErrorCode::InvalidShareSessionEpoch, message));
        if epoch == INITIAL_EPOCH {
            return invalid("only ShareFetch can open a share session".to_owned());
        }
        let local = lock(&self.0)
            .iter()
            .find(|it| it.key == *key && it.is_open())
            .cloned();
        let session = local
            .or_else(|| registry(shard).get(key).map(|(it, _)| Arc::clone(it)))
            .ok_or_else(not_found)?;
        match &mut *lock(&session.state) {
            State::Replaced | State::Closed => return Err(not_found()),
            State::Open { .. } if epoch == FINAL_EPOCH => {}
            State::Open { next_epoch } if epoch == *next_epoch => {
                *next_epoch = epoch.checked_add(1).unwrap_or(1)
            }
            State::Open { next_epoch } => {
                return invalid(format!(
                    "expected share session epoch {next_epoch}, not {epoch}"
                ));
            }
        }
        Ok(session)
    }

    /// Closes all sessions, because the connection has ended.
    pub(crate) fn close(&self, shard: &Rc<Shard>) {
        for session in lock(&self.0).drain(..) {
            session.close(shard);
        }
    }

    /// Returns the partitions of all sessions.
    pub(crate) fn partitions(&self) -> Vec<LogId> {
        lock(&self.0)
            .iter()
            .flat_map(|session| session.consumer.partitions())
            .collect()
    }
}

impl fmt::Debug for ConnectionSessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(lock(&self.0).iter().map(|session| &session.key))
            .finish()
    }
}

impl Session {
    /// Closes the session and releases its records.
    pub(super) fn close(&self, shard: &Rc<Shard>) {
        let mut broker_sessions = registry(shard);
        if let State::Open { .. } = std::mem::replace(&mut *lock(&self.state), State::Closed) {
            broker_sessions.remove(&self.key);
        }
        drop(broker_sessions);
        self.consumer.close(shard);
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(*lock(&self.state), State::Open { .. })
    }

    /// Returns `None` while another connection is fetching for this session.
    pub(super) fn fetch_permit(&self) -> Option<FetchPermit<'_>> {
        (!self.is_fetching.swap(true, Ordering::Acquire)).then(|| FetchPermit(self))
    }
}

impl Drop for FetchPermit<'_> {
    fn drop(&mut self) {
        self.0.is_fetching.store(false, Ordering::Release);
    }
}

/// Locks the broker's sessions. Lock a connection's sessions before this, and a state after it.
fn registry(shard: &Shard) -> MutexGuard<'_, Registry> {
    lock(&shard.service::<KafkaShard>().share_sessions().0)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
