//! A request that handles many items pauses at least once for every few thousand of them.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use millrace_engine::config::Cores;
use millrace_engine::metrics::Counter;
use millrace_kafka::{
    ApiKey, ConsumerGroupDescribeRequest, CreatableTopic, CreateTopicsRequest, DeleteGroupsRequest,
    DescribeConfigsRequest, DescribeConfigsResource, DescribeGroupsRequest, DescribeLogDirsRequest,
    DescribeTransactionsRequest, ElectLeadersRequest, FindCoordinatorRequest,
    InitProducerIdRequest, ListGroupsRequest, ListPartitionReassignmentsRequest,
    ListTransactionsRequest, MetadataRequest, OffsetCommitRequest, OffsetCommitRequestPartition,
    OffsetCommitRequestTopic, OffsetFetchRequest, OffsetFetchRequestGroup, Request, Response,
};
use millrace_testkit::client::Kafka;

use crate::rig::Rig;

/// The number of items of each kind. It is large enough that responses are encoded off the shard.
const ITEMS: usize = 5000;

/// The maximum items between two pauses: one slice, plus the items of one topic or coordinator.
const MAX_ITEMS: usize = 1600;

fn names(prefix: &str) -> Vec<String> {
    (0..ITEMS).map(|at| format!("{prefix}-{at}")).collect()
}

fn pipeline(kafka: &mut Kafka, api: ApiKey, version: i16, requests: Vec<Request>) {
    for chunk in requests.chunks(60) {
        for request in chunk {
            kafka.send(version, request.clone());
        }
        for _ in chunk {
            kafka.receive(api, version);
        }
    }
}

fn populated_rig() -> (Rig, Kafka) {
    let rig = Rig::start_with(|config| {
        config.cores = Cores::Count(1.try_into().unwrap());
        config.offsets_topic_num_partitions = 10.try_into().unwrap();
        config.transaction_state_log_num_partitions = 10.try_into().unwrap();
    });
    let mut kafka = Kafka::connect(rig.broker().kafka().unwrap());
    let topic = |at| CreatableTopic {
        name: format!("t{at}"),
        num_partitions: 500,
        replication_factor: 1,
        ..Default::default()
    };
    let create = CreateTopicsRequest {
        topics: (0..ITEMS / 500).map(topic).collect(),
        timeout_ms: 60_000,
        ..Default::default()
    };
    kafka.call(7, create);
    let commit = |group_id| OffsetCommitRequest {
        group_id,
        generation_id_or_member_epoch: -1,
        topics: vec![OffsetCommitRequestTopic {
            name: "t0".to_owned(),
            partitions: vec![OffsetCommitRequestPartition::default()],
            ..Default::default()
        }],
        ..Default::default()
    };
    let commits = names("group").into_iter().map(|it| commit(it).into());
    pipeline(&mut kafka, ApiKey::OffsetCommit, 8, commits.collect());
    let find = FindCoordinatorRequest {
        key: "id-0".to_owned(),
        key_type: 1,
        ..Default::default()
    };
    kafka.call(3, find);
    let init = |id| InitProducerIdRequest {
        transactional_id: Some(id),
        transaction_timeout_ms: 60_000,
        ..Default::default()
    };
    let inits = names("id").into_iter().map(|it| init(it).into());
    pipeline(&mut kafka, ApiKey::InitProducerId, 4, inits.collect());
    (rig, kafka)
}

#[rustfmt::skip]
fn large_requests() -> Vec<(i16, Request)> {
    let offsets = |group_id| OffsetFetchRequestGroup { group_id, topics: None, ..Default::default() };
    let configs = |resource_name| DescribeConfigsResource { resource_type: 2, resource_name, ..Default::default() };
    vec![
        (12, MetadataRequest { topics: None, ..Default::default() }.into()),
        (4, DescribeLogDirsRequest { topics: None }.into()),
        (0, ListPartitionReassignmentsRequest { topics: None, ..Default::default() }.into()),
        (2, ElectLeadersRequest { topic_partitions: None, ..Default::default() }.into()),
        (4, DescribeConfigsRequest { resources: names("t").into_iter().map(configs).collect(), ..Default::default() }.into()),
        (4, FindCoordinatorRequest { coordinator_keys: names("group"), ..Default::default() }.into()),
        (4, ListGroupsRequest::default().into()),
        (5, DescribeGroupsRequest { groups: names("group"), ..Default::default() }.into()),
        (0, ConsumerGroupDescribeRequest { group_ids: names("group"), ..Default::default() }.into()),
        (8, OffsetFetchRequest { groups: names("group").into_iter().map(offsets).collect(), ..Default::default() }.into()),
        (2, DeleteGroupsRequest { groups_names: names("unknown") }.into()),
        (0, ListTransactionsRequest::default().into()),
        (0, DescribeTransactionsRequest { transactional_ids: names("id") }.into()),
    ]
}

fn get(rig: &Rig, path: &str) -> String {
    let mut http = TcpStream::connect(rig.broker().http().unwrap()).unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
    http.write_all(request.as_bytes()).unwrap();
    let mut text = String::new();
    http.read_to_string(&mut text).unwrap();
    assert!(text.starts_with("HTTP/1.1 200"), "{path}: {text}");
    text
}

fn assert_yields<T>(rig: &Rig, label: &str, send: impl FnOnce() -> T) -> T {
    let before = rig.broker().count(Counter::ListingPauses);
    let response = send();
    let pauses = rig.broker().count(Counter::ListingPauses) - before;
    assert!(pauses >= (ITEMS / MAX_ITEMS) as u64, "{label}: {pauses}");
    response
}

#[test]
fn large_requests_yield_and_get_complete_responses() {
    let (rig, mut kafka) = populated_rig();
    for (version, request) in large_requests() {
        let name = request.api().name();
        let entries = match assert_yields(&rig, name, || kafka.call(version, request)) {
            Response::ListGroups(it) => it.groups.len(),
            Response::DescribeGroups(it) => it.groups.len(),
            Response::ListTransactions(it) => it.transaction_states.len(),
            Response::DescribeLogDirs(it) => {
                let topics = it.results[0].topics.iter();
                let topics = topics.filter(|topic| topic.name.starts_with('t'));
                topics.map(|topic| topic.partitions.len()).sum()
            }
            _ => continue,
        };
        assert_eq!(entries, ITEMS, "{name}");
    }
    for path in ["/metrics", "/api/v1/cluster", "/api/v1/groups"] {
        assert_yields(&rig, path, || get(&rig, path));
    }
    let page = get(&rig, "/api/v1/groups?limit=1");
    assert!(page.contains(&format!("\"total\":{ITEMS}")), "{page}");
}
