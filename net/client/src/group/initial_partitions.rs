//! Chooses where a member starts in a partition that has no committed offset.

use std::collections::HashMap;

use millrace_model::{LogId, TopicId};
use millrace_wire::OffsetSpec;

use crate::{Client, ClientError};

/// The partition counts from before the member joined, if it starts at the latest offset.
///
/// All records of a partition that appears later are newer than the member, so it must not skip them.
#[derive(Debug, Default)]
pub(super) struct InitialPartitions(HashMap<TopicId, u32>);

impl InitialPartitions {
    /// Looks up the named topics, or all topics.
    pub(super) async fn fetch(
        client: &Client,
        names: Option<&[&str]>,
    ) -> Result<Self, ClientError> {
        let topics = client.metadata(names).await?.topics;
        let counts = topics.iter().map(|topic| (topic.id, topic.partitions()));
        Ok(Self(counts.collect()))
    }

    pub(super) fn start_of(&self, log: LogId) -> OffsetSpec {
        match self.0.get(&log.topic) {
            Some(count) if log.partition.0 < *count => OffsetSpec::Latest,
            _ => OffsetSpec::Earliest,
        }
    }
}
