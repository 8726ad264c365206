//! The client's side of an incremental fetch session (KIP-227). A request names only the partitions
//! that have changed, so its cost does not grow with the idle ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_kafka::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, ForgottenTopic, PartitionData,
};
use millrace_model::{ErrorCode, Offset, TopicId};

/// Maximum bytes per partition and response. A larger first batch is still returned.
const PARTITION_BYTES: i32 = 1 << 20;

/// A topic's name and a partition's index.
pub type SourcePartition = (Arc<str>, i32);

/// Where to fetch a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchPosition {
    /// The topic's ID at the source, or zero.
    pub topic_id: TopicId,
    /// The leader epoch in the source's metadata. A later election then fails the fetch.
    pub leader_epoch: i32,
    /// The offset.
    pub offset: Offset,
}

/// The partitions that are fetched from one broker.
#[derive(Debug, Default)]
pub struct FetchSession {
    id: i32,
    epoch: i32,
    requested: BTreeMap<SourcePartition, FetchPosition>,
    /// What the broker's session has.
    sent: BTreeMap<SourcePartition, FetchPosition>,
    changed: BTreeSet<SourcePartition>,
    /// Partitions that must leave the broker's session, so that it reports their offsets again.
    renewed: BTreeSet<SourcePartition>,
    names: BTreeMap<TopicId, Arc<str>>,
    rounds: usize,
}

impl FetchSession {
    /// Fetches a partition until a response has it. If it `is_new`, the next one has it even without
    /// records.
    pub fn add(&mut self, partition: SourcePartition, position: FetchPosition, is_new: bool) {
        if is_new {
            let name = Arc::clone(&partition.0);
            self.names.insert(position.topic_id, name);
            self.renewed.insert(partition.clone());
        }
        self.changed.insert(partition.clone());
        self.requested.insert(partition, position);
    }

    /// Stops fetching a partition.
    pub fn forget(&mut self, partition: &SourcePartition) {
        self.requested.remove(partition);
        self.changed.insert(partition.clone());
    }

    /// Returns whether every requested topic has an ID, which Fetch requires from version 13.
    #[must_use]
    pub fn has_topic_ids(&self) -> bool {
        !self.names.contains_key(&TopicId::default())
    }

    /// Returns the next request.
    pub fn request(&mut self, max_wait_ms: i32, max_bytes: i32) -> FetchRequest {
        let mut request = FetchRequest {
            min_bytes: 1,
            max_bytes,
            session_id: self.id,
            session_epoch: self.epoch,
            ..FetchRequest::default()
        };
        let mut changed = Vec::from_iter(std::mem::take(&mut self.changed));
        if self.id == 0 {
            // A broker without sessions serves the partitions in order, so the last would starve.
            self.sent.clear();
            changed = self.requested.keys().cloned().collect();
            let first = self.rounds % changed.len().max(1);
            changed.rotate_left(first);
            self.rounds += 1;
        }
        let renewed = std::mem::take(&mut self.renewed);
        for partition in changed {
            let (requested, sent) = (self.requested.get(&partition), self.sent.get(&partition));
            match (requested.copied(), sent.copied()) {
                (requested, Some(sent)) if requested.is_none() || renewed.contains(&partition) => {
                    push_forgotten(&mut request, &partition, sent);
                    self.sent.remove(&partition);
                    self.changed.extend(requested.map(|_| partition));
                }
                (Some(requested), sent) if sent != Some(requested) => {
                    push_requested(&mut request, &partition, requested);
                    self.sent.insert(partition, requested);
                }
                _ => {}
            }
        }
        // A new partition does not wait for records to learn the source's offsets.
        let is_urgent = !renewed.is_empty() || !self.changed.is_empty();
        request.max_wait_ms = if is_urgent { 0 } else { max_wait_ms };
        request
    }

    /// Returns the requested partitions of a response, which are no longer requested afterwards.
    ///
    /// # Errors
    /// The response's own error, unless a new session resolves it.
    pub fn accept(
        &mut self,
        response: FetchResponse,
    ) -> Result<Vec<(SourcePartition, PartitionData)>, ErrorCode> {
        match ErrorCode::from_i16(response.error_code) {
            ErrorCode::None => {}
            ErrorCode::FetchSessionIdNotFound | ErrorCode::InvalidFetchSessionEpoch
                if self.id != 0 =>
            {
                (self.id, self.epoch) = (0, 0);
                return Ok(Vec::new());
            }
            code => return Err(code),
        }
        // A throttled response may lack the ID of a session that still exists.
        (self.id, self.epoch) = match response.session_id {
            0 => (0, 0),
            id => (id, self.epoch.checked_add(1).unwrap_or(1)),
        };
        let mut results = Vec::new();
        for topic in response.responses {
            let name = match topic.topic.is_empty() {
                true => self.names.get(&topic.topic_id).cloned().unwrap_or_default(),
                false => Arc::from(topic.topic),
            };
            for data in topic.partitions {
                let partition = (Arc::clone(&name), data.partition_index);
                let requested = self.requested.get(&partition);
                if requested.is_some() && requested == self.sent.get(&partition) {
                    self.forget(&partition);
                    results.push((partition, data));
                }
            }
        }
        Ok(results)
    }
}

fn push_requested(request: &mut FetchRequest, (name, index): &SourcePartition, at: FetchPosition) {
    if request.topics.last().is_none_or(|it| it.topic != **name) {
        request.topics.push(FetchTopic {
            topic: name.to_string(),
            topic_id: at.topic_id,
            partitions: Vec::new(),
        });
    }
    let topic = request.topics.last_mut().expect("the topic was added");
    topic.partitions.push(FetchPartition {
        partition: *index,
        current_leader_epoch: at.leader_epoch,
        fetch_offset: at.offset.0.cast_signed(),
        partition_max_bytes: PARTITION_BYTES,
        ..FetchPartition::default()
    });
}

fn push_forgotten(request: &mut FetchRequest, (name, index): &SourcePartition, at: FetchPosition) {
    match request.forgotten_topics_data.last_mut() {
        Some(topic) if topic.topic == **name => topic.partitions.push(*index),
        _ => request.forgotten_topics_data.push(ForgottenTopic {
            topic: name.to_string(),
            topic_id: at.topic_id,
            partitions: vec![*index],
        }),
    }
}

#[cfg(test)]
mod tests {
    use millrace_kafka::FetchableTopicResponse;

    use super::*;

    fn position(offset: u64) -> FetchPosition {
        FetchPosition {
            topic_id: TopicId([1; 16]),
            leader_epoch: 0,
            offset: Offset(offset),
        }
    }

    /// Returns the requested and the forgotten partitions.
    fn next(session: &mut FetchSession) -> (Vec<i32>, Vec<i32>) {
        let request = session.request(100, 100);
        let requested = request.topics.iter().flat_map(|it| &it.partitions);
        let forgotten = request.forgotten_topics_data.into_iter();
        (
            requested.map(|it| it.partition).collect(),
            forgotten.flat_map(|it| it.partitions).collect(),
        )
    }

    fn respond(session: &mut FetchSession, session_id: i32, partitions: &[i32]) -> usize {
        let data = |&partition_index| PartitionData {
            partition_index,
            ..PartitionData::default()
        };
        let topic = FetchableTopicResponse {
            topic_id: TopicId([1; 16]),
            partitions: partitions.iter().map(data).collect(),
            ..FetchableTopicResponse::default()
        };
        let response = FetchResponse {
            session_id,
            responses: vec![topic],
            ..FetchResponse::default()
        };
        session.accept(response).unwrap().len()
    }

    fn session_of(count: i32) -> FetchSession {
        let mut session = FetchSession::default();
        (0..count).for_each(|index| session.add(("t".into(), index), position(0), true));
        session
    }

    #[test]
    fn a_request_lists_only_changed_partitions() {
        let mut session = session_of(4);
        assert_eq!(next(&mut session), (vec![0, 1, 2, 3], vec![]));
        assert_eq!(respond(&mut session, 7, &[0, 1, 2, 9]), 3);
        session.add(("t".into(), 0), position(5), false);
        session.add(("t".into(), 1), position(0), false);
        assert_eq!(next(&mut session), (vec![0], vec![2]));
    }

    #[test]
    fn a_response_for_an_earlier_position_is_dropped() {
        let mut session = session_of(1);
        next(&mut session);
        session.add(("t".into(), 0), position(5), true);
        assert_eq!(respond(&mut session, 7, &[0]), 0);
        assert_eq!(next(&mut session), (vec![], vec![0]));
        assert_eq!(respond(&mut session, 7, &[]), 0);
        assert_eq!(next(&mut session), (vec![0], vec![]));
    }

    #[test]
    fn partitions_rotate_without_a_session() {
        let mut session = session_of(3);
        for first in [0, 1, 2, 0] {
            assert_eq!(next(&mut session).0[0], first);
            respond(&mut session, 0, &[]);
        }
    }
}
