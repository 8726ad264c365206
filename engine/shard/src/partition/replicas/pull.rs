//! This shard's streams to the leaders that it follows. There is one stream per leader shard
//! and [`StreamClass`], opened on demand and reopened after a loss.
//!
//! **Invariant:** a session uses only one stream, so its frames arrive in order.

use millrace_runtime::collections::HashMap;
use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use millrace_model::{BrokerId, LogId, ShardId};
use millrace_net::task_watch::{Work, named};
use millrace_replication::partition::{FollowerInput, FollowerMessage, Input, SessionId};
use millrace_runtime::{Class, elapsed, now, sleep, spawn};
use millrace_wire::{FollowerBody, FollowerRecord};

use super::context::ReplicaContext;
use super::following::follow;
use super::latest_messages::LatestMessages;
use super::stream::{Incoming, Outgoing, StreamClass};
use super::translate::follower_record;
use crate::partition::Partition;

/// How often subscriptions are extended while their stream is busy. It is well below their timeout.
const EXTEND_INTERVAL: Duration = Duration::from_millis(250);

/// Opens streams to other brokers.
#[allow(
    async_fn_in_trait,
    reason = "a shard is one thread; no future here is Send"
)]
pub trait Link {
    /// The receiving half of a stream.
    type Incoming: Incoming;
    /// The sending half of a stream.
    type Outgoing: Outgoing;

    /// Returns the shard that owns the partition on `broker`, if the broker is known.
    fn shard_of(&self, broker: BrokerId, log: LogId) -> Option<ShardId>;

    /// Opens a stream to a shard of an authenticated broker.
    ///
    /// # Errors
    /// A message that describes why the broker is unreachable.
    async fn open(
        &self,
        broker: BrokerId,
        shard: ShardId,
    ) -> Result<(Self::Outgoing, Self::Incoming), String>;
}

/// The pullers, one per stream.
type Running = RefCell<HashMap<(BrokerId, ShardId, StreamClass), Rc<Puller>>>;

/// Routes followers' messages to the puller for their leader's shard.
pub(crate) struct Pullers {
    shard_of: Box<dyn Fn(BrokerId, LogId) -> Option<ShardId>>,
    start: Box<dyn Fn(Rc<Puller>)>,
    running: Running,
}

/// The queued messages for one stream, and the partitions that use it.
pub(super) struct Puller {
    pub(super) leader: BrokerId,
    pub(super) shard: ShardId,
    pub(super) class: StreamClass,
    pub(super) latest_messages: LatestMessages<FollowerRecord>,
    pub(super) followed: RefCell<HashMap<LogId, FollowedPartition>>,
    /// When the subscriptions were last extended.
    extended_at: Cell<Instant>,
}

/// A following partition and its current session.
pub(super) struct FollowedPartition {
    pub(super) partition: Weak<Partition>,
    pub(super) session: SessionId,
}

impl Pullers {
    pub(super) fn new(context: &Rc<ReplicaContext>, link: impl Link + 'static) -> Self {
        let link = Rc::new(link);
        let routes = Rc::clone(&link);
        let context = Rc::downgrade(context);
        Self {
            shard_of: Box::new(move |broker, log| routes.shard_of(broker, log)),
            start: Box::new(move |puller| {
                let (Some(context), link) = (context.upgrade(), Rc::clone(&link)) else {
                    return;
                };
                let following = async move { follow(&context, &*link, &puller).await };
                spawn(Class::Foreground, named(Work::Foreground, following)).detach();
            }),
            running: RefCell::default(),
        }
    }

    /// Queues a message for a leader. Returns `false` if the leader is unknown.
    pub(super) fn send(
        &self,
        leader: BrokerId,
        class: StreamClass,
        partition: &Weak<Partition>,
        log: LogId,
        message: FollowerMessage,
    ) -> bool {
        let Some(shard) = (self.shard_of)(leader, log) else {
            return false;
        };
        let mut running = self.running.borrow_mut();
        let puller = running.entry((leader, shard, class)).or_insert_with(|| {
            let puller = Rc::new(Puller {
                leader,
                shard,
                class,
                latest_messages: LatestMessages::default(),
                followed: RefCell::default(),
                extended_at: Cell::new(now()),
            });
            (self.start)(Rc::clone(&puller));
            puller
        });
        let session = message.session();
        if matches!(message, FollowerMessage::Subscribe { .. }) {
            let partition = Weak::clone(partition);
            let followed = FollowedPartition { partition, session };
            puller.followed.borrow_mut().insert(log, followed);
        }
        puller
            .latest_messages
            .put(log, follower_record(log, message));
        true
    }

    /// Removes a closed partition from all pullers.
    pub(super) fn forget(&self, log: LogId) {
        for puller in self.running.borrow().values() {
            puller.followed.borrow_mut().remove(&log);
        }
    }
}

impl Puller {
    /// Takes the next record to send. An unsubscribe also removes the partition from `followed`.
    pub(super) fn next_record(&self) -> Option<FollowerRecord> {
        let (log, record) = self.latest_messages.take()?;
        if record.body == FollowerBody::Unsubscribe {
            let mut followed = self.followed.borrow_mut();
            let is_ended = |followed: &FollowedPartition| followed.session.number <= record.session;
            if followed.get(&log).is_some_and(is_ended) {
                followed.remove(&log);
            }
        }
        Some(record)
    }

    /// Returns the partition and its session ID, if `session` is its current session.
    pub(super) fn in_session(
        &self,
        log: LogId,
        session: u64,
    ) -> Option<(Rc<Partition>, SessionId)> {
        let followed = self.followed.borrow();
        let followed = followed.get(&log)?;
        let current = followed.session.number == session;
        let partition = followed.partition.upgrade().filter(|_| current)?;
        Some((partition, followed.session))
    }

    /// Keeps subscriptions from timing out behind a snapshot or a full catch-up window. Each retry
    /// would queue again, so that on a slow link or disk no response would arrive in time.
    pub(super) async fn keep_subscriptions(&self) -> Infallible {
        loop {
            sleep(EXTEND_INTERVAL.saturating_sub(elapsed(self.extended_at.get()))).await;
            self.extended_at.set(now());
            self.extend_subscriptions();
        }
    }

    /// Restarts the timeout of each subscription that awaits its response.
    fn extend_subscriptions(&self) {
        let open = |it: &FollowedPartition| Some((it.partition.upgrade()?, it.session));
        let followed: Vec<_> = self.followed.borrow().values().filter_map(open).collect();
        for (partition, session) in followed {
            partition.handle_input(Input::Follower(FollowerInput::StreamBusy(session)));
        }
    }

    /// Notifies all following partitions that the stream was lost or could not be opened.
    pub(super) fn notify_stream_lost(&self) {
        self.latest_messages.clear();
        let followed = std::mem::take(&mut *self.followed.borrow_mut());
        for FollowedPartition { partition, session } in followed.into_values() {
            if let Some(partition) = partition.upgrade() {
                partition.handle_input(Input::Follower(FollowerInput::StreamLost(session)));
            }
        }
    }
}
