//! Kafka requests for a topic with delayed delivery and one partition.

use bytes::Bytes;
use millrace_kafka::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, Response};
use millrace_model::delay_headers::DELIVER_AFTER;
use millrace_model::{BatchBuilder, BatchSpec, Header, Timestamp};

use crate::client::{Kafka, base_time, records};
use crate::poll::eventually;
use crate::transactional_producer::{UNCOMMITTED, read};

pub const TOPIC: &str = "t";
pub const YEAR_MS: u64 = 365 * 24 * 3_600_000;

/// Creates the topic, with delays of up to a year.
pub fn create(kafka: &mut Kafka, settings: &[(&str, &str)]) {
    let settings = settings
        .iter()
        .chain(&[("delivery.delay.max.ms", "365 days")]);
    let configs = settings.map(|(name, value)| CreatableTopicConfig {
        name: (*name).to_owned(),
        value: Some((*value).to_owned()),
    });
    let request = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: TOPIC.to_owned(),
            num_partitions: 1,
            replication_factor: -1,
            configs: configs.collect(),
            ..CreatableTopic::default()
        }],
        timeout_ms: 60_000,
        validate_only: false,
    };
    let Response::CreateTopics(created) = kafka.call(7, request) else {
        panic!("unexpected response");
    };
    assert_eq!(created.topics[0].error_code, 0, "{created:?}");
}

/// Appends a record with these headers.
pub fn append(builder: &mut BatchBuilder, value: &str, headers: &[(&str, &str)]) {
    let headers = headers.iter().map(|(key, value)| Header {
        key: key.as_bytes(),
        value: Some(value.as_bytes()),
    });
    builder
        .append(
            None,
            Some(value.as_bytes()),
            headers,
            Timestamp(base_time()),
        )
        .unwrap();
}

/// Returns a builder with values and their delays in milliseconds. A delay of 0 has no header.
pub fn builder(records: impl IntoIterator<Item = (impl AsRef<str>, u64)>) -> BatchBuilder {
    let mut builder = BatchBuilder::new();
    for (value, delay) in records {
        let text = delay.to_string();
        let header = (delay > 0).then_some((DELIVER_AFTER, text.as_str()));
        append(&mut builder, value.as_ref(), header.as_slice());
    }
    builder
}

/// Returns an uncompressed batch; see [`builder`].
pub fn delayed(records: impl IntoIterator<Item = (impl AsRef<str>, u64)>) -> Bytes {
    builder(records)
        .build(&BatchSpec::default())
        .unwrap()
        .into()
}

/// Returns the visible values from an offset on, once there are at least `count`.
pub fn visible(kafka: &mut Kafka, from: u64, count: usize) -> Vec<String> {
    let mut values = Vec::new();
    eventually("the records", || {
        loop {
            let next = from + values.len() as u64;
            let next_records = records(&read(kafka, TOPIC, next.cast_signed(), UNCOMMITTED));
            if next_records.is_empty() {
                break values.len() >= count;
            }
            values.extend(
                next_records
                    .into_iter()
                    .filter(|it| it.0 >= next)
                    .map(|it| it.1),
            );
        }
    });
    values
}
