//! Tests that clients can see `__consumer_offsets` but cannot modify it.

use millrace_client::{
    Acks, Client, ClientError, ConnectOptions, ErrorCode, LogId, PartitionId, Trust,
};
use millrace_kafka::{MetadataRequest, Response};
use millrace_net::tls::ServerIdentity;

use super::rig::Rig;

#[test]
fn the_offsets_topic_is_created_on_first_use_and_is_internal() {
    let rig = Rig::start_with(&[("offsets.topic.num.partitions", "5")]);
    let mut kafka = rig.kafka();
    let mut internal = || {
        let request = MetadataRequest {
            topics: None,
            ..MetadataRequest::default()
        };
        let Response::Metadata(response) = kafka.call(9, request) else {
            panic!("unexpected response");
        };
        let topics = response.topics.into_iter();
        let internal = topics.filter(|topic| topic.is_internal);
        let internal: Vec<_> = internal
            .map(|topic| (topic.name.unwrap(), topic.partitions.len()))
            .collect();
        internal
    };
    assert!(internal().is_empty());
    let mut other = rig.kafka();
    other.auto_create_topic("t");
    other.commit("g", "t", &[(0, 1)]);
    assert_eq!(internal(), [("__consumer_offsets".to_owned(), 5)]);
}

/// Uses the native protocol, whose requests reach the same registry as Kafka requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_cannot_modify_the_offsets_topic() {
    let rig = Rig::start();
    let identity = ServerIdentity::in_data_dir(&rig.data_dir()).unwrap();
    let trust = Trust::Fingerprint(identity.fingerprint().0);
    let options = ConnectOptions::new(rig.quic_address(), trust);
    let client = Client::connect(options).await.unwrap();
    let name = "__consumer_offsets";
    assert_rejected(client.create_topic(name, Some(1), &[]).await);
    tokio::task::block_in_place(|| {
        let mut kafka = rig.kafka();
        kafka.auto_create_topic("t");
        kafka.commit("g", "t", &[(0, 1)]);
    });
    assert_rejected(client.delete_topic(name).await);
    assert_rejected(client.alter_topic(name, Some(99), &[]).await);
    let log = LogId {
        topic: client.topic(name).await.unwrap().id,
        partition: PartitionId(0),
    };
    assert_rejected(client.produce_stream(log, Acks::All).await);
    assert_rejected(client.delete_records(log, None).await);
}

fn assert_rejected<T>(result: Result<T, ClientError>) {
    let error = result.err().unwrap();
    assert_eq!(error.code(), ErrorCode::InvalidTopicException, "{error}");
}
