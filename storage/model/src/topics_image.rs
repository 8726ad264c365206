//! Names, ids and sizes of all topics. The cluster's metadata maintains them, and group coordinators share them.

use crate::{SharedMap, TopicId};

/// A topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicImage {
    /// The topic id.
    pub id: TopicId,
    /// Number of partitions.
    pub partitions: u32,
}

/// All topics by name, at one moment. A clone takes constant time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicsImage {
    /// The topics.
    pub by_name: SharedMap<String, TopicImage>,
    /// Topic names by id.
    pub by_id: SharedMap<TopicId, String>,
}

impl TopicsImage {
    /// Removes the topic of this name, if there is one.
    pub fn remove(&mut self, name: &str) {
        if let Some(topic) = self.by_name.remove(name) {
            self.by_id.remove(&topic.id);
        }
    }
}
