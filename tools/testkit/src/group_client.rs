//! A blocking Kafka client for the consumer group APIs.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::Bytes;
use millrace_kafka::{
    ApiKey, ApiVersionsRequest, HeartbeatRequest, JoinGroupRequest, JoinGroupRequestProtocol,
    JoinGroupResponse, LeaveGroupRequest, MemberIdentity, MetadataRequest, MetadataRequestTopic,
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics, PartitionProduceData,
    ProduceRequest, Request, RequestHeader, Response, StreamsGroupHeartbeatRequest,
    StreamsKeyValue, StreamsSubtopology, StreamsTopicInfo, StreamsTopology, SyncGroupRequest,
    SyncGroupRequestAssignment, TopicProduceData, decode_response, encode_request_contiguous,
};
use millrace_model::{BatchBuilder, BatchSpec, ErrorCode, Timestamp};

/// The response timeout.
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// A connection.
pub struct Kafka {
    stream: TcpStream,
    correlation_id: i32,
    /// The correlation id of the last response.
    last_response_id: i32,
}

/// The error for a closed connection.
#[derive(Debug)]
pub struct Disconnected;

impl Kafka {
    pub fn connect(address: SocketAddr) -> Self {
        Self::try_connect(address).unwrap()
    }

    pub fn try_connect(address: SocketAddr) -> Result<Self, Disconnected> {
        let stream = TcpStream::connect(address).map_err(|_| Disconnected)?;
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Ok(Self {
            stream,
            correlation_id: 0,
            last_response_id: 0,
        })
    }

    /// Sends a request in this version and decodes the response.
    pub fn call(&mut self, version: i16, request: impl Into<Request>) -> Response {
        self.try_call(version, request).unwrap()
    }

    pub fn try_call(
        &mut self,
        version: i16,
        request: impl Into<Request>,
    ) -> Result<Response, Disconnected> {
        let request = request.into();
        let api = request.api();
        self.send(version, request)?;
        self.receive(api, version)
    }

    pub fn send(&mut self, version: i16, request: impl Into<Request>) -> Result<(), Disconnected> {
        let request = request.into();
        self.correlation_id += 1;
        let header = RequestHeader {
            api: request.api(),
            version,
            correlation_id: self.correlation_id,
            client_id: Some("a-client".to_owned()),
        };
        let frame = encode_request_contiguous(&header, &request).unwrap();
        self.stream.write_all(&frame).map_err(|_| Disconnected)
    }

    pub fn receive(&mut self, api: ApiKey, version: i16) -> Result<Response, Disconnected> {
        let mut len = [0; 4];
        self.stream.read_exact(&mut len).map_err(|_| Disconnected)?;
        let mut frame = vec![0; u32::from_be_bytes(len) as usize];
        self.stream
            .read_exact(&mut frame)
            .map_err(|_| Disconnected)?;
        let (correlation_id, response) = decode_response(api, version, frame.into()).unwrap();
        self.last_response_id += 1;
        assert_eq!(
            correlation_id, self.last_response_id,
            "responses arrive in order"
        );
        Ok(response)
    }

    /// Auto-creates a topic with a Metadata request.
    pub fn auto_create_topic(&mut self, name: &str) {
        let topic = MetadataRequestTopic {
            name: Some(name.to_owned()),
            ..MetadataRequestTopic::default()
        };
        let request = MetadataRequest {
            topics: Some(vec![topic]),
            allow_auto_topic_creation: true,
            ..MetadataRequest::default()
        };
        let Response::Metadata(response) = self.call(9, request) else {
            panic!("unexpected response");
        };
        assert_eq!(response.topics[0].error_code, 0);
    }

    /// Produces a batch with the given number of records.
    pub fn produce(&mut self, topic: &str, partition: i32, records: u32) {
        let mut builder = BatchBuilder::new();
        for _ in 0..records {
            let appended = builder.append(None, Some(b"value"), [], Timestamp::NONE);
            appended.unwrap();
        }
        let batch = Bytes::from(builder.build(&BatchSpec::default()).unwrap());
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: 10_000,
            topic_data: vec![TopicProduceData {
                name: topic.to_owned(),
                partition_data: vec![PartitionProduceData {
                    index: partition,
                    records: Some(batch),
                }],
                ..TopicProduceData::default()
            }],
            ..ProduceRequest::default()
        };
        let Response::Produce(response) = self.call(9, request) else {
            panic!("unexpected response");
        };
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    }

    /// Commits offsets of one topic as a non-member, and returns the error codes in order.
    pub fn try_commit(
        &mut self,
        group: &str,
        topic: &str,
        offsets: &[(i32, i64)],
        metadata: &str,
    ) -> Result<Vec<ErrorCode>, Disconnected> {
        let response = self.try_call(9, commit(group, topic, offsets, metadata))?;
        let Response::OffsetCommit(response) = response else {
            panic!("unexpected response");
        };
        let partitions = &response.topics[0].partitions;
        let code = |at: usize| ErrorCode::from_i16(partitions[at].error_code);
        Ok((0..partitions.len()).map(code).collect())
    }

    pub fn commit(&mut self, group: &str, topic: &str, offsets: &[(i32, i64)]) {
        let codes = self.try_commit(group, topic, offsets, "").unwrap();
        assert!(
            codes.iter().all(|code| *code == ErrorCode::None),
            "{codes:?}"
        );
    }

    /// Returns the committed offsets of these partitions, or -1 where there is none.
    pub fn committed(&mut self, group: &str, topic: &str, partitions: &[i32]) -> Vec<i64> {
        let topics = vec![OffsetFetchRequestTopics {
            name: topic.to_owned(),
            partition_indexes: partitions.to_vec(),
            ..Default::default()
        }];
        let request = OffsetFetchRequest {
            groups: vec![OffsetFetchRequestGroup {
                group_id: group.to_owned(),
                topics: Some(topics),
                ..OffsetFetchRequestGroup::default()
            }],
            ..OffsetFetchRequest::default()
        };
        let Response::OffsetFetch(response) = self.call(8, request) else {
            panic!("unexpected response");
        };
        let group = &response.groups[0];
        assert_eq!(group.error_code, 0);
        let of_topic = &group.topics[0].partitions;
        let offset = |partition: &i32| {
            let mut found = of_topic.iter().filter(|p| p.partition_index == *partition);
            found.next().unwrap().committed_offset
        };
        partitions.iter().map(offset).collect()
    }

    /// Joins with the member id that the broker gives, and waits until the generation is complete.
    pub fn join(&mut self, group: &str, member: &str) -> JoinGroupResponse {
        let response = self.join_once(group, member);
        match ErrorCode::from_i16(response.error_code) {
            ErrorCode::MemberIdRequired => self.join_once(group, &response.member_id),
            _ => response,
        }
    }

    fn join_once(&mut self, group: &str, member: &str) -> JoinGroupResponse {
        match self.call(7, join(group, member)) {
            Response::JoinGroup(response) => response,
            other => panic!("{other:?}"),
        }
    }

    /// Sends SyncGroup. The leader uses each member's id as its assignment.
    pub fn sync(&mut self, group: &str, joined: &JoinGroupResponse) -> Result<Bytes, ErrorCode> {
        let members = joined.members.iter();
        let request = SyncGroupRequest {
            group_id: group.to_owned(),
            generation_id: joined.generation_id,
            member_id: joined.member_id.clone(),
            protocol_type: Some("consumer".to_owned()),
            protocol_name: joined.protocol_name.clone(),
            assignments: members
                .map(|member| SyncGroupRequestAssignment {
                    member_id: member.member_id.clone(),
                    assignment: member.member_id.clone().into(),
                })
                .collect(),
            ..SyncGroupRequest::default()
        };
        match self.call(5, request) {
            Response::SyncGroup(response) if response.error_code == 0 => Ok(response.assignment),
            Response::SyncGroup(response) => Err(ErrorCode::from_i16(response.error_code)),
            other => panic!("{other:?}"),
        }
    }

    pub fn heartbeat(&mut self, group: &str, joined: &JoinGroupResponse) -> ErrorCode {
        self.send_heartbeat(group, joined);
        self.receive_heartbeat()
    }

    pub fn send_heartbeat(&mut self, group: &str, joined: &JoinGroupResponse) {
        let request = HeartbeatRequest {
            group_id: group.to_owned(),
            generation_id: joined.generation_id,
            member_id: joined.member_id.clone(),
            group_instance_id: None,
        };
        self.send(4, request).unwrap();
    }

    pub fn receive_heartbeat(&mut self) -> ErrorCode {
        match self.receive(ApiKey::Heartbeat, 4).unwrap() {
            Response::Heartbeat(response) => ErrorCode::from_i16(response.error_code),
            other => panic!("{other:?}"),
        }
    }

    /// Whether a successful heartbeat response arrives within `time`.
    pub fn responds_to_heartbeat_within(&mut self, time: Duration) -> bool {
        self.stream.set_read_timeout(Some(time)).unwrap();
        let reply = self.receive(ApiKey::Heartbeat, 4);
        self.stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        match reply {
            Ok(Response::Heartbeat(response)) => {
                assert_eq!(response.error_code, 0);
                true
            }
            Ok(other) => panic!("{other:?}"),
            Err(Disconnected) => false,
        }
    }

    /// Reports the client software name in an ApiVersions request.
    pub fn send_software_name(&mut self, software: &str) {
        let request = ApiVersionsRequest {
            client_software_name: software.to_owned(),
            client_software_version: "4.0.0".to_owned(),
            ..Default::default()
        };
        match self.call(3, request) {
            Response::ApiVersions(response) => assert_eq!(response.error_code, 0),
            other => panic!("{other:?}"),
        }
    }

    pub fn leave(&mut self, group: &str, member: &str) -> ErrorCode {
        self.send_leave(group, member);
        self.receive_leave()
    }

    pub fn send_leave(&mut self, group: &str, member: &str) {
        let request = LeaveGroupRequest {
            group_id: group.to_owned(),
            members: vec![MemberIdentity {
                member_id: member.to_owned(),
                ..MemberIdentity::default()
            }],
            ..LeaveGroupRequest::default()
        };
        self.send(5, request).unwrap();
    }

    pub fn receive_leave(&mut self) -> ErrorCode {
        match self.receive(ApiKey::LeaveGroup, 5).unwrap() {
            Response::LeaveGroup(response) => {
                assert_eq!(response.error_code, 0);
                ErrorCode::from_i16(response.members[0].error_code)
            }
            other => panic!("{other:?}"),
        }
    }
}

pub fn join(group: &str, member: &str) -> JoinGroupRequest {
    JoinGroupRequest {
        group_id: group.to_owned(),
        session_timeout_ms: 6_000,
        rebalance_timeout_ms: 10_000,
        member_id: member.to_owned(),
        protocol_type: "consumer".to_owned(),
        protocols: vec![JoinGroupRequestProtocol {
            name: "range".to_owned(),
            metadata: Bytes::from_static(b"metadata"),
        }],
        ..JoinGroupRequest::default()
    }
}

/// Returns the join of a stream thread that reads `topic` and has the changelog `GROUP-changelog`.
pub fn streams_join(group: &str, topic: &str) -> StreamsGroupHeartbeatRequest {
    let changelog = StreamsTopicInfo {
        name: format!("{group}-changelog"),
        topic_configs: vec![StreamsKeyValue {
            key: "cleanup.policy".to_owned(),
            value: "compact".to_owned(),
        }],
        ..Default::default()
    };
    let subtopologies = vec![StreamsSubtopology {
        subtopology_id: "0".to_owned(),
        source_topics: vec![topic.to_owned()],
        state_changelog_topics: vec![changelog],
        ..Default::default()
    }];
    StreamsGroupHeartbeatRequest {
        group_id: group.to_owned(),
        member_id: "thread".to_owned(),
        process_id: Some("process".to_owned()),
        rebalance_timeout_ms: 60_000,
        topology: Some(StreamsTopology {
            epoch: 0,
            subtopologies,
        }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..Default::default()
    }
}

pub fn commit(
    group: &str,
    topic: &str,
    offsets: &[(i32, i64)],
    metadata: &str,
) -> OffsetCommitRequest {
    let partitions = offsets.iter();
    let partitions = partitions.map(|(partition, offset)| OffsetCommitRequestPartition {
        partition_index: *partition,
        committed_offset: *offset,
        committed_metadata: Some(metadata.to_owned()),
        ..OffsetCommitRequestPartition::default()
    });
    OffsetCommitRequest {
        group_id: group.to_owned(),
        topics: vec![OffsetCommitRequestTopic {
            name: topic.to_owned(),
            partitions: partitions.collect(),
            ..Default::default()
        }],
        ..OffsetCommitRequest::default()
    }
}
