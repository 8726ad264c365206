//! Tests that the control requests of a connection take effect in the order of their streams.

use millrace_client::Offset;
use millrace_engine::config::Cores;
use millrace_wire::{
    CommitOffset, CommittedOffset, GroupCommit, GroupRequest, GroupResponse, NO_EPOCH, Request,
    Response, StreamKind, encode,
};

use crate::raw::{Raw, Stream};
use crate::rig::Rig;

fn rig() -> Rig {
    Rig::start_with(|config| config.cores = Cores::Count(3.try_into().unwrap()))
}

async fn connect(rig: &Rig) -> Raw {
    Raw::connect(rig.addr(), 0, rig.broker().shards().get()).await
}

async fn response(mut stream: Stream) -> Response {
    stream.message().await.unwrap().1
}

async fn pipeline(raw: &Raw, requests: impl IntoIterator<Item = Request>) -> Vec<Response> {
    let (mut streams, mut responses) = (Vec::new(), Vec::new());
    for request in requests {
        streams.push(raw.open(StreamKind::Control, &request).await);
    }
    for stream in streams {
        responses.push(response(stream).await);
    }
    responses
}

fn create(name: &str) -> Request {
    Request::CreateTopic {
        name: name.to_owned(),
        partitions: Some(1),
        replication: None,
        configs: Vec::new(),
    }
}

fn commit(group: &str, offset: u64) -> Request {
    Request::Group(Box::new(GroupRequest::Commit(GroupCommit {
        group: group.to_owned(),
        member: String::new(),
        epoch: NO_EPOCH,
        instance: None,
        offsets: vec![CommitOffset {
            topic: "t".to_owned(),
            partition: 0,
            committed: CommittedOffset {
                offset: Offset(offset),
                leader_epoch: None,
                metadata: String::new(),
            },
        }],
    })))
}

fn fetch_offsets(group: &str) -> Request {
    Request::Group(Box::new(GroupRequest::FetchOffsets {
        group: group.to_owned(),
        partitions: None,
    }))
}

/// Returns a request about the topic or the group that is called `name`.
fn random_request(random: &mut fastrand::Rng, name: &str, step: u32) -> Request {
    let name = name.to_owned();
    match random.u8(0..12) {
        0..=1 => create(&name),
        2 => Request::DeleteTopic { name },
        3 => Request::AlterTopic {
            name,
            partitions: Some(step + 1),
            configs: Vec::new(),
        },
        4 => Request::DescribeTopic { name },
        5 => Request::Metadata { topics: None },
        6..=8 => commit(&name, step.into()),
        9 => fetch_offsets(&name),
        10 => Request::Group(Box::new(GroupRequest::List)),
        _ => Request::Group(Box::new(GroupRequest::Delete { group: name })),
    }
}

/// Returns what a response says about the topic or the group that is called `name`.
fn outcome(response: Response, name: &str) -> String {
    match response {
        Response::Error(error) => format!("error {}", error.code),
        Response::TopicCreated(_) | Response::Done => "done".to_owned(),
        Response::Topic(topic) => format!("{} partitions", topic.partitions.len()),
        Response::Metadata(metadata) => {
            let topic = metadata.topics.iter().find(|it| it.name == name);
            format!("{:?} partitions", topic.map(|it| it.leaders.len()))
        }
        Response::Group(response) => match *response {
            GroupResponse::Listed(all) => all.iter().any(|it| it.group == name).to_string(),
            GroupResponse::Offsets(offsets) => {
                let committed = offsets.into_iter().filter_map(|it| it.committed);
                format!("{:?}", committed.map(|it| it.offset.0).collect::<Vec<_>>())
            }
            other => format!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_requests_have_the_results_of_sequential_ones() {
    let rig = rig();
    let raw = connect(&rig).await;
    raw.request(&create("t")).await;
    for seed in 0..12 {
        let requests = |name: &str| -> Vec<_> {
            let mut random = fastrand::Rng::with_seed(seed);
            let request = |step| random_request(&mut random, name, step);
            (0..30).map(request).collect()
        };
        let (first, second) = (format!("concurrent-{seed}"), format!("sequential-{seed}"));
        let concurrent = pipeline(&raw, requests(&first)).await;
        for (step, (request, concurrent)) in requests(&second).iter().zip(concurrent).enumerate() {
            let sequential = outcome(raw.request(request).await, &second);
            assert_eq!(
                outcome(concurrent, &first),
                sequential,
                "seed {seed}, step {step}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_concurrent_commit_wins_while_the_coordinator_is_created_or_loaded() {
    let mut rig = rig();
    connect(&rig).await.request(&create("t")).await;
    for round in 0..3 {
        let (raw, last) = (connect(&rig).await, 20 * (round + 1));
        let groups = ["a", "b", "c", "d"];
        let commits = (last - 19..=last).flat_map(|offset| groups.map(|it| commit(it, offset)));
        let mut responses = pipeline(&raw, commits.chain(groups.map(fetch_offsets))).await;
        for fetched in responses.split_off(responses.len() - groups.len()) {
            assert_eq!(outcome(fetched, ""), format!("[{last}]"));
        }
        drop(raw);
        rig.shut_down();
        rig.restart();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_waits_for_an_earlier_one_whose_packets_are_late() {
    let rig = rig();
    let raw = connect(&rig).await;
    let bytes = encode(StreamKind::Control, &create("t")).unwrap();
    let mut late = raw.open_with(&bytes[..1]).await;
    let delete = Request::DeleteTopic { name: "t".into() };
    let delete = raw.open(StreamKind::Control, &delete).await;
    // This request waits for no other, and its response shows that the deletion has arrived.
    raw.request(&Request::Introduce {
        client_id: "c".into(),
    })
    .await;
    late.send.write_all(&bytes[1..]).await.unwrap();
    assert_eq!(outcome(response(late).await, "t"), "done");
    assert_eq!(outcome(response(delete).await, "t"), "done");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_is_abandoned_before_its_turn_has_no_effect() {
    let rig = rig();
    let raw = connect(&rig).await;
    let _silent = raw.open_with(&[]).await;
    let mut abandoned = raw.open(StreamKind::Control, &create("t")).await;
    abandoned.recv.stop(0_u32.into()).unwrap();
    assert_eq!(outcome(raw.request(&create("t")).await, "t"), "done");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_without_a_message_loses_its_place() {
    let rig = rig();
    let raw = connect(&rig).await;
    let _silent = raw.open_with(&[]).await;
    assert_eq!(outcome(raw.request(&create("t")).await, "t"), "done");
}
