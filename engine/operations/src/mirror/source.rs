//! A shard's view of a source: finds the leaders of its partitions, and keeps a link to each.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use millrace_mirror::{FetchPosition, SourcePartition};
use millrace_model::{Offset, TopicId};
use millrace_replication::Rejection;
use millrace_runtime::{elapsed, now, sleep};
use millrace_shard::notice::Signal;
use millrace_shard::shard::Shard;

use super::client::{SourceClient, SourceMetadata};
use super::connection::Address;
use super::link::{Link, Subscription};

/// How long a Metadata request waits for further partitions, and after a failed one.
const LOOKUP_DELAY: Duration = Duration::from_millis(50);
const LOOKUP_BACKOFF: Duration = Duration::from_millis(500);

/// Minimum interval between a source's warnings in the log.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// A source, for as long as a partition of this shard is copied from it.
pub(super) struct Source {
    name: String,
    /// `None` while a task makes the lookups.
    client: Cell<Option<Box<SourceClient>>>,
    next_lookup: RefCell<Option<Rc<Lookup>>>,
    links: RefCell<BTreeMap<Address, Weak<Link>>>,
    warned_at: Cell<Option<Instant>>,
}

/// One Metadata request.
#[derive(Default)]
struct Lookup {
    topics: RefCell<BTreeSet<String>>,
    result: OnceCell<Result<SourceMetadata, Rejection>>,
    finished: Signal<()>,
}

impl Source {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            client: Cell::new(Some(Box::new(SourceClient::new(name)))),
            next_lookup: RefCell::default(),
            links: RefCell::default(),
            warned_at: Cell::default(),
        }
    }

    /// Adds a partition to the link to its current leader. Its topic must have the ID `expected`.
    pub(super) async fn subscribe(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        partition: SourcePartition,
        expected: TopicId,
    ) -> Result<Subscription, Rejection> {
        let lookup = Rc::clone(self.next_lookup.borrow_mut().get_or_insert_default());
        lookup.topics.borrow_mut().insert(partition.0.to_string());
        if let Some(client) = self.client.take() {
            shard.spawn_catch_up_detached(Rc::clone(self).look_up(Rc::clone(shard), client));
        }
        lookup.finished.wait().await;
        let result = lookup.result.get().expect("the lookup has finished");
        let metadata = result.as_ref().map_err(Clone::clone)?;
        let topic = metadata.topic(&partition.0, expected)?;
        let (address, leader_epoch) = metadata.leader(topic, partition.1)?;
        let position = FetchPosition {
            topic_id: topic.topic_id,
            leader_epoch,
            offset: Offset::ZERO,
        };
        Ok(Subscription::new(
            self.link(shard, address),
            partition,
            position,
        ))
    }

    /// Limits the warnings of all partitions, which fail together when the source does.
    pub(super) fn is_warning_due(&self) -> bool {
        let last = self.warned_at.get();
        let is_due = last.is_none_or(|at| elapsed(at) >= WARNING_INTERVAL);
        self.warned_at.set(if is_due { Some(now()) } else { last });
        is_due
    }

    fn link(&self, shard: &Rc<Shard>, address: &Address) -> Rc<Link> {
        let mut links = self.links.borrow_mut();
        let link = links.get(address).and_then(Weak::upgrade);
        link.filter(|it| !it.has_failed()).unwrap_or_else(|| {
            let link = Link::start(shard, &self.name, address);
            links.retain(|_, it| it.strong_count() > 0);
            links.insert(address.clone(), Rc::downgrade(&link));
            link
        })
    }

    async fn look_up(self: Rc<Self>, shard: Rc<Shard>, mut client: Box<SourceClient>) {
        loop {
            sleep(LOOKUP_DELAY).await;
            let Some(lookup) = self.next_lookup.take() else {
                return self.client.set(Some(client));
            };
            let topics = Vec::from_iter(lookup.topics.take());
            let result = client.metadata(&shard, Some(topics)).await;
            let has_failed = lookup.result.get_or_init(|| result).is_err();
            lookup.finished.raise(());
            if has_failed {
                sleep(LOOKUP_BACKOFF).await;
            }
        }
    }
}
