//! The topic metadata for group coordinators: one image per shard, rebuilt when topics change, and
//! only while a coordinator is loaded.
//!
//! An image shares its maps with the cluster metadata. Every group examines a new image, so after
//! one is delivered, further changes are batched for [`REBUILD_INTERVAL`]. A topic deletion is never skipped,
//! even if the topic has been recreated by then, because the committed offsets belong to the
//! deleted topic.
//!
//! **Invariant:** a client that has seen a topic can commit to it and is assigned its partitions
//! immediately. Neither a commit nor a subscription waits for the pause, a commit is never
//! attributed to an earlier topic of the same name, and no offset of a deleted topic is returned.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use millrace_groups::{Input, PartitionCommit, Request, TopicsImage};
use millrace_model::{GROUP_OFFSETS_TOPIC, TRANSACTION_STATE_TOPIC};
use millrace_runtime::sleep;
use millrace_shard::shard::Shard;

use super::GroupMachine;
use crate::coordinator::{Coordinator, Coordinators, ShardCoordinators};

/// The interval between images while topics keep changing. Groups learn of a new partition at most
/// this much later.
const REBUILD_INTERVAL: Duration = Duration::from_millis(100);

/// The current image and its delivery state.
#[derive(Default)]
pub(super) struct Images {
    image: RefCell<Option<Arc<TopicsImage>>>,
    /// The image last delivered to the coordinators.
    delivered: RefCell<Option<Arc<TopicsImage>>>,
    /// The names of topics deleted since the last delivery.
    deleted: RefCell<BTreeSet<String>>,
    /// Whether there is an undelivered change.
    has_changes: Cell<bool>,
    /// Whether the delivery task is running.
    is_delivering: Cell<bool>,
    /// Images that coordinators have yet to process, oldest first. A deletion makes a coordinator
    /// visit all its groups, so the task delivers one at a time.
    queue: RefCell<VecDeque<Delivery>>,
}

struct Delivery {
    coordinator: Rc<Coordinator<GroupMachine>>,
    image: Arc<TopicsImage>,
}

impl Delivery {
    fn complete(self) {
        self.coordinator.feed(Input::Topics(self.image));
    }
}

impl Images {
    /// Returns the current image.
    pub(super) fn image(&self, shard: &Shard) -> Arc<TopicsImage> {
        let mut image = self.image.borrow_mut();
        Arc::clone(image.get_or_insert_with(|| Arc::new(create(shard))))
    }

    /// Schedules a new image for all loaded coordinators. `deleted` names a deleted topic.
    pub(super) fn topics_changed(&self, shard: &Rc<Shard>, deleted: Option<String>) {
        self.image.borrow_mut().take();
        if coordinators(shard).all_loaded().is_empty() {
            self.delivered.take();
            return;
        }
        self.deleted.borrow_mut().extend(deleted);
        self.has_changes.set(true);
        if !self.is_delivering.replace(true) {
            shard.spawn(deliver(Rc::clone(shard)));
        }
    }

    /// Delivers the images that are queued for a coordinator before it serves a request. Pending
    /// changes are included if the request may refer to a topic that it does not know yet.
    pub(super) fn deliver_queued_images(
        &self,
        shard: &Shard,
        coordinator: &Rc<Coordinator<GroupMachine>>,
        request: &Request,
    ) {
        if self.has_changes.get() && !self.is_all_known(request) {
            self.enqueue(shard);
        }
        while let Some(delivery) = self.dequeue(|it| Rc::ptr_eq(&it.coordinator, coordinator)) {
            delivery.complete();
        }
    }

    /// Returns whether images are queued for any coordinator.
    pub(super) fn has_queued(&self) -> bool {
        !self.queue.borrow().is_empty()
    }

    fn dequeue(&self, predicate: impl Fn(&Delivery) -> bool) -> Option<Delivery> {
        let mut queue = self.queue.borrow_mut();
        let at = queue.iter().position(predicate)?;
        queue.remove(at)
    }

    /// Returns whether the coordinators know all topics that a request commits or subscribes to, and
    /// all deletions that affect the offsets that it reads.
    fn is_all_known(&self, request: &Request) -> bool {
        let delivered = self.delivered.borrow();
        let deleted = self.deleted.borrow();
        let is_known = |name: &String, partition: u32| {
            let topic = delivered
                .as_ref()
                .and_then(|delivered| delivered.by_name.get(name));
            topic.is_some_and(|topic| partition < topic.partitions) && !deleted.contains(name)
        };
        let are_known = |offsets: &[PartitionCommit]| {
            let mut offsets = offsets.iter();
            offsets.all(|offset| is_known(&offset.topic, offset.partition))
        };
        match request {
            Request::Commit(commit) | Request::CopyOffsets { commit, .. } => {
                are_known(&commit.offsets)
            }
            Request::CommitInTransaction(commit) => are_known(&commit.commit.offsets),
            Request::StreamsHeartbeat(heartbeat) => {
                let mut names = heartbeat.topology.iter().flat_map(|it| it.topics());
                names.all(|name| is_known(name, 0))
            }
            Request::ConsumerHeartbeat(heartbeat) => {
                let mut names = heartbeat.subscribed_topics.iter().flatten();
                let pattern = heartbeat.subscribed_regex.as_deref();
                names.all(|name| is_known(name, 0)) && pattern.is_none_or(str::is_empty)
            }
            Request::ShareHeartbeat(heartbeat) => {
                let mut names = heartbeat.subscribed_topics.iter().flatten();
                names.all(|name| is_known(name, 0))
            }
            Request::FetchOffsets(_) | Request::DeleteOffsets { .. } => deleted.is_empty(),
            Request::Share { .. } => !request.creates_share_group(),
            _ => true,
        }
    }

    fn enqueue(&self, shard: &Shard) {
        self.has_changes.set(false);
        let image = self.image(shard);
        let delivered = self.delivered.replace(Some(Arc::clone(&image)));
        let deleted = self.deleted.take();
        if deleted.is_empty() && delivered.is_some_and(|delivered| delivered == image) {
            // Only leaders or replicas have changed.
            return;
        }
        let before = without_topics(&image, &deleted);
        for coordinator in coordinators(shard).all_loaded() {
            let deliveries = before.iter().chain([&image]).map(|image| Delivery {
                coordinator: Rc::clone(&coordinator),
                image: Arc::clone(image),
            });
            self.queue.borrow_mut().extend(deliveries);
        }
    }
}

/// Pauses after a delivery. A yield is not enough, because a Produce request needs several rounds.
pub(super) async fn pause_after_delivery() {
    sleep(Duration::from_millis(1)).await;
}

/// Delivers images to all coordinators until the topics stop changing.
async fn deliver(shard: Rc<Shard>) {
    let images = &coordinators(&shard).shared.images;
    while images.has_changes.get() || images.has_queued() {
        images.enqueue(&shard);
        while let Some(delivery) = images.dequeue(|_| true) {
            let started_at = millrace_runtime::now();
            delivery.complete();
            // Use at most half of the shard, so that a request rarely waits for two deliveries.
            sleep(millrace_runtime::now().saturating_duration_since(started_at)).await;
            pause_after_delivery().await;
        }
        sleep(REBUILD_INTERVAL).await;
    }
    images.is_delivering.set(false);
}

/// Returns the image without the named topics, or `None` if it contains none of them.
fn without_topics(image: &TopicsImage, names: &BTreeSet<String>) -> Option<Arc<TopicsImage>> {
    let is_recreated = |name: &&String| image.by_name.contains_key(*name);
    let recreated: Vec<&String> = names.iter().filter(is_recreated).collect();
    if recreated.is_empty() {
        return None;
    }
    let mut image = image.clone();
    for name in recreated {
        image.remove(name);
    }
    Some(Arc::new(image))
}

fn coordinators(shard: &Shard) -> &Coordinators<GroupMachine> {
    shard.coordinators()
}

fn create(shard: &Shard) -> TopicsImage {
    let mut image = shard.metadata().cluster().topics_image().clone();
    image.remove(GROUP_OFFSETS_TOPIC);
    image.remove(TRANSACTION_STATE_TOPIC);
    image
}
