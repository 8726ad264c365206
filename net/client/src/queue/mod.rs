//! Queues: the consumer of a share group, and admin requests.
//!
//! A [`QueueConsumer`] has one task for its membership and one for its session with each leader.
//! The tasks do all I/O and report over a channel, which makes `receive` cancel-safe.

mod acknowledgements;
mod admin;
mod membership;
mod record;
mod session;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_model::{BrokerId, ErrorCode, LogId};
use millrace_wire::QueueOpen;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use self::membership::Membership;
pub use self::record::{Acknowledgement, QueueRecord};
use self::session::Session;
use crate::runtime::{Either, race};
use crate::{Client, ClientError};

/// Default records per fetch. All their locks start at the fetch, so the default is small.
const MAX_RECORDS: u32 = 10;

/// Time after which a silent leader no longer delays the fetch from the next one.
const LEADER_TIMEOUT: Duration = Duration::from_millis(100);

/// The options of a [`QueueConsumer`].
#[derive(Clone, Debug)]
pub struct QueueOptions {
    group: String,
    topics: Vec<String>,
    max_records: u32,
}

impl QueueOptions {
    /// Creates the options for a member of this share group.
    #[must_use]
    pub fn new(group: impl Into<String>) -> Self {
        Self {
            group: group.into(),
            topics: Vec::new(),
            max_records: MAX_RECORDS,
        }
    }

    /// Adds a topic to the subscription.
    #[must_use]
    pub fn topic(mut self, topic: impl Into<String>) -> Self {
        self.topics.push(topic.into());
        self
    }

    /// Sets the number of records that one fetch may acquire; the default is 10. Use 1 for long
    /// jobs, because the lock of a record also runs while it waits in the consumer.
    #[must_use]
    pub fn max_records(self, max_records: u32) -> Self {
        Self {
            max_records,
            ..self
        }
    }

    fn check(&self) -> Result<(), ClientError> {
        let (name, reason) = match self {
            Self { max_records: 0, .. } => ("max_records", "must be at least 1"),
            Self { topics, .. } if topics.is_empty() => ("topic", "at least one is required"),
            _ => return Ok(()),
        };
        Err(ClientError::Options {
            name,
            reason: reason.to_owned(),
        })
    }
}

/// A member of a share group. Each record goes to one member and is acknowledged individually.
///
/// ```no_run
/// # use millrace_client::{Client, ClientError, QueueOptions};
/// # async fn work(client: Client) -> Result<(), ClientError> {
/// let mut queue = client.queue_consumer(QueueOptions::new("workers").topic("jobs")).await?;
/// loop {
///     let job = queue.receive().await?;
///     println!("{:?}", job.record.value);
///     job.accept().await?;
/// }
/// # }
/// ```
///
/// The broker releases the consumer's records when it is closed or dropped, or its connection ends.
/// The isolation level is the group's `share.isolation.level`, not the client's.
#[derive(Debug)]
pub struct QueueConsumer {
    client: Client,
    identity: QueueOpen,
    max_records: u32,
    membership: Membership,
    routes: Routes,
    /// Whether each assigned partition has a leader.
    has_all_routes: bool,
    sessions: BTreeMap<BrokerId, Session>,
    /// The leader of the latest fetch.
    last_leader: Option<BrokerId>,
    /// While that fetch is unanswered, the time at which the next leader is tried.
    next_fetch: Option<Instant>,
    records: VecDeque<QueueRecord>,
    events: UnboundedReceiver<Event>,
    event_sender: UnboundedSender<Event>,
    failure: Option<ClientError>,
}

/// The assigned partitions by leader.
type Routes = BTreeMap<BrokerId, Arc<[LogId]>>;

/// A report from one of the consumer's tasks.
#[derive(Debug)]
enum Event {
    Routes { routes: Routes, is_complete: bool },
    MembershipFailed(ClientError),
    Waiting(BrokerId),
    Fetched(BrokerId, Vec<QueueRecord>),
    PartitionFailed(ClientError),
    SessionFailed(BrokerId, ClientError),
}

impl Client {
    /// Joins a share group, which is created if necessary.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION`; `GROUP_ID_NOT_FOUND` if the id belongs to another type of
    /// group; `UNSUPPORTED_VERSION` if a broker's release has no queues; [`ClientError::Options`].
    pub async fn queue_consumer(
        &self,
        options: QueueOptions,
    ) -> Result<QueueConsumer, ClientError> {
        options.check()?;
        for topic in &options.topics {
            self.topic(topic).await?;
        }
        let identity = QueueOpen {
            group: options.group,
            member: crate::group::member_id(),
        };
        let (event_sender, events) = unbounded_channel();
        let join = Membership::join(self, identity.clone(), options.topics, event_sender.clone());
        Ok(QueueConsumer {
            membership: join.await?,
            client: self.clone(),
            identity,
            max_records: options.max_records,
            routes: Routes::new(),
            has_all_routes: true,
            sessions: BTreeMap::new(),
            last_leader: None,
            next_fetch: None,
            records: VecDeque::new(),
            events,
            event_sender,
            failure: None,
        })
    }
}

impl QueueConsumer {
    /// Waits for the next record. Leader changes and lost connections are handled internally.
    ///
    /// This method is cancel-safe: records that arrive after a cancellation are kept for the next
    /// call, as long as their locks last.
    ///
    /// # Errors
    /// Authorization errors, `CORRUPT_MESSAGE` and [`ClientError::Damaged`]. A later call continues,
    /// unless the coordinator has rejected the member.
    pub async fn receive(&mut self) -> Result<QueueRecord, ClientError> {
        loop {
            if let Some(record) = self.try_receive()? {
                return Ok(record);
            }
            self.fetch();
            let (runtime, next_fetch) = (&self.client.shared().runtime, self.next_fetch);
            let timeout = async {
                match next_fetch {
                    Some(at) => runtime.sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            match race(self.events.recv(), timeout).await {
                Either::Left(event) => self.apply(event.expect("the consumer has a sender"))?,
                Either::Right(()) => self.next_fetch = None,
            }
        }
    }

    /// Returns a record that has already been fetched, without acquiring more.
    ///
    /// # Errors
    /// The same as [`QueueConsumer::receive`].
    pub fn try_receive(&mut self) -> Result<Option<QueueRecord>, ClientError> {
        while let Ok(event) = self.events.try_recv() {
            self.apply(event)?;
        }
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        let now = self.client.shared().runtime.now();
        Ok(std::iter::from_fn(|| self.records.pop_front()).find(|it| it.is_locked(now)))
    }

    /// Returns whether the leader of each assigned partition has responded to a fetch. Until then, an
    /// idle [`QueueConsumer::receive`] does not show that the queue is empty.
    #[must_use]
    pub fn has_reached_all_leaders(&self) -> bool {
        let has_responded = |broker| self.sessions.get(broker).is_some_and(|it| it.has_responded);
        self.has_all_routes && self.routes.keys().all(has_responded)
    }

    /// Changes [`QueueOptions::max_records`] for later fetches. The minimum is 1.
    pub fn set_max_records(&mut self, max_records: u32) {
        self.max_records = max_records.max(1);
    }

    /// Completes pending acknowledgements, releases all other records and leaves the group. This
    /// takes at most [`crate::ConnectOptions::request_timeout`].
    pub async fn close(self) {
        let (shared, routes) = (self.client.shared(), self.routes);
        let sessions = self.sessions.into_iter();
        let closing: Vec<_> = sessions.map(|(broker, it)| (broker, it.close())).collect();
        let closed = async {
            self.membership.leave().await;
            for (broker, closed) in closing {
                if routes.contains_key(&broker) {
                    closed.await;
                } else {
                    // A former leader may be down.
                    shared
                        .runtime
                        .timeout(crate::client::LEADER_CHECK_INTERVAL, closed)
                        .await;
                }
            }
        };
        shared
            .runtime
            .timeout(shared.options.request_timeout, closed)
            .await;
    }

    /// Fetches from the next leader. Leaders are tried in turn, so that a consumer with a backlog
    /// locks the records of only one fetch. An idle consumer waits on all of them.
    fn fetch(&mut self) {
        let is_idle = |broker| !self.sessions.get(broker).is_some_and(Session::is_fetching);
        let idle = self.routes.iter().filter(|(broker, _)| is_idle(*broker));
        let next = idle.min_by_key(|(broker, _)| Some(**broker) <= self.last_leader);
        let (Some((&broker, partitions)), None) = (next, self.next_fetch) else {
            return;
        };
        let session = self.sessions.entry(broker).or_insert_with(|| {
            let (identity, events) = (self.identity.clone(), self.event_sender.clone());
            Session::open(&self.client, broker, partitions[0], identity, events)
        });
        session.fetch(partitions, self.max_records);
        self.last_leader = Some(broker);
        self.next_fetch = Some(self.client.shared().runtime.now() + LEADER_TIMEOUT);
    }

    fn apply(&mut self, event: Event) -> Result<(), ClientError> {
        if let Event::Waiting(broker) | Event::Fetched(broker, _) = &event
            && self.last_leader == Some(*broker)
        {
            self.next_fetch = None;
        }
        if let Event::Waiting(broker) | Event::Fetched(broker, _) = &event {
            self.sessions
                .entry(*broker)
                .and_modify(|it| it.has_responded = true);
        }
        match event {
            Event::Routes {
                routes,
                is_complete,
            } => {
                (self.routes, self.has_all_routes) = (routes, is_complete);
                self.sessions.values_mut().for_each(Session::stop_waiting);
            }
            Event::MembershipFailed(error) => self.failure = Some(error),
            Event::Waiting(_) => {}
            Event::Fetched(broker, records) => {
                self.sessions.entry(broker).and_modify(Session::end_fetch);
                if !records.is_empty() {
                    self.sessions.values_mut().for_each(Session::stop_waiting);
                }
                self.records.extend(records);
            }
            Event::PartitionFailed(error) => match error.code() {
                ErrorCode::TopicAuthorizationFailed | ErrorCode::CorruptMessage => {
                    return Err(error);
                }
                _ => self.membership.refresh_routes(),
            },
            Event::SessionFailed(broker, error) => {
                self.sessions.remove(&broker);
                if !error.is_retriable() {
                    return Err(error);
                }
                self.membership.refresh_routes();
            }
        }
        Ok(())
    }
}
