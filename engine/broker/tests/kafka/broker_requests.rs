//! Tests voter changes and the batched versions of AddPartitionsToTxn.

use millrace_kafka::*;
use millrace_model::{ErrorCode, TopicId};
use millrace_testkit::poll::eventually;
use millrace_testkit::transactional_producer::{Flow, Producer};

use crate::listeners::cluster::start_three;
use crate::logins::connect;
use crate::rig::Rig;

#[test]
fn each_transaction_of_a_batch_is_added_to_or_verified_separately() {
    let rig = Rig::start();
    let mut kafka = connect(&rig);
    kafka.topic("t");
    kafka.topic("u");
    let [a, b] = ["a", "b"].map(|id| Producer::begin(&mut kafka, id, Flow::Tv1));
    let entry =
        |producer: &Producer, verify_only, topics: [&str; 2]| AddPartitionsToTxnTransaction {
            transactional_id: producer.id.clone(),
            producer_id: producer.pid,
            producer_epoch: producer.epoch,
            verify_only,
            topics: topics
                .map(|name| AddPartitionsToTxnTopic {
                    name: name.to_owned(),
                    partitions: vec![0],
                })
                .into(),
        };
    let mut send = |version, transactions| -> Vec<ErrorCode> {
        let request = AddPartitionsToTxnRequest {
            transactions,
            ..Default::default()
        };
        let Response::AddPartitionsToTxn(response) = kafka.call(version, request) else {
            panic!("unexpected response");
        };
        let results = response.results_by_transaction.iter();
        assert!(
            results
                .clone()
                .map(|it| &it.transactional_id)
                .eq(["a", "b"])
        );
        let topics = results.flat_map(|it| &it.topic_results);
        topics
            .map(|it| ErrorCode::from_i16(it.results_by_partition[0].partition_error_code))
            .collect()
    };
    assert_eq!(
        send(
            4,
            vec![
                entry(&a, false, ["t", "t"]),
                entry(&b, false, ["t", "missing"])
            ]
        ),
        [
            ErrorCode::None,
            ErrorCode::None,
            ErrorCode::OperationNotAttempted,
            ErrorCode::UnknownTopicOrPartition
        ]
    );
    for (version, absent) in [
        (4, ErrorCode::InvalidTxnState),
        (5, ErrorCode::TransactionAbortable),
    ] {
        let entries = [&a, &b].map(|it| entry(it, true, ["t", "u"]));
        assert_eq!(
            send(version, entries.into()),
            [ErrorCode::None, absent, absent, absent]
        );
    }
}

#[test]
fn a_voter_is_removed_and_added_again() {
    let rigs = start_three(|config| config.controller_quorum_voter_target.0 = 0);
    let send = |version, request: Request| {
        ErrorCode::from_i16(match connect(&rigs[0]).call(version, request) {
            Response::AddRaftVoter(it) => it.error_code,
            Response::RemoveRaftVoter(it) => it.error_code,
            other => panic!("{other:?}"),
        })
    };
    let remove = || {
        send(
            0,
            RemoveRaftVoterRequest {
                voter_id: 3,
                ..Default::default()
            }
            .into(),
        )
    };
    let add = |change: fn(&mut AddRaftVoterRequest)| {
        let mut request = AddRaftVoterRequest {
            voter_id: 3,
            ..Default::default()
        };
        change(&mut request);
        send(1, request.into())
    };
    eventually("three voters", || add(|_| {}) == ErrorCode::DuplicateVoter);
    eventually("the removal", || remove() == ErrorCode::VoterNotFound);
    assert_eq!(
        add(|it| it.cluster_id = Some("other".to_owned())),
        ErrorCode::InconsistentClusterId
    );
    assert_eq!(add(|it| it.voter_id = 9), ErrorCode::BrokerIdNotRegistered);
    assert_eq!(
        [
            add(|it| it.voter_id = -1),
            add(|it| it.voter_directory_id = TopicId([1; 16])),
            add(|it| it.listeners.push(QuorumListener::default())),
        ],
        [ErrorCode::InvalidRequest; 3]
    );
    assert_eq!(remove(), ErrorCode::VoterNotFound);
    eventually("the addition", || add(|_| {}) == ErrorCode::None);
    assert_eq!(add(|_| {}), ErrorCode::DuplicateVoter);
}
