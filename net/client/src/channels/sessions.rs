//! Brings partitions to the session for their link, and starts that session if there is none.

use std::collections::{BTreeMap, HashMap};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use millrace_model::LogId;
use millrace_wire::ChannelId;

use super::{Channels, Doorbell, Purpose};
use crate::client::LEADER_CHECK_INTERVAL;
use crate::link::Link;
use crate::runtime::{Either, race};
use crate::{Client, ClientError};

/// A partition that a session serves.
pub(crate) trait Member {
    fn log(&self) -> LogId;

    /// Returns whether the partition must leave a link that no longer leads to its leader.
    fn follows_leader(&self) -> bool;

    /// Continues without the session, usually by looking for the leader.
    fn depart(self, departure: Departure);
}

/// The reason why a member leaves its session.
#[derive(Clone, Debug)]
pub(crate) enum Departure {
    /// Its channel could not be opened.
    NotOpened(ClientError),
    /// Its open channel has ended.
    Broken(ClientError),
    /// It has nothing in flight, and should try its current link.
    Moved,
}

/// The sessions of one producer or consumer.
#[derive(Debug)]
pub(crate) struct Sessions<M>(Arc<Mutex<HashMap<LinkKey, Waiting<M>>>>);

/// The address of a link, which its session keeps alive.
type LinkKey = usize;

#[derive(Debug)]
struct Waiting<M> {
    doorbell: Arc<Doorbell>,
    arrivals: Vec<M>,
}

/// A session's entry in [`Sessions`]. Dropping it also drops the members that have not been taken.
#[derive(Debug)]
pub(crate) struct Entrance<M> {
    sessions: Sessions<M>,
    pub(crate) link: Arc<Link>,
    pub(crate) doorbell: Arc<Doorbell>,
}

/// Looks up the leaders of partitions whose broker is silent.
#[derive(Default)]
pub(crate) struct LeaderCheck(Option<Pin<Box<dyn Future<Output = ()> + Send>>>);

impl<M> Default for Sessions<M> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<M> Sessions<M> {
    /// Passes a member to the session for `link`. If this returns an entrance, the caller must start
    /// that session.
    #[must_use]
    pub(crate) fn attach(&self, link: Arc<Link>, member: M) -> Option<Entrance<M>> {
        let mut sessions = self.lock();
        if let Some(waiting) = sessions.get_mut(&key(&link)) {
            waiting.arrivals.push(member);
            if waiting.arrivals.len() == 1 {
                waiting.doorbell.ring(ChannelId::STREAM);
            }
            return None;
        }
        let doorbell = Arc::<Doorbell>::default();
        doorbell.ring(ChannelId::STREAM);
        let waiting = Waiting {
            doorbell: Arc::clone(&doorbell),
            arrivals: vec![member],
        };
        sessions.insert(key(&link), waiting);
        Some(Entrance {
            sessions: Self(Arc::clone(&self.0)),
            link,
            doorbell,
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.lock().len()
    }

    /// No code can panic while holding this lock.
    fn lock(&self) -> MutexGuard<'_, HashMap<LinkKey, Waiting<M>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<M: Member> Entrance<M> {
    /// Opens the session's stream. Returns `None` if all members have left instead.
    pub(crate) async fn open<C>(&self, client: &Client, purpose: Purpose) -> Option<Channels<C>> {
        match race(Channels::open(&self.link, purpose), self.all_moved(client)).await {
            Either::Left(Ok(channels)) => return Some(channels),
            Either::Left(Err(error)) => self.close(&Departure::NotOpened(error)),
            Either::Right(()) => self.close(&Departure::Moved),
        }
        None
    }

    /// Admits no more members, and sends away those that have not been taken.
    pub(crate) fn close(&self, departure: &Departure) {
        for member in self.unregister() {
            member.depart(departure.clone());
        }
    }

    /// Lets waiting members follow their leaders, and resolves when none is left.
    async fn all_moved(&self, client: &Client) {
        if !client.has_other_brokers() {
            return std::future::pending().await;
        }
        loop {
            client.shared().runtime.sleep(LEADER_CHECK_INTERVAL).await;
            let logs = self.with_arrivals(|it| it.iter().map(M::log).collect());
            check_leaders(client, logs).await;
            let has_moved =
                |it: &mut M| it.follows_leader() && !client.leads_to(&self.link, it.log());
            let (moved, is_empty) = self.with_arrivals(|arrivals| {
                let moved: Vec<M> = arrivals.extract_if(.., has_moved).collect();
                (moved, arrivals.is_empty())
            });
            moved.into_iter().for_each(|it| it.depart(Departure::Moved));
            if is_empty {
                return;
            }
        }
    }
}

impl<M> Entrance<M> {
    pub(crate) fn take_arrivals(&self) -> Vec<M> {
        self.with_arrivals(std::mem::take)
    }

    fn with_arrivals<T>(&self, access: impl FnOnce(&mut Vec<M>) -> T) -> T {
        let mut sessions = self.sessions.lock();
        let waiting = sessions.get_mut(&key(&self.link));
        access(&mut waiting.expect("the entrance is not closed").arrivals)
    }

    fn unregister(&self) -> Vec<M> {
        let mut sessions = self.sessions.lock();
        let is_own = |it: &Waiting<M>| Arc::ptr_eq(&it.doorbell, &self.doorbell);
        match sessions.get(&key(&self.link)).is_some_and(is_own) {
            true => sessions
                .remove(&key(&self.link))
                .map_or_else(Vec::new, |it| it.arrivals),
            false => Vec::new(),
        }
    }
}

impl<M> Drop for Entrance<M> {
    fn drop(&mut self) {
        self.unregister();
    }
}

impl LeaderCheck {
    pub(crate) fn is_running(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn start(&mut self, client: &Client, logs: Vec<LogId>) {
        let client = client.clone();
        self.0 = Some(Box::pin(async move { check_leaders(&client, logs).await }));
    }

    /// Returns true once when the lookups have ended.
    pub(crate) fn poll_ended(&mut self, cx: &mut Context<'_>) -> bool {
        let ended = self.0.take_if(|it| it.as_mut().poll(cx) == Poll::Ready(()));
        ended.is_some()
    }
}

async fn check_leaders(client: &Client, logs: Vec<LogId>) {
    let by_topic: BTreeMap<_, _> = logs.into_iter().map(|log| (log.topic, log)).collect();
    for log in by_topic.into_values() {
        client.check_leader(log).await;
    }
}

fn key(link: &Arc<Link>) -> LinkKey {
    Arc::as_ptr(link).addr()
}
