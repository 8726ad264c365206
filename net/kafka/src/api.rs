//! The Kafka APIs: their keys, supported versions and message types.

use crate::field::Field;
use crate::messages::*;
use crate::reader::{DecodeError, Reader};
use crate::sample::Sampler;
use crate::table::{read_exact, read_prefix};
use crate::writer::{EncodeError, Writer};

/// The version range of an API, as advertised in ApiVersions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApiVersionRange {
    /// The API.
    pub api: ApiKey,
    /// The lowest version.
    pub min: i16,
    /// The highest version.
    pub max: i16,
}

/// The first flexible version of an API that has none.
const NEVER: i16 = i16::MAX;

/// Generates `ApiKey`, `Request` and `Response` from the table of APIs.
macro_rules! apis {
    ($($name:ident = $key:literal, $request:ident, $response:ident, $min:literal..=$max:literal, flexible $flexible:expr;)*) => {
        /// A Kafka API, identified by its key in the request header.
        #[allow(missing_docs, reason = "the names are the documentation, in the words of the protocol")]
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(i16)]
        pub enum ApiKey {
            $($name = $key,)*
        }

        impl ApiKey {
            /// All APIs, in key order.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns the API with this key, if it is supported.
            #[must_use]
            pub const fn from_key(key: i16) -> Option<Self> {
                match key {
                    $($key => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// Returns the numeric API key.
            #[must_use]
            pub const fn key(self) -> i16 {
                self as i16
            }

            /// Returns the name used in Kafka's documentation.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)*
                }
            }

            /// Returns the lowest version that can be decoded and encoded.
            #[must_use]
            pub const fn min_version(self) -> i16 {
                match self {
                    $(Self::$name => $min,)*
                }
            }

            /// Returns the highest version that can be decoded and encoded.
            #[must_use]
            pub const fn max_version(self) -> i16 {
                match self {
                    $(Self::$name => $max,)*
                }
            }

            /// Returns the first version with compact lengths and tagged fields.
            #[must_use]
            pub const fn flexible_since(self) -> i16 {
                match self {
                    $(Self::$name => $flexible,)*
                }
            }
        }

        /// A request of any API.
        #[allow(missing_docs, reason = "the names are the documentation, in the words of the protocol")]
        #[derive(Clone, Debug, PartialEq)]
        pub enum Request {
            $($name($request),)*
        }

        /// A response of any API.
        #[allow(missing_docs, reason = "the names are the documentation, in the words of the protocol")]
        #[derive(Clone, Debug, PartialEq)]
        pub enum Response {
            $($name($response),)*
        }

        impl Request {
            /// Returns the API of this request.
            #[must_use]
            pub fn api(&self) -> ApiKey {
                match self {
                    $(Self::$name(_) => ApiKey::$name,)*
                }
            }

            pub(crate) fn read(api: ApiKey, r: Reader) -> Result<Self, DecodeError> {
                match api {
                    $(ApiKey::$name => read_prefix(r).map(Self::$name),)*
                }
            }

            pub(crate) fn write(&self, w: &mut Writer) -> Result<(), EncodeError> {
                match self {
                    $(Self::$name(message) => message.write(w),)*
                }
            }

            pub(crate) fn sample(api: ApiKey, s: &mut Sampler<'_>) -> Self {
                match api {
                    $(ApiKey::$name => Self::$name(Field::sample(s)),)*
                }
            }
        }

        impl Response {
            /// Returns the API of this response.
            #[must_use]
            pub fn api(&self) -> ApiKey {
                match self {
                    $(Self::$name(_) => ApiKey::$name,)*
                }
            }

            /// Sets `throttle_time_ms`, if the response has that field.
            pub fn set_throttle_time(&mut self, ms: i32) {
                match self {
                    $(Self::$name(message) => message.set_throttle_time(ms),)*
                }
            }

            pub(crate) fn read(api: ApiKey, r: Reader) -> Result<Self, DecodeError> {
                match api {
                    $(ApiKey::$name => read_exact(r).map(Self::$name),)*
                }
            }

            pub(crate) fn write(&self, w: &mut Writer) -> Result<(), EncodeError> {
                match self {
                    $(Self::$name(message) => message.write(w),)*
                }
            }

            pub(crate) fn sample(api: ApiKey, s: &mut Sampler<'_>) -> Self {
                match api {
                    $(ApiKey::$name => Self::$name(Field::sample(s)),)*
                }
            }
        }

        $(
            impl From<$request> for Request {
                fn from(message: $request) -> Self {
                    Self::$name(message)
                }
            }

            impl crate::Call for $request {
                const API: ApiKey = ApiKey::$name;
                type Response = $response;

                fn response(response: Response) -> $response {
                    match response {
                        Response::$name(message) => message,
                        _ => unreachable!("the response was decoded for this API"),
                    }
                }
            }

            impl From<$response> for Response {
                fn from(message: $response) -> Self {
                    Self::$name(message)
                }
            }
        )*

        /// The APIs and versions advertised in ApiVersions.
        pub const SERVED: &[ApiVersionRange] = &[$(ApiKey::$name.served()),*];
    };
}

apis! {
    Produce = 0, ProduceRequest, ProduceResponse, 3..=13, flexible 9;
    Fetch = 1, FetchRequest, FetchResponse, 4..=18, flexible 12;
    ListOffsets = 2, ListOffsetsRequest, ListOffsetsResponse, 1..=11, flexible 6;
    Metadata = 3, MetadataRequest, MetadataResponse, 0..=13, flexible 9;
    OffsetCommit = 8, OffsetCommitRequest, OffsetCommitResponse, 2..=10, flexible 8;
    OffsetFetch = 9, OffsetFetchRequest, OffsetFetchResponse, 1..=10, flexible 6;
    FindCoordinator = 10, FindCoordinatorRequest, FindCoordinatorResponse, 0..=6, flexible 3;
    JoinGroup = 11, JoinGroupRequest, JoinGroupResponse, 0..=9, flexible 6;
    Heartbeat = 12, HeartbeatRequest, HeartbeatResponse, 0..=4, flexible 4;
    LeaveGroup = 13, LeaveGroupRequest, LeaveGroupResponse, 0..=5, flexible 4;
    SyncGroup = 14, SyncGroupRequest, SyncGroupResponse, 0..=5, flexible 4;
    DescribeGroups = 15, DescribeGroupsRequest, DescribeGroupsResponse, 0..=6, flexible 5;
    ListGroups = 16, ListGroupsRequest, ListGroupsResponse, 0..=5, flexible 3;
    SaslHandshake = 17, SaslHandshakeRequest, SaslHandshakeResponse, 0..=1, flexible NEVER;
    ApiVersions = 18, ApiVersionsRequest, ApiVersionsResponse, 0..=5, flexible 3;
    CreateTopics = 19, CreateTopicsRequest, CreateTopicsResponse, 2..=7, flexible 5;
    DeleteTopics = 20, DeleteTopicsRequest, DeleteTopicsResponse, 1..=6, flexible 4;
    DeleteRecords = 21, DeleteRecordsRequest, DeleteRecordsResponse, 0..=2, flexible 2;
    InitProducerId = 22, InitProducerIdRequest, InitProducerIdResponse, 0..=5, flexible 2;
    OffsetForLeaderEpoch = 23, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, 2..=4, flexible 4;
    AddPartitionsToTxn = 24, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, 0..=5, flexible 3;
    AddOffsetsToTxn = 25, AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, 0..=4, flexible 3;
    EndTxn = 26, EndTxnRequest, EndTxnResponse, 0..=5, flexible 3;
    WriteTxnMarkers = 27, WriteTxnMarkersRequest, WriteTxnMarkersResponse, 1..=2, flexible 1;
    TxnOffsetCommit = 28, TxnOffsetCommitRequest, TxnOffsetCommitResponse, 0..=5, flexible 3;
    DescribeAcls = 29, DescribeAclsRequest, DescribeAclsResponse, 1..=3, flexible 2;
    CreateAcls = 30, CreateAclsRequest, CreateAclsResponse, 1..=3, flexible 2;
    DeleteAcls = 31, DeleteAclsRequest, DeleteAclsResponse, 1..=3, flexible 2;
    DescribeConfigs = 32, DescribeConfigsRequest, DescribeConfigsResponse, 1..=4, flexible 4;
    AlterConfigs = 33, AlterConfigsRequest, AlterConfigsResponse, 0..=2, flexible 2;
    AlterReplicaLogDirs = 34, AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, 1..=2, flexible 2;
    DescribeLogDirs = 35, DescribeLogDirsRequest, DescribeLogDirsResponse, 1..=5, flexible 2;
    SaslAuthenticate = 36, SaslAuthenticateRequest, SaslAuthenticateResponse, 0..=2, flexible 2;
    CreatePartitions = 37, CreatePartitionsRequest, CreatePartitionsResponse, 0..=3, flexible 2;
    CreateDelegationToken = 38, CreateDelegationTokenRequest, CreateDelegationTokenResponse, 1..=3, flexible 2;
    RenewDelegationToken = 39, RenewDelegationTokenRequest, RenewDelegationTokenResponse, 1..=2, flexible 2;
    ExpireDelegationToken = 40, ExpireDelegationTokenRequest, ExpireDelegationTokenResponse, 1..=2, flexible 2;
    DescribeDelegationToken = 41, DescribeDelegationTokenRequest, DescribeDelegationTokenResponse, 1..=3, flexible 2;
    DeleteGroups = 42, DeleteGroupsRequest, DeleteGroupsResponse, 0..=2, flexible 2;
    ElectLeaders = 43, ElectLeadersRequest, ElectLeadersResponse, 0..=2, flexible 2;
    IncrementalAlterConfigs = 44, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, 0..=1, flexible 1;
    AlterPartitionReassignments = 45, AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, 0..=1, flexible 0;
    ListPartitionReassignments = 46, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, 0..=0, flexible 0;
    OffsetDelete = 47, OffsetDeleteRequest, OffsetDeleteResponse, 0..=0, flexible NEVER;
    DescribeClientQuotas = 48, DescribeClientQuotasRequest, DescribeClientQuotasResponse, 0..=1, flexible 1;
    AlterClientQuotas = 49, AlterClientQuotasRequest, AlterClientQuotasResponse, 0..=1, flexible 1;
    DescribeUserScramCredentials = 50, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse, 0..=0, flexible 0;
    AlterUserScramCredentials = 51, AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, 0..=0, flexible 0;
    DescribeQuorum = 55, DescribeQuorumRequest, DescribeQuorumResponse, 0..=2, flexible 0;
    UpdateFeatures = 57, UpdateFeaturesRequest, UpdateFeaturesResponse, 0..=2, flexible 0;
    DescribeCluster = 60, DescribeClusterRequest, DescribeClusterResponse, 0..=2, flexible 0;
    DescribeProducers = 61, DescribeProducersRequest, DescribeProducersResponse, 0..=0, flexible 0;
    UnregisterBroker = 64, UnregisterBrokerRequest, UnregisterBrokerResponse, 0..=0, flexible 0;
    DescribeTransactions = 65, DescribeTransactionsRequest, DescribeTransactionsResponse, 0..=0, flexible 0;
    ListTransactions = 66, ListTransactionsRequest, ListTransactionsResponse, 0..=2, flexible 0;
    ConsumerGroupHeartbeat = 68, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, 0..=1, flexible 0;
    ConsumerGroupDescribe = 69, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, 0..=1, flexible 0;
    GetTelemetrySubscriptions = 71, GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse, 0..=0, flexible 0;
    PushTelemetry = 72, PushTelemetryRequest, PushTelemetryResponse, 0..=0, flexible 0;
    ListConfigResources = 74, ListConfigResourcesRequest, ListConfigResourcesResponse, 0..=1, flexible 0;
    DescribeTopicPartitions = 75, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, 0..=0, flexible 0;
    ShareGroupHeartbeat = 76, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, 1..=1, flexible 0;
    ShareGroupDescribe = 77, ShareGroupDescribeRequest, ShareGroupDescribeResponse, 1..=1, flexible 0;
    ShareFetch = 78, ShareFetchRequest, ShareFetchResponse, 1..=2, flexible 0;
    ShareAcknowledge = 79, ShareAcknowledgeRequest, ShareAcknowledgeResponse, 1..=2, flexible 0;
    AddRaftVoter = 80, AddRaftVoterRequest, AddRaftVoterResponse, 0..=1, flexible 0;
    RemoveRaftVoter = 81, RemoveRaftVoterRequest, RemoveRaftVoterResponse, 0..=0, flexible 0;
    StreamsGroupHeartbeat = 88, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, 0..=0, flexible 0;
    StreamsGroupDescribe = 89, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse, 0..=0, flexible 0;
    DescribeShareGroupOffsets = 90, DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, 0..=1, flexible 0;
    AlterShareGroupOffsets = 91, AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, 0..=0, flexible 0;
    DeleteShareGroupOffsets = 92, DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse, 0..=0, flexible 0;
}

impl ApiKey {
    /// Returns whether a version can be decoded and encoded.
    #[must_use]
    pub const fn has_version(self, version: i16) -> bool {
        self.min_version() <= version && version <= self.max_version()
    }

    /// Returns the versions to advertise.
    ///
    /// Produce is advertised from version 0 although versions below 3 are rejected, because
    /// librdkafka before 2.11.1 disables compression if a broker does not advertise version 0.
    #[must_use]
    pub const fn served(self) -> ApiVersionRange {
        let min = match self {
            Self::Produce => 0,
            _ => self.min_version(),
        };
        ApiVersionRange {
            api: self,
            min,
            max: self.max_version(),
        }
    }

    pub(crate) const fn is_flexible(self, version: i16) -> bool {
        version >= self.flexible_since()
    }

    /// Returns whether the response header is flexible. It never is for ApiVersions, whose response
    /// must be readable before versions are negotiated.
    pub(crate) const fn response_header_is_flexible(self, version: i16) -> bool {
        self.is_flexible(version) && !matches!(self, Self::ApiVersions)
    }
}
