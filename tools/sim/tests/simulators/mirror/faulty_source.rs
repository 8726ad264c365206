//! A scripted source with the protocol versions of Kafka 2.1, which sends what no healthy one does.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::{Buf as _, Bytes, BytesMut};
use millrace_console::mirror::GroupCopy;
use millrace_kafka::{
    ApiKey, ApiVersion, ApiVersionsResponse, DescribeConfigsResourceResult,
    DescribeConfigsResponse, DescribeConfigsResult, DescribeGroupsResponse, DescribedGroup,
    FetchResponse, FetchableTopicResponse, ListGroupsResponse, ListOffsetsPartitionResponse,
    ListOffsetsResponse, ListOffsetsTopicResponse, ListedGroup, MetadataResponse,
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic, OffsetFetchResponse,
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics, Request, decode_request,
    encode_response_contiguous,
};
use millrace_model::{ProducerEpoch, ProducerId, Sequence};
use millrace_runtime::simulated::network::{Connection, Transport, address, listen};
use millrace_runtime::simulated::{ProcessId, ShardId};
use millrace_runtime::{Class, sleep, spawn};

use super::*;

/// The first bootstrap server of `source.properties`.
const PROCESS: ProcessId = ProcessId(11);
const PORT: u16 = 9092;

/// The highest version of each API. None of them changes the source.
const VERSIONS: [(ApiKey, i16); 8] = [
    (ApiKey::ApiVersions, 4),
    (ApiKey::Metadata, 7),
    (ApiKey::DescribeConfigs, 2),
    (ApiKey::ListGroups, 2),
    (ApiKey::DescribeGroups, 2),
    (ApiKey::OffsetFetch, 5),
    (ApiKey::ListOffsets, 4),
    (ApiKey::Fetch, 10),
];

/// The positions in a batch of its format, its CRC and its attributes.
const MAGIC_AT: usize = 16;
const CRC_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;

#[derive(Default)]
struct Source {
    cluster: &'static str,
    logs: Vec<Log>,
    /// Replaces every Fetch response.
    fetch_response: Option<&'static [u8]>,
    throttle_ms: i32,
    fetches: u32,
    /// Replaces some of `VERSIONS`.
    versions: BTreeMap<ApiKey, i16>,
    /// The state of each group. All have the offset 3.
    groups: BTreeMap<String, &'static str>,
    /// Whether the user may describe only the topic and the groups that exist.
    denies_others: bool,
    /// The error code for the topic's settings.
    settings_error: i16,
    /// The times that the client has waited for OffsetFetch responses.
    offset_round_trips: u32,
}

/// A log with one record per batch, whose value is its offset.
#[derive(Clone, Default)]
struct Log {
    start: u64,
    batches: Vec<Vec<u8>>,
}

impl Log {
    fn end(&self) -> u64 {
        self.start + self.batches.len() as u64
    }

    fn append(&mut self, producer: Option<ProducerStamp>) -> &mut Vec<u8> {
        let (mut builder, offset) = (BatchBuilder::new(), self.end().to_be_bytes());
        builder
            .append(None, Some(&offset), [], Timestamp::NONE)
            .unwrap();
        let spec = BatchSpec {
            producer,
            ..BatchSpec::default()
        };
        let batch = self.batches.push_mut(builder.build(&spec).unwrap());
        batch[..8].copy_from_slice(&offset);
        batch
    }

    fn fetch(&self, request: &FetchPartition) -> PartitionData {
        let skipped = (request.fetch_offset as u64).checked_sub(self.start);
        let batches = skipped.and_then(|it| self.batches.get(it as usize..));
        PartitionData {
            partition_index: request.partition,
            error_code: batches.map_or(ErrorCode::OffsetOutOfRange as i16, |_| 0),
            log_start_offset: self.start.cast_signed(),
            last_stable_offset: self.end().cast_signed(),
            high_watermark: self.end().cast_signed(),
            records: Bytes::from(batches.unwrap_or_default().concat()).into(),
            ..PartitionData::default()
        }
    }
}

impl Source {
    /// Replaces the pair's source with one whose partitions have five records from `start` on.
    fn replace(pair: &Pair, partitions: usize, start: u64) -> Rc<RefCell<Self>> {
        Self::replace_with(pair, partitions, start, &[])
    }

    fn replace_with(
        pair: &Pair,
        partitions: usize,
        start: u64,
        versions: &[(ApiKey, i16)],
    ) -> Rc<RefCell<Self>> {
        (1..=4).for_each(|broker| pair.source.crash(broker));
        let mut log = Log {
            start,
            ..Log::default()
        };
        (0..5).for_each(|_| _ = log.append(None));
        let (cluster, logs) = ("first", vec![log; partitions]);
        let source = Rc::new(RefCell::new(Self {
            cluster,
            logs,
            versions: versions.iter().copied().collect(),
            ..Self::default()
        }));
        let shared = Rc::clone(&source);
        pair.source.world.start(PROCESS, ShardId(0), async move {
            let listener = listen(PORT, Transport::Tcp, None);
            loop {
                let connection = listener.accept().await;
                spawn(
                    Class::Foreground,
                    Self::serve(Rc::clone(&shared), connection),
                )
                .detach();
            }
        });
        pair.create(&[]);
        pair.wait_until_caught_up();
        source
    }

    async fn serve(this: Rc<RefCell<Self>>, connection: Connection) -> Option<()> {
        let (send, receive) = connection.accept().await.ok()?;
        let (mut received, cluster) = (BytesMut::new(), this.borrow().cluster);
        loop {
            let len = |it: &[u8]| it.first_chunk().map(|it| u32::from_be_bytes(*it) as usize);
            while len(&received).is_none_or(|len| received.len() < 4 + len) {
                received.extend_from_slice(&receive.read(1 << 16).await.ok()??);
            }
            let len = received.get_u32() as usize;
            let (header, request) = decode_request(received.split_to(len).freeze()).unwrap();
            if header.api == ApiKey::OffsetFetch && received.is_empty() {
                this.borrow_mut().offset_round_trips += 1;
            }
            let is_fetch = header.api == ApiKey::Fetch;
            sleep(if is_fetch {
                SECOND / 20
            } else {
                Duration::ZERO
            })
            .await;
            // Another cluster does not inherit connections.
            (this.borrow().cluster == cluster).then_some(())?;
            let response = this.borrow_mut().respond(request);
            let frame =
                encode_response_contiguous(header.version, header.correlation_id, &response);
            let replacement = this.borrow().fetch_response.filter(|_| is_fetch);
            send.write(replacement.unwrap_or(&frame.unwrap()))
                .await
                .ok()?;
        }
    }

    fn respond(&mut self, request: Request) -> Response {
        match request {
            Request::ApiVersions(_) => {
                let range = |(api, max_version): (ApiKey, i16)| ApiVersion {
                    api_key: api as i16,
                    min_version: 0,
                    max_version: *self.versions.get(&api).unwrap_or(&max_version),
                };
                let api_keys = VERSIONS.map(range).into();
                Response::ApiVersions(ApiVersionsResponse {
                    api_keys,
                    ..Default::default()
                })
            }
            Request::Metadata(request) => {
                let mut response = self.metadata();
                let names = request.topics.into_iter().flatten().map(|it| it.name);
                let others =
                    names.filter(|it| self.denies_others && it.as_deref() != Some(Script::TOPIC));
                response
                    .topics
                    .extend(others.map(|name| MetadataResponseTopic {
                        name,
                        error_code: ErrorCode::TopicAuthorizationFailed as i16,
                        ..Default::default()
                    }));
                Response::Metadata(response)
            }
            Request::DescribeConfigs(_) => {
                let setting = |(name, value): (&str, &str)| DescribeConfigsResourceResult {
                    name: name.into(),
                    value: Some(value.into()),
                    ..Default::default()
                };
                let results = vec![DescribeConfigsResult {
                    error_code: self.settings_error,
                    resource_name: Script::TOPIC.into(),
                    configs: [("cleanup.policy", "delete"), ("retention.ms", "-1")]
                        .map(setting)
                        .into(),
                    ..Default::default()
                }];
                Response::DescribeConfigs(DescribeConfigsResponse {
                    results,
                    ..Default::default()
                })
            }
            Request::ListGroups(_) => {
                let group = |name: &String| ListedGroup {
                    group_id: name.clone(),
                    ..Default::default()
                };
                Response::ListGroups(ListGroupsResponse {
                    groups: self.groups.keys().map(group).collect(),
                    ..Default::default()
                })
            }
            Request::DescribeGroups(request) => {
                let group = |group_id: String| DescribedGroup {
                    error_code: match self.denies_others && !self.groups.contains_key(&group_id) {
                        true => ErrorCode::GroupAuthorizationFailed as i16,
                        false => 0,
                    },
                    group_state: self.groups.get(&group_id).unwrap_or(&"Dead").to_string(),
                    group_id,
                    ..Default::default()
                };
                Response::DescribeGroups(DescribeGroupsResponse {
                    groups: request.groups.into_iter().map(group).collect(),
                    ..Default::default()
                })
            }
            Request::OffsetFetch(request) => Response::OffsetFetch(group_offsets(request)),
            Request::ListOffsets(request) => {
                let partitions = request.topics[0].partitions.iter().map(|it| {
                    let log = &self.logs[it.partition_index as usize];
                    ListOffsetsPartitionResponse {
                        partition_index: it.partition_index,
                        offset: if it.timestamp == -1 {
                            log.end()
                        } else {
                            log.start
                        }
                        .cast_signed(),
                        ..Default::default()
                    }
                });
                let topics = vec![ListOffsetsTopicResponse {
                    name: Script::TOPIC.into(),
                    partitions: partitions.collect(),
                }];
                Response::ListOffsets(ListOffsetsResponse {
                    topics,
                    ..Default::default()
                })
            }
            Request::Fetch(request) => {
                self.fetches += 1;
                let requested = request.topics.iter().flat_map(|it| &it.partitions);
                let responses = vec![FetchableTopicResponse {
                    topic: Script::TOPIC.into(),
                    partitions: requested
                        .map(|it| self.logs[it.partition as usize].fetch(it))
                        .collect(),
                    ..Default::default()
                }];
                Response::Fetch(FetchResponse {
                    throttle_time_ms: self.throttle_ms,
                    responses,
                    ..Default::default()
                })
            }
            other => panic!("the source does not offer {:?}", other.api()),
        }
    }

    fn metadata(&self) -> MetadataResponse {
        let partition = |partition_index| MetadataResponsePartition {
            partition_index,
            leader_id: 1,
            leader_epoch: 57,
            ..Default::default()
        };
        MetadataResponse {
            cluster_id: Some(self.cluster.into()),
            brokers: vec![MetadataResponseBroker {
                node_id: 1,
                host: address(PROCESS).to_string(),
                port: PORT.into(),
                ..Default::default()
            }],
            topics: vec![MetadataResponseTopic {
                name: Some(Script::TOPIC.into()),
                partitions: (0..self.logs.len() as i32).map(partition).collect(),
                ..Default::default()
            }],
            ..Default::default()
        }
    }
}

fn group_offsets(request: OffsetFetchRequest) -> OffsetFetchResponse {
    let mut response = OffsetFetchResponse::default();
    if request.groups.is_empty() {
        response.topics.push(OffsetFetchResponseTopic {
            name: Script::TOPIC.into(),
            partitions: vec![OffsetFetchResponsePartition {
                committed_offset: 3,
                ..Default::default()
            }],
        });
    }
    for group in request.groups {
        let topic = OffsetFetchResponseTopics {
            name: Script::TOPIC.into(),
            partitions: vec![OffsetFetchResponsePartitions {
                committed_offset: 3,
                ..Default::default()
            }],
            ..Default::default()
        };
        response.groups.push(OffsetFetchResponseGroup {
            group_id: group.group_id,
            topics: vec![topic],
            error_code: 0,
        });
    }
    response
}

#[track_caller]
fn wait_for_problem(pair: &Pair, cause: &str) -> TopicStatus {
    pair.wait_for_status(|it| it.problem.as_ref().is_some_and(|it| it.contains(cause)))
}

#[test]
fn an_old_format_a_bad_crc_and_a_missing_marker_fail_only_their_partitions() {
    let pair = Pair::start(30, &[], "");
    let source = Source::replace(&pair, 4, 0);
    let stamp = ProducerStamp {
        id: ProducerId(1),
        epoch: ProducerEpoch(0),
        base_sequence: Sequence(0),
    };
    let mut batch = source.borrow().logs[3].clone().append(Some(stamp)).clone();
    batch[ATTRIBUTES_AT + 1] |= 0x10;
    let crc = crc32c::crc32c(&batch[ATTRIBUTES_AT..]);
    batch[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
    source.borrow_mut().logs[3].batches.push(batch);
    wait_for_problem(&pair, "partition 3: the transaction at offset 5");
    source.borrow_mut().logs[2].append(None)[CRC_AT] ^= 1;
    wait_for_problem(
        &pair,
        "partition 2: the source's batch at offset 5 is invalid",
    );
    source.borrow_mut().logs[1].append(None)[MAGIC_AT] = 1;
    wait_for_problem(
        &pair,
        "partition 1: the source's offset 5 has the message format 1",
    );
    source.borrow_mut().logs[0].append(None);
    let status = pair.wait_for_status(|it| it.failed == 3 && it.lag == Some(2));
    assert_eq!(
        (&*status.state, bounds(&pair.target)),
        ("mirroring", (0, 6))
    );
    source.borrow_mut().logs[2].batches[5][CRC_AT] ^= 1;
    pair.wait_for_status(|it| it.failed == 2 && it.lag == Some(1));
}

#[test]
fn a_log_that_starts_above_32_bits_has_equal_bounds_on_all_replicas() {
    const START: u64 = 5 << 32;
    let pair = Pair::start(31, &[], "");
    let (source, target) = (Source::replace(&pair, 1, START), &pair.target);
    target.advance(2 * SECOND);
    for broker in 1..=3 {
        target.crash(broker);
        source.borrow_mut().logs[0].append(None);
        target.restart(broker);
        pair.wait_until_caught_up();
        target.advance(5 * SECOND);
    }
    for broker in 1..=3 {
        let data = target.fetch(broker, START);
        assert_eq!(
            (data.log_start_offset as u64, data.high_watermark as u64),
            (START, START + 8)
        );
    }
    assert_eq!(pair.verify().equal, 8);
}

#[test]
fn invalid_responses_and_another_cluster_change_no_local_record() {
    let pair = Pair::start(32, &[], "");
    let (source, target) = (Source::replace(&pair, 1, 0), &pair.target);
    let faults: [(&str, _, Option<&[u8]>); 5] = [
        (
            "malformed Fetch response",
            "first",
            Some(&[0, 0, 0, 5, 0, 0, 0, 3, 0xff]),
        ),
        ("over the limit", "first", Some(&[0x7f, 0xff, 0xff, 0xff])),
        ("no response within", "first", Some(&[])),
        ("no response within", "first", Some(&[0, 0, 1, 0, 0])),
        ("belongs to cluster second", "second", None),
    ];
    for (cause, cluster, response) in faults {
        let copied = batches(target, 0);
        source.borrow_mut().cluster = cluster;
        source.borrow_mut().fetch_response = response;
        target.advance(SECOND / 10);
        source.borrow_mut().logs[0].append(None);
        wait_for_problem(&pair, cause);
        assert_eq!(batches(target, 0), copied);
        source.borrow_mut().cluster = "first";
        source.borrow_mut().fetch_response = None;
        pair.wait_until_caught_up();
    }
    source.borrow_mut().logs[0] = Log::default();
    pair.wait_for_status(|it| it.state == "diverged");
    assert_eq!(
        pair.try_send::<()>(MirrorAction::Resync),
        Err(ErrorCode::PolicyViolation)
    );
    assert_eq!(batches(target, 0).len(), 10);
}

#[test]
fn the_sources_throttle_time_is_obeyed() {
    let pair = Pair::start(33, &[], "");
    let source = Source::replace(&pair, 1, 0);
    source.borrow_mut().throttle_ms = 2_000;
    source.borrow_mut().fetches = 0;
    pair.target.advance(10 * SECOND);
    assert_eq!(source.borrow().fetches, 5);
}

#[test]
fn a_resync_needs_source_records_for_every_nonempty_partition() {
    let pair = Pair::start(34, &[], "");
    let source = Source::replace(&pair, 2, 0);
    source.borrow_mut().logs[1] = Log {
        start: 1,
        ..Log::default()
    };
    assert_eq!(
        pair.try_send::<()>(MirrorAction::Resync),
        Err(ErrorCode::PolicyViolation)
    );
    assert_eq!(pair.status().copied, 10);
    source.borrow_mut().logs[1].append(None);
    pair.send::<()>(MirrorAction::Resync);
    pair.wait_for_status(|it| it.copied == 6 && it.lag == Some(0));
}

#[test]
fn many_groups_take_few_round_trips() {
    for version in [5, 8] {
        let pair = Pair::start(35, &[], "");
        let source = Source::replace_with(&pair, 1, 0, &[(ApiKey::OffsetFetch, version)]);
        let names = (1..1_000)
            .map(|it| format!("group-{it}"))
            .chain([GROUP.to_owned()]);
        source.borrow_mut().groups = names.map(|it| (it, "Empty")).collect();
        assert_eq!(pair.account().groups.copied, 1_000);
        assert_eq!(committed(&pair.target), Some((3, -1)));
        let round_trips = source.borrow().offset_round_trips;
        assert!(round_trips < 20, "{round_trips}");
    }
}

#[test]
fn members_are_noticed_although_the_list_of_groups_has_no_states() {
    let pair = Pair::start(36, &[], "");
    let source = Source::replace(&pair, 1, 0);
    for (state, is_active) in [("Stable", true), ("Empty", false)] {
        source.borrow_mut().groups.insert(GROUP.into(), state);
        let copies: Vec<GroupCopy> = pair.send(MirrorAction::SyncGroups(vec![GROUP.into()]));
        assert_eq!(copies[0].is_active_at_source, is_active);
    }
}

#[test]
fn what_the_sources_user_cannot_see_is_reported_and_holds_up_the_promotion() {
    let pair = Pair::start(37, &[], "");
    let source = Source::replace(&pair, 1, 0);
    source.borrow_mut().denies_others = true;
    pair.assert_finding(Outcome::Warning, "every topic that matches `.*`");
    pair.assert_finding(Outcome::Warning, "every group that matches `.*`");
    let named = Selection {
        topics: "hidden".into(),
        groups: GROUP.into(),
        ..Selection::default()
    };
    assert_eq!(pair.define(named, true, false).problems, 2);
    pair.assert_finding(Outcome::Invisible, "topic `hidden`");
    pair.assert_finding(Outcome::Invisible, "group `billing`");
    let promotion: Promotion = pair.send(MirrorAction::Promote { seal_at: Some(5) });
    assert!(promotion.waiting.unwrap().contains("may not describe"));
    source.borrow_mut().denies_others = false;
    pair.assert_finding(Outcome::Warning, "the source has no group `billing`");
    pair.promote();
}

#[test]
fn a_dry_run_finds_an_old_format() {
    let pair = Pair::start(38, &[], "");
    let source = Source::replace(&pair, 1, 0);
    let dry_run = || pair.define(Selection::default(), true, true);
    assert_eq!(dry_run().problems, 0);
    source.borrow_mut().logs[0].batches[0][MAGIC_AT] = 1;
    let plan = dry_run();
    assert!(plan.warnings[..plan.problems][0].contains("message format 1"));
}

#[test]
fn every_fetch_version_copies_the_records_and_the_log_start() {
    for version in [4, 5, 6, 9] {
        let pair = Pair::start(39, &[], "");
        let source = Source::replace_with(&pair, 2, 100, &[(ApiKey::Fetch, version)]);
        let mut log = source.borrow().logs[0].clone();
        log.append(None);
        log.batches.drain(..2);
        log.start += 2;
        source.borrow_mut().logs[0] = log;
        let target = &pair.target;
        target.until("the copy follows", || bounds(target) == (102, 106));
        let verification = pair.verify();
        assert_eq!((verification.equal, verification.missing_before), (4, 0));
    }
}

#[test]
fn settings_that_can_no_longer_be_read_are_missing() {
    let pair = Pair::start(50, &[], "");
    let source = Source::replace(&pair, 1, 0);
    source.borrow_mut().settings_error = ErrorCode::TopicAuthorizationFailed as i16;
    pair.target.advance(40 * SECOND);
    pair.assert_finding(Outcome::Missing, "DescribeConfigs");
    source.borrow_mut().settings_error = 0;
    pair.target.advance(40 * SECOND);
    assert!(pair.account().is_complete());
}
