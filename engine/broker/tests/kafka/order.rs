//! Tests that the requests of a connection take effect in the order in which they were sent.

use millrace_engine::config::Cores;
use millrace_kafka::{
    ApiKey, CreatableTopic, CreatePartitionsRequest, CreatePartitionsTopic, CreateTopicsRequest,
    DeleteGroupsRequest, DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
    DeleteTopicsRequest, FetchRequest, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
    MetadataRequest, MetadataRequestTopic, OffsetCommitRequest, OffsetCommitRequestPartition,
    OffsetCommitRequestTopic, OffsetFetchRequest, OffsetFetchRequestTopic, Request, Response,
};
use millrace_model::ErrorCode;
use millrace_testkit::transactional_producer::{Flow, Producer};

use crate::client::{Kafka, batch, fetch_request, produce_request, records, single_result};
use crate::rig::Rig;

fn rig() -> Rig {
    Rig::start_with(|config| config.cores = Cores::Count(3.try_into().unwrap()))
}

fn connect(rig: &Rig) -> Kafka {
    Kafka::connect(rig.broker().kafka().unwrap())
}

fn pipeline(kafka: &mut Kafka, requests: Vec<(i16, Request)>) -> Vec<Response> {
    let send = |(version, request): (i16, Request)| {
        let api = request.api();
        kafka.send(version, request);
        (api, version)
    };
    let sent: Vec<(ApiKey, i16)> = requests.into_iter().map(send).collect();
    let receive = |(api, version)| kafka.receive(api, version).1;
    sent.into_iter().map(receive).collect()
}

#[rustfmt::skip]
fn commit(group: &str, topic: &str, committed_offset: i64) -> (i16, Request) {
    let partitions = vec![OffsetCommitRequestPartition { committed_offset, ..Default::default() }];
    let topics = vec![OffsetCommitRequestTopic { name: topic.into(), partitions, ..Default::default() }];
    (8, OffsetCommitRequest { group_id: group.into(), generation_id_or_member_epoch: -1, topics, ..Default::default() }.into())
}

#[rustfmt::skip]
fn fetch_offset(group: &str, topic: &str) -> (i16, Request) {
    let topics = Some(vec![OffsetFetchRequestTopic { name: topic.into(), partition_indexes: vec![0] }]);
    (7, OffsetFetchRequest { group_id: group.into(), topics, ..Default::default() }.into())
}

/// Returns a request about the topic and the group that are called `name`.
#[rustfmt::skip]
fn random_request(random: &mut fastrand::Rng, name: &str, step: i64) -> (i16, Request) {
    let (topic, partition_index, timeout_ms) = (name.to_owned(), random.i32(0..2), 20_000);
    match random.u8(0..16) {
        0..=1 => (7, CreateTopicsRequest { topics: vec![CreatableTopic { name: topic, num_partitions: 1, replication_factor: 1, ..Default::default() }], timeout_ms, ..Default::default() }.into()),
        2 => (5, DeleteTopicsRequest { topic_names: vec![topic], timeout_ms, ..Default::default() }.into()),
        3 => (3, CreatePartitionsRequest { topics: vec![CreatePartitionsTopic { name: topic, count: 2, assignments: None }], timeout_ms, ..Default::default() }.into()),
        4..=6 => (9, produce_request(-1, name, [(partition_index, Some(batch(&[&step.to_string()])))]).into()),
        7 => (12, FetchRequest { max_wait_ms: 0, ..fetch_request(name, [(partition_index, 0)]) }.into()),
        8 => (7, ListOffsetsRequest { replica_id: -1, topics: vec![ListOffsetsTopic { name: topic, partitions: vec![ListOffsetsPartition { partition_index, timestamp: random.i64(-2..0), ..Default::default() }] }], ..Default::default() }.into()),
        9 => (2, DeleteRecordsRequest { topics: vec![DeleteRecordsTopic { name: topic, partitions: vec![DeleteRecordsPartition { partition_index, offset: -1 }] }], timeout_ms }.into()),
        10 => (12, MetadataRequest { topics: Some(vec![MetadataRequestTopic { name: Some(topic), ..Default::default() }]), allow_auto_topic_creation: false, ..Default::default() }.into()),
        11..=13 => commit(name, name, step),
        14 => fetch_offset(name, name),
        _ => (2, DeleteGroupsRequest { groups_names: vec![topic] }.into()),
    }
}

/// Returns the error code and the result of a response, without names and IDs.
#[rustfmt::skip]
fn outcome(response: Response) -> (i16, String) {
    match response {
        Response::CreateTopics(it) => (it.topics[0].error_code, "create".into()),
        Response::DeleteTopics(it) => (it.responses[0].error_code, "delete".into()),
        Response::CreatePartitions(it) => (it.results[0].error_code, "add partitions".into()),
        Response::Produce(_) => { let it = single_result(response); (it.error_code, format!("produce {}", it.base_offset)) }
        Response::Fetch(it) => { let it = &it.responses[0].partitions[0]; (it.error_code, format!("fetch {:?}", records(it))) }
        Response::ListOffsets(it) => { let it = &it.topics[0].partitions[0]; (it.error_code, format!("offset {}", it.offset)) }
        Response::DeleteRecords(it) => { let it = &it.topics[0].partitions[0]; (it.error_code, format!("start {}", it.low_watermark)) }
        Response::Metadata(it) => (it.topics[0].error_code, format!("{} partitions", it.topics[0].partitions.len())),
        Response::OffsetCommit(it) => (it.topics[0].partitions[0].error_code, "commit".into()),
        Response::OffsetFetch(it) => (it.error_code, format!("committed {}", it.topics[0].partitions[0].committed_offset)),
        Response::DeleteGroups(it) => (it.results[0].error_code, "delete group".into()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn pipelined_requests_have_the_results_of_sequential_ones() {
    let rig = rig();
    let mut kafka = connect(&rig);
    for seed in 0..12 {
        let requests = |name: String| -> Vec<_> {
            let mut random = fastrand::Rng::with_seed(seed);
            let request = |step| random_request(&mut random, &name, step);
            (0..40).map(request).collect()
        };
        let pipelined = pipeline(&mut kafka, requests(format!("pipelined-{seed}")));
        let sequential = requests(format!("sequential-{seed}"));
        for (step, ((version, request), pipelined)) in
            sequential.into_iter().zip(pipelined).enumerate()
        {
            let sequential = outcome(kafka.call(version, request));
            assert_eq!(outcome(pipelined), sequential, "seed {seed}, step {step}");
        }
    }
}

#[test]
fn the_last_pipelined_commit_wins_while_the_coordinator_is_created_or_loaded() {
    let mut rig = rig();
    connect(&rig).topic("t");
    for round in 0..3 {
        let (groups, last) = (["a", "b", "c", "d"], 20 * (round + 1));
        let mut connections = groups.map(|group| (group, connect(&rig)));
        std::thread::scope(|scope| {
            for (group, kafka) in &mut connections {
                scope.spawn(move || {
                    let commits = (last - 19..=last).map(|offset| commit(group, "t", offset));
                    let requests = commits.chain([fetch_offset(group, "t")]).collect();
                    let fetched = pipeline(kafka, requests).pop().unwrap();
                    assert_eq!(outcome(fetched), (0, format!("committed {last}")));
                });
            }
        });
        rig.shut_down();
        rig.restart();
    }
}

#[test]
fn a_batch_does_not_overtake_the_first_batch_of_a_transaction() {
    let rig = rig();
    let mut kafka = connect(&rig);
    kafka.topic("t");
    let mut producer = Producer::begin(&mut kafka, "id", Flow::Tv2);
    let mut transactional = produce_request(-1, "t", [(0, Some(producer.batch(&["first"])))]);
    transactional.transactional_id = Some("id".to_owned());
    let plain = produce_request(-1, "t", [(0, Some(batch(&["second"])))]);
    let requests = vec![(12, transactional.into()), (12, plain.into())];
    let outcomes = pipeline(&mut kafka, requests).into_iter().map(outcome);
    let expected = ["produce 0", "produce 1"].map(|it| (ErrorCode::None as i16, it.to_owned()));
    assert_eq!(outcomes.collect::<Vec<_>>(), expected);
}
