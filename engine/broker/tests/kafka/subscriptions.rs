//! A Fetch skips idle partitions, with and without a session, and never misses a change.

use std::collections::BTreeMap;

use millrace_engine::config::Cores;
use millrace_engine::metrics::Counter;
use millrace_kafka::{ApiKey, DeleteTopicsRequest, FetchRequest, ForgottenTopic, PartitionData};
use millrace_model::ErrorCode;

use crate::client::{FETCH, Kafka, batch, fetch_request, fetched, records};
use crate::rig::Rig;

const PARTITIONS: i32 = 12;

struct Consumer {
    kafka: Kafka,
    /// The session's ID and next epoch, which is -1 without a session.
    session: (i32, i32),
    positions: BTreeMap<i32, i64>,
    /// The positions that the session has.
    sent: BTreeMap<i32, i64>,
}

impl Consumer {
    fn send(&mut self, max_wait_ms: i32, max_bytes: i32) {
        let changed = self.positions.clone().into_iter();
        let changed = changed.filter(|(index, offset)| self.sent.get(index) != Some(offset));
        let forgotten = self
            .sent
            .keys()
            .filter(|it| !self.positions.contains_key(it));
        let request = FetchRequest {
            session_id: self.session.0,
            session_epoch: self.session.1,
            max_wait_ms,
            max_bytes,
            forgotten_topics_data: vec![ForgottenTopic {
                topic: "t".to_owned(),
                partitions: forgotten.copied().collect(),
                ..Default::default()
            }],
            ..fetch_request("t", changed)
        };
        self.kafka.send(FETCH, request);
    }

    /// Receives a response and advances the positions past its records.
    fn receive(&mut self) -> Vec<PartitionData> {
        let response = fetched(self.kafka.receive(ApiKey::Fetch, FETCH).1);
        assert_eq!(response.error_code, 0);
        let partitions: Vec<_> = response
            .responses
            .into_iter()
            .flat_map(|it| it.partitions)
            .collect();
        if self.session.1 >= 0 {
            self.session = (response.session_id, self.session.1 + 1);
            self.sent = self.positions.clone();
        } else {
            assert!(
                partitions
                    .iter()
                    .map(|it| &it.partition_index)
                    .eq(self.positions.keys())
            );
        }
        for data in &partitions {
            let position = self.positions.get_mut(&data.partition_index).unwrap();
            for (offset, _) in records(data) {
                assert_eq!(offset.cast_signed(), *position);
                *position += 1;
            }
        }
        partitions
    }

    fn poll(&mut self) -> Vec<PartitionData> {
        self.send(0, 1 << 20);
        self.receive()
    }
}

/// Runs a test with a producer and a consumer of all partitions, with a session and without.
fn with_and_without_session(test: impl Fn(&Rig, Kafka, Consumer)) {
    for epoch in [0, -1] {
        let rig = Rig::start_with(|config| {
            config.cores = Cores::Count(3.try_into().unwrap());
            config.shard_pinned = false;
            config.num_partitions = PARTITIONS.cast_unsigned().try_into().unwrap();
        });
        let [mut producer, kafka] = [(); 2].map(|()| Kafka::connect(rig.broker().kafka().unwrap()));
        producer.topic("t");
        let mut consumer = Consumer {
            kafka,
            session: (0, epoch),
            positions: (0..PARTITIONS).map(|index| (index, 0)).collect(),
            sent: BTreeMap::new(),
        };
        consumer.poll();
        test(&rig, producer, consumer);
    }
}

#[test]
fn only_changed_partitions_are_read() {
    with_and_without_session(|rig, mut producer, mut consumer| {
        let counters = [
            Counter::KafkaPartitionsOwned,
            Counter::KafkaPartitionsForeign,
        ];
        let reads = || {
            counters
                .map(|it| rig.broker().count(it))
                .iter()
                .sum::<u64>()
        };
        for partition in 0..PARTITIONS {
            producer.produce("t", partition, batch(&["x"]));
            let before = reads();
            consumer.poll();
            consumer.poll();
            assert_eq!((reads() - before, consumer.positions[&partition]), (1, 1));
        }
    });
}

#[test]
fn a_fetch_finds_all_acknowledged_records_after_seeks_pauses_and_short_responses() {
    with_and_without_session(|_, mut producer, mut consumer| {
        let (mut random, mut ends) = (fastrand::Rng::with_seed(38), [0; PARTITIONS as usize]);
        for _ in 0..600 {
            let index = random.i32(0..PARTITIONS);
            let end = &mut ends[index as usize];
            match random.u8(..7) {
                0 | 1 => *end = producer.produce("t", index, batch(&["x"])) + 1,
                2 => _ = consumer.positions.insert(index, random.i64(0..=*end)),
                3 if consumer.positions.len() > 3 => _ = consumer.positions.remove(&index),
                4 => {
                    // The wait ends at about the time of the append.
                    consumer.send(random.i32(0..4), random.i32(1..500));
                    *end = producer.produce("t", index, batch(&["x"])) + 1;
                    consumer.receive();
                }
                _ => {
                    while consumer.poll().iter().any(|it| !it.records.is_empty()) {}
                    for (index, position) in &consumer.positions {
                        assert_eq!(*position, ends[*index as usize], "partition {index}");
                    }
                }
            }
        }
    });
}

#[test]
fn idle_partitions_report_the_deletion_of_their_topic_and_follow_its_name() {
    with_and_without_session(|_, mut producer, mut consumer| {
        let request = DeleteTopicsRequest {
            topic_names: vec!["t".to_owned()],
            timeout_ms: 30_000,
            ..Default::default()
        };
        producer.call(4, request);
        let codes: Vec<i16> = consumer.poll().iter().map(|it| it.error_code).collect();
        assert_eq!(
            codes,
            [ErrorCode::UnknownTopicOrPartition as i16; PARTITIONS as usize]
        );
        producer.topic("t");
        consumer.poll();
        producer.produce("t", 5, batch(&["x"]));
        consumer.poll();
        assert_eq!(consumer.positions[&5], 1);
    });
}
