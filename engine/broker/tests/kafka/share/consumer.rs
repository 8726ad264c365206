//! A share consumer of one topic that sends raw requests. It does not join its group, which
//! partition leaders do not require.

use millrace_engine::config::Config;
use millrace_kafka::*;
use millrace_model::{ErrorCode, TopicId};
use millrace_testkit::poll::eventually;

use crate::client::{Kafka, batch};
use crate::logins::connect;
use crate::rig::Rig;

pub(crate) const GAP: i8 = 0;
pub(crate) const ACCEPT: i8 = 1;
pub(crate) const RELEASE: i8 = 2;
pub(crate) const REJECT: i8 = 3;
pub(crate) const RENEW: i8 = 4;

/// The first offset, the last offset and the acknowledge types.
pub(crate) type Batch<'a> = (i64, i64, &'a [i8]);

pub(crate) struct ShareConsumer {
    pub(crate) kafka: Kafka,
    pub(crate) version: i16,
    pub(crate) topic: TopicId,
    /// The next ShareFetch. ShareAcknowledge uses its ids, its epoch and `is_renew_ack`.
    pub(crate) next: ShareFetchRequest,
}

impl ShareConsumer {
    /// Connects as a member of the group `g` that reads the topic `t`. The first fetch opens the session.
    pub(crate) fn new(rig: &Rig, member: &str, partitions: &[i32]) -> Self {
        Self::with_connection(connect(rig), "g", member, "t", partitions)
    }

    pub(crate) fn with_connection(
        mut kafka: Kafka,
        group: &str,
        member: &str,
        topic: &str,
        partitions: &[i32],
    ) -> Self {
        let topic = kafka.topic(topic).topic_id;
        Self {
            kafka,
            version: 2,
            topic,
            next: initial_fetch(group, member, topic, partitions),
        }
    }

    pub(crate) fn send_fetch(&mut self) {
        self.kafka.send(self.version, self.next.clone());
        self.next.share_session_epoch += 1;
        self.next.topics.clear();
        self.next.forgotten_topics_data.clear();
    }

    pub(crate) fn receive_fetch(&mut self) -> ShareFetchResponse {
        let (_, Response::ShareFetch(response)) =
            self.kafka.receive(ApiKey::ShareFetch, self.version)
        else {
            panic!("unexpected response");
        };
        response
    }

    pub(crate) fn fetch(&mut self) -> ShareFetchResponse {
        self.send_fetch();
        self.receive_fetch()
    }

    /// Fetches until it has `count` records, and returns their offsets and delivery counts in order.
    pub(crate) fn take(&mut self, count: usize) -> Vec<(i64, i16)> {
        let (mut taken, max_records) = (Vec::new(), self.next.max_records);
        eventually("records", || {
            self.next.max_records = (count - taken.len()).try_into().unwrap();
            taken.extend(acquired(&self.fetch()));
            taken.len() >= count
        });
        self.next.max_records = max_records;
        taken.sort_unstable();
        taken
    }

    /// Sends a ShareAcknowledge, and returns the request's error or else the partition's.
    pub(crate) fn acknowledge(&mut self, partition: i32, batches: &[Batch<'_>]) -> ErrorCode {
        let request = ShareAcknowledgeRequest {
            group_id: self.next.group_id.clone(),
            member_id: self.next.member_id.clone(),
            share_session_epoch: self.next.share_session_epoch,
            is_renew_ack: self.next.is_renew_ack,
            topics: vec![acknowledgements(self.topic, partition, batches)],
        };
        let Response::ShareAcknowledge(response) = self.kafka.call(self.version, request) else {
            panic!("unexpected response");
        };
        if response.error_code != 0 {
            return ErrorCode::from_i16(response.error_code);
        }
        self.next.share_session_epoch += 1;
        ErrorCode::from_i16(response.responses[0].partitions[0].error_code)
    }
}

/// Returns a ShareFetch that opens a session, does not wait, and has a strict limit of 500 records.
pub(crate) fn initial_fetch(
    group: &str,
    member: &str,
    topic: TopicId,
    partitions: &[i32],
) -> ShareFetchRequest {
    ShareFetchRequest {
        group_id: Some(group.to_owned()),
        member_id: Some(member.to_owned()),
        max_records: 500,
        batch_size: 500,
        share_acquire_mode: 1,
        // As librdkafka does, this repeats the topic.
        topics: partitions
            .iter()
            .map(|index| acknowledgements(topic, *index, &[]))
            .collect(),
        ..Default::default()
    }
}

pub(crate) fn acknowledgements(
    topic_id: TopicId,
    partition_index: i32,
    batches: &[Batch<'_>],
) -> ShareTopic {
    let batches = batches
        .iter()
        .map(|&(first_offset, last_offset, types)| AcknowledgementBatch {
            first_offset,
            last_offset,
            acknowledge_types: types.to_vec(),
        });
    ShareTopic {
        topic_id,
        partitions: vec![SharePartition {
            partition_index,
            acknowledgement_batches: batches.collect(),
        }],
    }
}

/// Returns the partitions of a successful response.
pub(crate) fn partitions(response: &ShareFetchResponse) -> Vec<&ShareFetchPartitionData> {
    assert_eq!(response.error_code, 0, "{response:?}");
    response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions)
        .collect()
}

/// Returns the offset and delivery count of each acquired record.
pub(crate) fn acquired(response: &ShareFetchResponse) -> Vec<(i64, i16)> {
    let ranges = partitions(response)
        .into_iter()
        .flat_map(|it| &it.acquired_records);
    ranges
        .flat_map(|it| (it.first_offset..=it.last_offset).map(|offset| (offset, it.delivery_count)))
        .collect()
}

/// Sets the start offsets of a group to 0, which creates it if necessary.
pub(crate) fn reset(rigs: &[Rig], group: &str, topic: &str, partitions: i32) {
    let partitions =
        (0..partitions).map(|partition_index| AlterShareGroupOffsetsRequestPartition {
            partition_index,
            start_offset: 0,
        });
    let request = AlterShareGroupOffsetsRequest {
        group_id: group.to_owned(),
        topics: vec![AlterShareGroupOffsetsRequestTopic {
            topic_name: topic.to_owned(),
            partitions: partitions.collect(),
        }],
    };
    let succeeds = |rig| {
        let mut kafka = connect(rig);
        kafka.call(
            3,
            FindCoordinatorRequest {
                key: group.to_owned(),
                ..Default::default()
            },
        );
        let Response::AlterShareGroupOffsets(response) = kafka.call(0, request.clone()) else {
            panic!("unexpected response");
        };
        response.error_code == 0
            && response.responses[0]
                .partitions
                .iter()
                .all(|it| it.error_code == 0)
    };
    eventually("the reset", || rigs.iter().any(succeeds));
}

/// Starts a broker with the group `g` and the topic `t`, which has one batch of `records` in each partition.
pub(crate) fn start(partitions: u16, records: usize) -> Rig {
    start_with(partitions, records, |_| {})
}

pub(crate) fn start_with(partitions: u16, records: usize, change: impl FnOnce(&mut Config)) -> Rig {
    let rig = Rig::start_with(|config| {
        config.num_partitions = u32::from(partitions).try_into().unwrap();
        change(config);
    });
    let mut kafka = connect(&rig);
    kafka.topic("t");
    for partition in (0..partitions).filter(|_| records > 0) {
        kafka.produce("t", partition.into(), batch(&vec!["job"; records]));
    }
    reset(std::slice::from_ref(&rig), "g", "t", partitions.into());
    rig
}
