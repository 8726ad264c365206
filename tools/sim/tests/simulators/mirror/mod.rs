//! Mirrors a simulated cluster into another.

mod account;
mod commands;
mod damage;
mod faulty_source;
mod histories;
mod scenarios;

use std::time::Duration;

use millrace_console::mirror::{
    Account, MirrorAction, MirrorPlan, MirrorRequest, MirrorStatus, Outcome, Promotion, Selection,
    TopicStatus, Verification,
};
use millrace_kafka::{
    FetchPartition, FetchRequest, FetchTopic, FindCoordinatorRequest, OffsetCommitRequest,
    OffsetCommitRequestPartition, OffsetCommitRequestTopic, OffsetFetchRequest, PartitionData,
    PartitionProduceData, ProduceRequest, Response, TopicProduceData,
};
use millrace_model::{BatchBuilder, BatchHeader, BatchSpec, ErrorCode, ProducerStamp, Timestamp};
use millrace_sim::brokers::tiering::Script;
use serde::de::DeserializeOwned;

const SECOND: Duration = Duration::from_secs(1);
const GROUP: &str = "billing";

/// A source, and the cluster that mirrors its topic.
struct Pair {
    source: Script,
    target: Script,
}

impl Pair {
    /// Starts both clusters. The source's broker 1 is its only voter, and has no replica.
    fn start(seed: u64, settings: &[(&str, &str)], broker_settings: &str) -> Self {
        let untiered = [
            ("remote.storage.enable", "false"),
            ("local.retention.ms", "-2"),
        ];
        let settings = [&untiered, settings].concat();
        let [source, target] = Script::start_pair(seed, &[2, 3, 4], &settings, broker_settings);
        Self { source, target }
    }

    fn create(&self, settings: &[(&str, &str)]) -> MirrorPlan {
        let settings = settings
            .iter()
            .map(|&(name, value)| (name.into(), value.into()));
        let selection = Selection {
            topics: ".*".into(),
            groups: ".*".into(),
            settings: settings.collect(),
            ..Selection::default()
        };
        self.define(selection, false, false)
    }

    fn define(&self, selection: Selection, adds: bool, dry_run: bool) -> MirrorPlan {
        self.send(MirrorAction::Define {
            selection,
            adds,
            adopts: false,
            dry_run,
        })
    }

    fn account(&self) -> Account {
        self.send(MirrorAction::Account)
    }

    /// Checks that a verification and the status have this finding.
    #[track_caller]
    fn assert_finding(&self, outcome: Outcome, text: &str) {
        let verified = self.account();
        let status: MirrorStatus = self.send(MirrorAction::Status { after: None });
        for account in [verified, status.account.unwrap()] {
            let mut findings = account.findings.iter();
            let is_found = findings.any(|it| it.outcome == outcome && it.message.contains(text));
            assert!(is_found, "{account:?}");
        }
    }

    fn try_send<T: DeserializeOwned>(&self, action: MirrorAction) -> Result<T, ErrorCode> {
        let (mirror, topics) = ("old".to_owned(), None);
        let request = serde_json::to_string(&MirrorRequest {
            mirror,
            topics,
            action,
        });
        let response = self.target.mirror(request.unwrap())?;
        Ok(serde_json::from_str(&response).unwrap())
    }

    #[track_caller]
    fn send<T: DeserializeOwned>(&self, action: MirrorAction) -> T {
        self.try_send(action).unwrap()
    }

    fn status(&self) -> TopicStatus {
        let status: MirrorStatus = self.send(MirrorAction::Status { after: None });
        status.topics.into_iter().next().unwrap_or_default()
    }

    #[track_caller]
    fn wait_for_status(&self, condition: impl Fn(&TopicStatus) -> bool) -> TopicStatus {
        let mut status = self.status();
        for _ in 0..400 {
            if condition(&status) {
                return status;
            }
            self.target.advance(SECOND / 4);
            status = self.status();
        }
        panic!("the status stays {status:?}");
    }

    #[track_caller]
    fn wait_until_caught_up(&self) -> TopicStatus {
        self.wait_for_status(|it| it.lag == Some(0) && it.problem.is_none())
    }

    fn promote(&self) -> Promotion {
        let (mut seal_at, mut promotion) = (None, Promotion::default());
        self.target.until("the topic is sealed", || {
            promotion = self.send(MirrorAction::Promote { seal_at });
            seal_at = Some(promotion.source_ends).filter(|_| promotion.waiting.is_none());
            self.target.advance(SECOND / 10);
            promotion.is_sealed
        });
        self.wait_for_status(|it| it.state == "promoted");
        promotion
    }

    fn verify(&self) -> Verification {
        let (topic, partition, from) = (Script::TOPIC.to_owned(), 0, 0);
        self.send(MirrorAction::Verify {
            topic,
            partition,
            from,
        })
    }

    /// Checks that both leaders serve the same batches, except for their leader epochs.
    #[track_caller]
    fn assert_equal(&self) {
        let [source, target] = [&self.source, &self.target].map(|it| batches(it, bounds(it).0));
        assert_eq!(source, target);
        assert_eq!(bounds(&self.source), bounds(&self.target));
    }
}

/// Returns the leader, once it knows that it leads.
fn leader(cluster: &Script) -> u32 {
    let is_leader = |broker: &u32| {
        let leader = cluster.view(*broker).and_then(|it| it.state.leader);
        leader.is_some_and(|it| it.0 == *broker)
    };
    let brokers = || 1..=cluster.broker_count();
    cluster.until("one broker leads", || {
        brokers().filter(is_leader).count() == 1
    });
    brokers().find(is_leader).unwrap()
}

/// Sends a `read_uncommitted` fetch to the leader, until it is served or out of range.
fn fetch(cluster: &Script, from: u64) -> PartitionData {
    let request = FetchRequest {
        topics: vec![FetchTopic {
            topic: Script::TOPIC.into(),
            partitions: vec![FetchPartition {
                fetch_offset: from.cast_signed(),
                partition_max_bytes: 1 << 20,
                ..FetchPartition::default()
            }],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    };
    let mut data = PartitionData::default();
    cluster.until("a fetch is served", || {
        let Response::Fetch(mut response) = cluster.call(leader(cluster), 12, request.clone())
        else {
            unreachable!();
        };
        data = response.responses.remove(0).partitions.remove(0);
        [ErrorCode::None, ErrorCode::OffsetOutOfRange]
            .contains(&ErrorCode::from_i16(data.error_code))
    });
    data
}

/// Returns the log start offset and the high watermark.
fn bounds(cluster: &Script) -> (u64, u64) {
    let end = || cluster.view(leader(cluster)).unwrap().high_watermark.0;
    let mut data = PartitionData::default();
    cluster.until("the end is readable", || {
        data = fetch(cluster, end());
        data.error_code == 0 && data.high_watermark >= 0
    });
    (data.log_start_offset as u64, data.high_watermark as u64)
}

/// Returns the offset and the CRC of each batch with records.
fn batches(cluster: &Script, mut from: u64) -> Vec<(u64, u32)> {
    let (mut found, end) = (Vec::new(), bounds(cluster).1);
    cluster.until("all batches are read", || {
        let records = fetch(cluster, from).records.into_bytes();
        let mut rest = &records[..];
        while let Ok(header) = BatchHeader::parse(rest) {
            found.extend((header.record_count > 0).then_some((header.base_offset.0, header.crc)));
            from = header.base_offset.0 + u64::from(header.last_offset_delta) + 1;
            rest = &rest[header.len..];
        }
        from >= end
    });
    found
}

/// Sends one record to the leader once, and returns its offset.
fn produce(
    cluster: &Script,
    key: &str,
    value: Option<&[u8]>,
    producer: Option<ProducerStamp>,
) -> Result<u64, ErrorCode> {
    let mut batch = BatchBuilder::new();
    batch
        .append(Some(key.as_bytes()), value, [], Timestamp::NONE)
        .unwrap();
    let batch = batch.build(&BatchSpec {
        producer,
        ..BatchSpec::default()
    });
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: 2_000,
        topic_data: vec![TopicProduceData {
            name: Script::TOPIC.into(),
            partition_data: vec![PartitionProduceData {
                index: 0,
                records: Some(batch.unwrap().into()),
            }],
            ..TopicProduceData::default()
        }],
        ..ProduceRequest::default()
    };
    let Response::Produce(response) = cluster.call(leader(cluster), 12, request) else {
        unreachable!();
    };
    let result = &response.responses[0].partition_responses[0];
    match ErrorCode::from_i16(result.error_code) {
        ErrorCode::None => Ok(result.base_offset as u64),
        code => Err(code),
    }
}

fn delete_records(cluster: &Script, offset: u64) -> ErrorCode {
    cluster.delete_records(leader(cluster), offset)
}

/// Sends a request to the group's coordinator, until `result` accepts the response.
fn call_coordinator<T>(
    cluster: &Script,
    request: &millrace_kafka::Request,
    result: impl Fn(Response) -> Option<T>,
) -> T {
    let find = FindCoordinatorRequest {
        key: GROUP.into(),
        ..FindCoordinatorRequest::default()
    };
    let mut value = None;
    cluster.until("the coordinator responds", || {
        if let Response::FindCoordinator(response) = cluster.call(1, 2, find.clone())
            && response.error_code == 0
            && cluster.view(response.node_id as u32).is_some()
        {
            value = result(cluster.call(response.node_id as u32, 7, request.clone()));
        }
        value.is_some()
    });
    value.unwrap()
}

fn commit(cluster: &Script, offset: u64) {
    let request = OffsetCommitRequest {
        group_id: GROUP.into(),
        topics: vec![OffsetCommitRequestTopic {
            name: Script::TOPIC.into(),
            partitions: vec![OffsetCommitRequestPartition {
                committed_offset: offset.cast_signed(),
                committed_leader_epoch: 77,
                ..OffsetCommitRequestPartition::default()
            }],
            ..OffsetCommitRequestTopic::default()
        }],
        ..OffsetCommitRequest::default()
    };
    call_coordinator(cluster, &request.into(), |response| match response {
        Response::OffsetCommit(it) => (it.topics[0].partitions[0].error_code == 0).then_some(()),
        _ => unreachable!(),
    });
}

/// Returns the group's offset and its leader epoch.
fn committed(cluster: &Script) -> Option<(u64, i32)> {
    let request = OffsetFetchRequest {
        group_id: GROUP.into(),
        topics: None,
        ..OffsetFetchRequest::default()
    };
    call_coordinator(cluster, &request.into(), |response| match response {
        Response::OffsetFetch(it) => (it.error_code == 0).then(|| {
            let partition = it.topics.first()?.partitions.first()?;
            Some((
                partition.committed_offset as u64,
                partition.committed_leader_epoch,
            ))
        }),
        _ => unreachable!(),
    })
}
