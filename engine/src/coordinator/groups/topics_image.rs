//! The topics as coordinators see them: one image for all coordinators of a shard, made again
//! when topics change, and only while a coordinator is loaded.
//!
//! An image shares its maps with the cluster's metadata. Each group looks at a new one, so after coordinators got one, changes gather for [`PAUSE`]. Only that a topic was deleted is
//! never missed, also when it is back by then: what a group has committed is of the topic that is gone.
//!
//! **Invariant:** who was told of a topic can commit to it, and is given its partitions, at once: neither a commit nor a
//! subscription waits for the pause, and a commit is not taken for one of the topic that had the name before.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use millrace_groups::{AlterOffsets, Input, Request, TopicsImage};
use millrace_model::{GROUP_OFFSETS_TOPIC, TRANSACTION_STATE_TOPIC};
use millrace_runtime::sleep;

use super::GroupMachine;
use crate::coordinator::Coordinators;
use crate::shard::Shard;

/// Time between two images while topics change all the time. Groups learn of a new partition
/// that much later, at most.
const PAUSE: Duration = Duration::from_millis(100);

/// The image in force.
#[derive(Default)]
pub(super) struct Images {
    image: RefCell<Option<Arc<TopicsImage>>>,
    /// What coordinators were told last.
    told: RefCell<Option<Arc<TopicsImage>>>,
    /// Names of topics that were deleted since coordinators were told.
    deleted: RefCell<BTreeSet<String>>,
    /// Coordinators have not been told of the last change.
    is_news: Cell<bool>,
    /// A task tells them.
    is_told: Cell<bool>,
}

impl Images {
    /// The image of the topics as they are.
    pub(super) fn image(&self, shard: &Shard) -> Arc<TopicsImage> {
        let mut image = self.image.borrow_mut();
        Arc::clone(image.get_or_insert_with(|| Arc::new(make(shard))))
    }

    /// The topics have changed, perhaps because one was deleted: every coordinator that is loaded
    /// will be told.
    pub(super) fn topics_changed(&self, shard: &Rc<Shard>, deleted: Option<String>) {
        self.image.borrow_mut().take();
        if coordinators(shard).all_loaded().is_empty() {
            self.told.take();
            return;
        }
        self.deleted.borrow_mut().extend(deleted);
        self.is_news.set(true);
        if !self.is_told.replace(true) {
            shard.spawn(tell(Rc::clone(shard)));
        }
    }

    /// Tells coordinators of a change that has not waited long enough, if a request may be about what they have not
    /// heard of.
    pub(super) fn hasten_for(&self, shard: &Shard, request: &Request) {
        if self.is_news.get() && !self.is_all_known(request) {
            self.tell_now(shard);
        }
    }

    /// Whether coordinators have heard of all topics that a request commits to or subscribes to.
    fn is_all_known(&self, request: &Request) -> bool {
        let told = self.told.borrow();
        let deleted = self.deleted.borrow();
        let is_known = |name: &String, partition: u32| {
            let topic = told.as_ref().and_then(|told| told.by_name.get(name));
            topic.is_some_and(|topic| partition < topic.partitions) && !deleted.contains(name)
        };
        let are_known = |offsets: &[AlterOffsets]| {
            let mut offsets = offsets.iter();
            offsets.all(|offset| is_known(&offset.topic, offset.partition))
        };
        match request {
            Request::Commit(commit) => are_known(&commit.offsets),
            Request::CommitInTransaction(commit) => are_known(&commit.commit.offsets),
            Request::ConsumerHeartbeat(heartbeat) => {
                let mut names = heartbeat.subscribed_topics.iter().flatten();
                let pattern = heartbeat.subscribed_regex.as_deref();
                names.all(|name| is_known(name, 0)) && pattern.is_none_or(str::is_empty)
            }
            _ => true,
        }
    }

    fn tell_now(&self, shard: &Shard) {
        self.is_news.set(false);
        let image = self.image(shard);
        let told = self.told.replace(Some(Arc::clone(&image)));
        let deleted = self.deleted.take();
        if deleted.is_empty() && told.is_some_and(|told| told == image) {
            // Only leaders or replicas have changed.
            return;
        }
        let before = without(&image, &deleted);
        for coordinator in coordinators(shard).all_loaded() {
            if let Some(before) = &before {
                coordinator.feed(Input::Topics(Arc::clone(before)));
            }
            coordinator.feed(Input::Topics(Arc::clone(&image)));
        }
    }
}

/// Tells every coordinator of the topics, until they do not change any more.
async fn tell(shard: Rc<Shard>) {
    let images = &coordinators(&shard).shared.images;
    while images.is_news.get() {
        images.tell_now(&shard);
        sleep(PAUSE).await;
    }
    images.is_told.set(false);
}

/// The image without topics of these names, if there are any.
fn without(image: &TopicsImage, names: &BTreeSet<String>) -> Option<Arc<TopicsImage>> {
    let is_back = |name: &&String| image.by_name.contains_key(*name);
    let back: Vec<&String> = names.iter().filter(is_back).collect();
    if back.is_empty() {
        return None;
    }
    let mut image = image.clone();
    for name in back {
        image.remove(name);
    }
    Some(Arc::new(image))
}

fn coordinators(shard: &Shard) -> &Coordinators<GroupMachine> {
    shard.coordinators()
}

fn make(shard: &Shard) -> TopicsImage {
    let mut image = shard.metadata().cluster().topics_image().clone();
    image.remove(GROUP_OFFSETS_TOPIC);
    image.remove(TRANSACTION_STATE_TOPIC);
    image
}
