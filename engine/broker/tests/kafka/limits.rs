//! Tests more topics and longer settings than earlier releases allowed, on a broker that is not
//! configured for them.

use millrace_kafka::{
    CreatableTopic, CreateTopicsRequest, DeleteTopicsRequest, MetadataRequest, Response,
};
use millrace_model::ErrorCode;

use crate::client::{Kafka, batch, metadata};
use crate::rig::Rig;

fn connect(rig: &Rig) -> Kafka {
    Kafka::connect(rig.broker().kafka().unwrap())
}

fn topic_count(kafka: &mut Kafka) -> usize {
    let request = MetadataRequest {
        topics: None,
        ..MetadataRequest::default()
    };
    metadata(kafka.call(9, request)).topics.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn more_topics_than_fit_a_native_message_are_created_listed_and_deleted() {
    let mut rig = Rig::start();
    let mut kafka = connect(&rig);
    let names: Vec<String> = (0..15_000).map(|number| format!("{number:0249}")).collect();
    for names in names.chunks(1_000) {
        let topic = |name: &String| CreatableTopic {
            name: name.clone(),
            num_partitions: 1,
            replication_factor: 1,
            ..CreatableTopic::default()
        };
        let request = CreateTopicsRequest {
            topics: names.iter().map(topic).collect(),
            ..CreateTopicsRequest::default()
        };
        let Response::CreateTopics(response) = kafka.call(4, request) else {
            panic!("unexpected response");
        };
        let created = response.topics.iter().filter(|it| it.error_code == 0);
        assert!(created.map(|it| &it.name).eq(names));
    }
    kafka.produce(&names[14_999], 0, batch(&["kept"]));
    rig.shut_down();
    rig.restart();
    let mut kafka = connect(&rig);
    assert_eq!(topic_count(&mut kafka), names.len());
    let native = rig.client().await.metadata(None).await.unwrap();
    assert!(native.topics.iter().map(|it| &it.name).eq(&names));
    for names in names.chunks(1_000) {
        let request = DeleteTopicsRequest {
            topic_names: names.to_vec(),
            ..DeleteTopicsRequest::default()
        };
        kafka.call(4, request);
    }
    assert_eq!(topic_count(&mut kafka), 0);
    // The one log was not opened after the restart.
    let logs = rig.data_dir().join("logs");
    for _ in 0..3_000 {
        let mut entries = logs.read_dir().unwrap();
        if entries.all(|it| it.unwrap().file_name() == "postponed") {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    panic!("the log of a deleted topic is left");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_list_of_throttled_replicas_may_be_as_long_as_in_kafka() {
    const NAME: &str = "leader.replication.throttled.replicas";
    let mut rig = Rig::start();
    let client = rig.client().await;
    let list = |partitions: u32| {
        let replicas = (0..partitions).rev().map(|it| format!("{it}:1"));
        replicas.collect::<Vec<_>>().join(",")
    };
    let (longest, too_long) = (list(4_839), list(4_840));
    assert!(longest.len() <= 32_767 && too_long.len() > 32_767);
    client
        .create_topic("t", None, &[(NAME, &longest)])
        .await
        .unwrap();
    for rejected in [too_long, format!("{longest}x")] {
        let error = client
            .alter_topic("t", None, &[(NAME, Some(&rejected))])
            .await
            .unwrap_err();
        assert_eq!(error.code(), ErrorCode::InvalidConfig);
        assert!(error.to_string().len() < 1_000);
    }
    rig.shut_down();
    rig.restart();
    let topic = rig.client().await.describe_topic("t").await.unwrap();
    let setting = topic.configs.iter().find(|it| it.name == NAME);
    assert_eq!(setting.unwrap().value, longest);
}
