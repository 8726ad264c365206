//! Tests Produce: stored records, error codes and ordering.

use bytes::Bytes;
use millrace_engine::config::ByteSize;
use millrace_kafka::{
    ApiKey, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, InitProducerIdRequest,
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic, PartitionData, ProduceRequest,
    Response,
};
use millrace_model::{
    BatchHeader, BatchSpec, Compression, CompressionType, ErrorCode, ProducerEpoch, ProducerId,
    ProducerStamp, Sequence,
};

use crate::client::{
    Kafka, PRODUCE, base_time, batch, compressed, from, keyed, produce_request, produced, records,
    single_result, stamped,
};
use crate::rig::Rig;

fn start() -> (Rig, Kafka) {
    let rig = Rig::start();
    let kafka = Kafka::connect(rig.broker().kafka().unwrap());
    (rig, kafka)
}

fn stamp(epoch: i16, sequence: i32) -> ProducerStamp {
    ProducerStamp {
        id: ProducerId(5),
        epoch: ProducerEpoch(epoch),
        base_sequence: Sequence(sequence),
    }
}

#[test]
fn every_version_and_every_acks_stores_batches_that_are_fetched() {
    let (_rig, mut kafka) = start();
    let id = kafka.topic("t").topic_id;
    let mut expected = Vec::new();
    for version in 3..=13 {
        for acks in [1, -1] {
            let value = format!("{version} {acks}");
            let mut request = produce_request(acks, "t", [(0, Some(batch(&[&value])))]);
            if version >= 13 {
                request.topic_data[0].name = String::new();
                request.topic_data[0].topic_id = id;
            }
            let stored = single_result(kafka.call(version, request));
            assert_eq!(
                (
                    stored.error_code,
                    stored.base_offset,
                    stored.log_append_time_ms
                ),
                (0, expected.len() as i64, -1),
            );
            expected.push(value);
        }
    }
    let expected: Vec<&str> = expected.iter().map(String::as_str).collect();
    assert_eq!(records(&kafka.fetch("t", 0, 0)), from(0, &expected));
}

#[test]
fn a_request_for_partitions_of_several_shards_is_split_and_gathered() {
    let rig = Rig::start_with(|config| config.num_partitions = 5.try_into().unwrap());
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    assert_eq!(kafka.topic("t").partitions.len(), 5);
    for round in 0..3 {
        let value = |index: i32| format!("{round} {index}");
        let batches = (0..6).map(|index| (index, Some(batch(&[&value(index)]))));
        let response = produced(kafka.call(PRODUCE, produce_request(-1, "t", batches)));
        let outcomes = response.responses[0].partition_responses.iter();
        let outcomes: Vec<_> = outcomes
            .map(|result| (result.index, result.error_code, result.base_offset))
            .collect();
        let mut expected: Vec<_> = (0..5).map(|index| (index, 0, round)).collect();
        let unknown = ErrorCode::UnknownTopicOrPartition as i16;
        expected.push((5, unknown, -1));
        assert_eq!(outcomes, expected);
    }
    for index in 0..5 {
        let values: Vec<String> = (0..3).map(|round| format!("{round} {index}")).collect();
        let values: Vec<&str> = values.iter().map(String::as_str).collect();
        assert_eq!(records(&kafka.fetch("t", index, 0)), from(0, &values));
    }
}

#[test]
fn pipelined_requests_are_stored_and_acknowledged_in_order() {
    let rig = Rig::start_with(|config| config.num_partitions = 2.try_into().unwrap());
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    // Neither partition is open yet, and one belongs to another shard.
    let mut ids = Vec::new();
    for sequence in 0..200 {
        let value = sequence.to_string();
        let batches = (0..2).map(|index| (index, Some(stamped(&[&value], stamp(0, sequence)))));
        ids.push(kafka.send(PRODUCE, produce_request(-1, "t", batches)));
    }
    for (expected, id) in ids.into_iter().enumerate() {
        let (correlation_id, response) = kafka.receive(ApiKey::Produce, PRODUCE);
        assert_eq!(correlation_id, id);
        for result in &produced(response).responses[0].partition_responses {
            assert_eq!(
                (result.error_code, result.base_offset),
                (0, expected as i64)
            );
        }
    }
}

#[test]
fn duplicates_return_their_offset_and_gaps_and_old_epochs_are_rejected() {
    let (_rig, mut kafka) = start();
    kafka.topic("t");
    let mut send = |epoch, sequence| {
        let batch = stamped(&["x", "y"], stamp(epoch, sequence));
        let stored =
            single_result(kafka.call(PRODUCE, produce_request(-1, "t", [(0, Some(batch))])));
        (ErrorCode::from_i16(stored.error_code), stored.base_offset)
    };
    assert_eq!(send(1, 0), (ErrorCode::None, 0));
    assert_eq!(send(1, 2), (ErrorCode::None, 2));
    assert_eq!(send(1, 0), (ErrorCode::None, 0));
    assert_eq!(send(1, 6), (ErrorCode::OutOfOrderSequenceNumber, -1));
    assert_eq!(send(0, 4), (ErrorCode::InvalidProducerEpoch, -1));
    assert_eq!(send(1, 4), (ErrorCode::None, 4));
}

#[test]
fn batches_in_flight_do_not_overtake_a_rejected_batch() {
    let (_rig, mut kafka) = start();
    let send = |kafka: &mut Kafka, sequence| {
        let batch = stamped(&["x"], stamp(0, sequence));
        let stored =
            single_result(kafka.call(PRODUCE, produce_request(-1, "t", [(0, Some(batch))])));
        (ErrorCode::from_i16(stored.error_code), stored.base_offset)
    };
    let rejected = (ErrorCode::UnknownTopicOrPartition, -1);
    assert_eq!(send(&mut kafka, 0), rejected);
    kafka.topic("t");
    // If accepted, this would be the first batch of an unknown producer.
    assert_eq!(send(&mut kafka, 1), rejected);
    assert_eq!(send(&mut kafka, 0), (ErrorCode::None, 0));
    assert_eq!(send(&mut kafka, 1), (ErrorCode::None, 1));
}

#[test]
fn anything_but_one_valid_batch_is_rejected_with_kafka_codes() {
    let (_rig, mut kafka) = start();
    kafka.topic("t");
    let valid = batch(&["good"]);
    let changed = |at: usize, value: u8| {
        let mut bytes = valid.to_vec();
        bytes[at] = value;
        Some(Bytes::from(bytes))
    };
    let two = [&valid[..], &valid[..]].concat();
    let cases = [
        (None, ErrorCode::InvalidRecord),
        (Some(Bytes::new()), ErrorCode::InvalidRecord),
        (changed(valid.len() - 1, 1), ErrorCode::CorruptMessage),
        // Changing the record count invalidates the checksum.
        (changed(57, 0x80), ErrorCode::CorruptMessage),
        (changed(7, 5), ErrorCode::InvalidRecord),
        (changed(16, 0), ErrorCode::InvalidRecord),
        (changed(16, 1), ErrorCode::InvalidRecord),
        (changed(16, 3), ErrorCode::CorruptMessage),
        (
            patched(&valid, 22, &[7]),
            ErrorCode::UnsupportedCompressionType,
        ),
        (Some(valid.slice(..40)), ErrorCode::InvalidRecord),
        (
            Some(valid.slice(..valid.len() - 1)),
            ErrorCode::InvalidRecord,
        ),
        (Some(two.into()), ErrorCode::InvalidRecord),
    ];
    for (records, code) in cases {
        let rejected = single_result(kafka.call(PRODUCE, produce_request(-1, "t", [(0, records)])));
        assert_eq!(ErrorCode::from_i16(rejected.error_code), code);
        assert_eq!(rejected.base_offset, -1);
        assert!(rejected.error_message.is_some());
    }
    assert_eq!(
        kafka.produce("t", 0, valid),
        0,
        "no rejected batch was stored"
    );
}

#[test]
fn oversized_batches_unsupported_zstd_and_invalid_acks_are_rejected() {
    let (_rig, mut kafka) = start();
    kafka.topic("t");
    let code = |response| ErrorCode::from_i16(single_result(response).error_code);
    let long = "x".repeat(1 << 20);
    let request = produce_request(-1, "t", [(0, Some(batch(&[&long])))]);
    assert_eq!(
        code(kafka.call(PRODUCE, request)),
        ErrorCode::MessageTooLarge
    );
    let zstd = || produce_request(-1, "t", [(0, Some(compressed(&["x"], Compression::Zstd)))]);
    assert_eq!(
        code(kafka.call(6, zstd())),
        ErrorCode::UnsupportedCompressionType
    );
    assert_eq!(code(kafka.call(7, zstd())), ErrorCode::None);
    let invalid_acks = produce_request(2, "t", [(0, Some(batch(&["x"])))]);
    assert_eq!(
        code(kafka.call(PRODUCE, invalid_acks)),
        ErrorCode::InvalidRequiredAcks
    );
}

#[test]
fn unknown_topics_and_the_offsets_topic_reject_writes() {
    let (_rig, mut kafka) = start();
    let code = |response| ErrorCode::from_i16(single_result(response).error_code);
    let valid = || [(0, Some(batch(&["x"])))];
    let unknown = produce_request(-1, "nowhere", valid());
    assert_eq!(
        code(kafka.call(PRODUCE, unknown)),
        ErrorCode::UnknownTopicOrPartition
    );
    let mut by_id = produce_request(-1, "", valid());
    by_id.topic_data[0].topic_id = millrace_model::TopicId([9; 16]);
    assert_eq!(code(kafka.call(13, by_id)), ErrorCode::UnknownTopicId);
    let topic = kafka.topic("__consumer_offsets");
    assert!(topic.is_internal);
    let internal = produce_request(-1, "__consumer_offsets", valid());
    assert_ne!(code(kafka.call(PRODUCE, internal)), ErrorCode::None);
}

#[test]
fn acks_0_has_no_response_and_disconnects_on_error() {
    let (rig, mut kafka) = start();
    kafka.topic("t");
    for value in ["a", "b", "c"] {
        kafka.send(
            PRODUCE,
            produce_request(0, "t", [(0, Some(batch(&[value])))]),
        );
    }
    // The next response belongs to the next request.
    assert_eq!(kafka.produce("t", 0, batch(&["d"])), 3);
    kafka.send(
        PRODUCE,
        produce_request(0, "nowhere", [(0, Some(batch(&["x"])))]),
    );
    assert!(kafka.is_closed());
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    assert_eq!(
        records(&kafka.fetch("t", 0, 0)),
        from(0, &["a", "b", "c", "d"])
    );
}

#[test]
fn produce_response_has_log_append_time() {
    let rig = Rig::start_with(|config| {
        config.log_message_timestamp_type = "LogAppendTime".to_owned();
    });
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    kafka.topic("t");
    let request = produce_request(-1, "t", [(0, Some(batch(&["x", "y"])))]);
    let stored = single_result(kafka.call(PRODUCE, request));
    assert!(stored.log_append_time_ms > 1_600_000_000_000);
    assert_eq!(records(&kafka.fetch("t", 0, 0)), from(0, &["x", "y"]));
}

#[test]
fn producer_ids_are_unique() {
    let (_rig, mut kafka) = start();
    let mut init = || {
        let request = InitProducerIdRequest {
            transactional_id: None,
            ..Default::default()
        };
        match kafka.call(4, request) {
            Response::InitProducerId(response) => response,
            other => panic!("{other:?}"),
        }
    };
    let (first, second) = (init(), init());
    assert_eq!((first.error_code, first.producer_epoch), (0, 0));
    assert!(first.producer_id >= 0 && first.producer_id != second.producer_id);
}

/// Returns the batch with `value` written at `at` and its CRC recomputed.
fn patched(batch: &Bytes, at: usize, value: &[u8]) -> Option<Bytes> {
    let mut bytes = batch.to_vec();
    bytes[at..at + value.len()].copy_from_slice(value);
    let crc = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    Some(bytes.into())
}

fn create(kafka: &mut Kafka, name: &str, settings: &[(&str, &str)]) {
    let config = |(name, value): &(&str, &str)| CreatableTopicConfig {
        name: (*name).to_owned(),
        value: Some((*value).to_owned()),
    };
    let request = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: name.to_owned(),
            num_partitions: 1,
            replication_factor: 1,
            configs: settings.iter().map(config).collect(),
            ..Default::default()
        }],
        timeout_ms: 20_000,
        ..Default::default()
    };
    match kafka.call(5, request) {
        Response::CreateTopics(response) => assert_eq!(response.topics[0].error_code, 0),
        other => panic!("{other:?}"),
    }
}

/// The offset of the first record of this time or later.
fn offset_at(kafka: &mut Kafka, topic: &str, timestamp: i64) -> i64 {
    let request = ListOffsetsRequest {
        replica_id: -1,
        topics: vec![ListOffsetsTopic {
            name: topic.to_owned(),
            partitions: vec![ListOffsetsPartition {
                partition_index: 0,
                current_leader_epoch: -1,
                timestamp,
            }],
        }],
        ..Default::default()
    };
    match kafka.call(5, request) {
        Response::ListOffsets(response) => response.topics[0].partitions[0].offset,
        other => panic!("{other:?}"),
    }
}

/// Returns the compression codec of each batch in a response.
fn codecs(data: &PartitionData) -> Vec<Compression> {
    let mut rest = data.records.clone().into_bytes();
    let mut codecs = Vec::new();
    while !rest.is_empty() {
        let header = BatchHeader::parse(&rest).unwrap();
        codecs.push(header.compression);
        rest = rest.split_off(header.len);
    }
    codecs
}

#[test]
fn records_that_no_consumer_could_read_are_rejected_in_every_codec() {
    let (_rig, mut kafka) = start();
    kafka.topic("t");
    for codec in Compression::ALL {
        let valid = compressed(&["a", "b", "c"], codec);
        let garbage = vec![0x7F; valid.len() - 61];
        let request = produce_request(-1, "t", [(0, patched(&valid, 61, &garbage))]);
        let rejected = single_result(kafka.call(PRODUCE, request));
        let code = ErrorCode::from_i16(rejected.error_code);
        assert_eq!(code, ErrorCode::InvalidRecord, "{codec}");
        assert!(rejected.error_message.is_some());
        kafka.produce("t", 0, valid);
    }
    // The second of three records has the offset delta of the third.
    let second = patched(&batch(&["a", "b", "c"]), 61 + 8 + 3, &[4]);
    let rejected = single_result(kafka.call(PRODUCE, produce_request(-1, "t", [(0, second)])));
    let code = ErrorCode::from_i16(rejected.error_code);
    assert_eq!(code, ErrorCode::InvalidRecord);
    let indexes = rejected.record_errors.iter().map(|error| error.batch_index);
    assert_eq!(indexes.collect::<Vec<_>>(), [1]);
}

#[test]
fn a_record_is_found_by_its_timestamp_despite_a_wrong_batch_header() {
    let (_rig, mut kafka) = start();
    for codec in [Compression::None, Compression::Gzip] {
        let topic = codec.name();
        kafka.topic(topic);
        let no_max_timestamp = patched(&compressed(&["a", "b", "c"], codec), 35, &[0xFF; 8]);
        kafka.produce(topic, 0, no_max_timestamp.unwrap());
        let found = offset_at(&mut kafka, topic, base_time() + 1);
        assert_eq!(found, 1, "{codec}");
    }
}

#[test]
fn leader_only_acks_have_no_timeout() {
    let (_rig, mut kafka) = start();
    kafka.topic("t");
    for (offset, acks) in [1, -1, 1].into_iter().enumerate() {
        let request = ProduceRequest {
            timeout_ms: 0,
            ..produce_request(acks, "t", [(0, Some(batch(&["x"])))])
        };
        let stored = single_result(kafka.call(PRODUCE, request));
        assert_eq!((stored.error_code, stored.base_offset), (0, offset as i64));
    }
}

#[test]
fn a_retry_older_than_the_cached_batches_is_out_of_order() {
    let (_rig, mut kafka) = start();
    kafka.topic("t");
    let mut send = |sequence| {
        let batch = stamped(&["x"], stamp(0, sequence));
        let stored =
            single_result(kafka.call(PRODUCE, produce_request(-1, "t", [(0, Some(batch))])));
        ErrorCode::from_i16(stored.error_code)
    };
    for sequence in 0..7 {
        assert_eq!(send(sequence), ErrorCode::None);
    }
    assert_eq!(send(0), ErrorCode::OutOfOrderSequenceNumber);
    assert_eq!(send(7), ErrorCode::None);
}

#[test]
fn a_topic_stores_batches_in_its_codec_and_in_their_order() {
    let (_rig, mut kafka) = start();
    for codec in Compression::ALL {
        let topic = CompressionType::Codec(codec).name();
        create(&mut kafka, topic, &[("compression.type", topic)]);
        let mut expected = Vec::new();
        // Some batches are stored directly and others are processed off the shard. All are in
        // flight together.
        for sequence in 0..40 {
            let value = format!("{sequence} ").repeat(1 + sequence as usize * 50);
            let sent = Compression::ALL[sequence as usize % 5];
            let spec = BatchSpec {
                compression: sent,
                producer: Some(stamp(0, sequence)),
                ..BatchSpec::default()
            };
            let batch = keyed(&[(Some("key"), Some(&value))], &spec);
            kafka.send(PRODUCE, produce_request(-1, topic, [(0, Some(batch))]));
            expected.push(value);
        }
        for offset in 0..40 {
            let (_, response) = kafka.receive(ApiKey::Produce, PRODUCE);
            let stored = single_result(response);
            assert_eq!((stored.error_code, stored.base_offset), (0, offset));
        }
        let data = kafka.fetch(topic, 0, 0);
        let expected: Vec<&str> = expected.iter().map(String::as_str).collect();
        assert_eq!(records(&data), from(0, &expected));
        assert!(codecs(&data).iter().all(|stored| *stored == codec));
    }
}

#[test]
fn batches_that_expand_beyond_shard_memory_do_not_deadlock() {
    let rig = Rig::start_with(|config| config.shard_memory_bytes = ByteSize(2 << 20));
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    let plain = [
        ("compression.type", "uncompressed"),
        ("max.message.bytes", "8000000"),
    ];
    let topics = ["a", "b", "c"];
    for topic in topics {
        create(&mut kafka, topic, &plain);
    }
    let value = "x".repeat(3 << 20);
    let short = compressed(&[&value], Compression::Zstd);
    assert!(short.len() < 10_000);
    // A single request gets its response only after all partitions are stored.
    let request = || {
        let topic_data = |topic| produce_request(-1, topic, [(0, Some(short.clone()))]).topic_data;
        ProduceRequest {
            topic_data: topics.into_iter().flat_map(topic_data).collect(),
            ..produce_request(-1, "a", [])
        }
    };
    for _ in 0..3 {
        kafka.send(PRODUCE, request());
    }
    for offset in 0..3 {
        let (_, response) = kafka.receive(ApiKey::Produce, PRODUCE);
        for topic in produced(response).responses {
            let stored = &topic.partition_responses[0];
            assert_eq!((stored.error_code, stored.base_offset), (0, offset));
        }
    }
}

#[test]
fn a_producer_has_an_id_and_an_epoch_or_neither() {
    let (_rig, mut kafka) = start();
    for (id, epoch, transactional_id, code) in [
        (-1, -1, None, ErrorCode::None),
        (5, 0, None, ErrorCode::None),
        (-1, 0, None, ErrorCode::InvalidRequest),
        (5, -1, None, ErrorCode::InvalidRequest),
        (-1, -1, Some(String::new()), ErrorCode::InvalidRequest),
    ] {
        let request = InitProducerIdRequest {
            transactional_id,
            producer_id: id,
            producer_epoch: epoch,
            ..Default::default()
        };
        let Response::InitProducerId(response) = kafka.call(4, request) else {
            panic!("unexpected response");
        };
        assert_eq!(
            ErrorCode::from_i16(response.error_code),
            code,
            "{id} {epoch}"
        );
    }
}
