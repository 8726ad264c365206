//! Kafka's error codes.

macro_rules! codes {
    ($($(#[$doc:meta])* $name:ident = $code:literal, $kafka:literal, $retriable:literal;)*) => {
        /// An error code as returned to clients, with Kafka's name and number.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        #[repr(i16)]
        pub enum ErrorCode {
            $($(#[$doc])* $name = $code,)*
        }

        impl ErrorCode {
            /// Returns the code with this number. Unknown numbers map to
            /// [`ErrorCode::UnknownServerError`].
            #[must_use]
            pub const fn from_i16(code: i16) -> Self {
                match code {
                    $($code => Self::$name,)*
                    _ => Self::UnknownServerError,
                }
            }

            /// Returns Kafka's name for the code, for example `NOT_LEADER_OR_FOLLOWER`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => $kafka,)* }
            }

            /// Whether the same request may succeed later without any change.
            #[must_use]
            pub const fn is_retriable(self) -> bool {
                match self { $(Self::$name => $retriable,)* }
            }
        }
    };
}

codes! {
    /// A broker error that no other code describes.
    UnknownServerError = -1, "UNKNOWN_SERVER_ERROR", false;
    /// Success.
    None = 0, "NONE", false;
    /// The offset is below the log start offset or above the end.
    OffsetOutOfRange = 1, "OFFSET_OUT_OF_RANGE", false;
    /// A checksum, length or count in the data is invalid.
    CorruptMessage = 2, "CORRUPT_MESSAGE", true;
    /// No such topic or partition.
    UnknownTopicOrPartition = 3, "UNKNOWN_TOPIC_OR_PARTITION", true;
    /// The requested fetch size is invalid.
    InvalidFetchSize = 4, "INVALID_FETCH_SIZE", false;
    /// The partition currently has no leader.
    LeaderNotAvailable = 5, "LEADER_NOT_AVAILABLE", true;
    /// This broker does not lead the partition.
    NotLeaderOrFollower = 6, "NOT_LEADER_OR_FOLLOWER", true;
    /// The request timed out.
    RequestTimedOut = 7, "REQUEST_TIMED_OUT", true;
    /// The broker is not available.
    BrokerNotAvailable = 8, "BROKER_NOT_AVAILABLE", false;
    /// The replica is not available on this broker.
    ReplicaNotAvailable = 9, "REPLICA_NOT_AVAILABLE", true;
    /// A batch exceeds `max.message.bytes`.
    MessageTooLarge = 10, "MESSAGE_TOO_LARGE", false;
    /// The metadata of a committed offset exceeds `offset.metadata.max.bytes`.
    OffsetMetadataTooLarge = 12, "OFFSET_METADATA_TOO_LARGE", false;
    /// The coordinator is still replaying its log.
    CoordinatorLoadInProgress = 14, "COORDINATOR_LOAD_IN_PROGRESS", true;
    /// The coordinator is temporarily unavailable.
    CoordinatorNotAvailable = 15, "COORDINATOR_NOT_AVAILABLE", true;
    /// Another broker coordinates this group.
    NotCoordinator = 16, "NOT_COORDINATOR", true;
    /// The topic name is invalid.
    InvalidTopicException = 17, "INVALID_TOPIC_EXCEPTION", false;
    /// A batch exceeds the segment size.
    RecordListTooLarge = 18, "RECORD_LIST_TOO_LARGE", false;
    /// Fewer in-sync replicas than `min.insync.replicas`.
    NotEnoughReplicas = 19, "NOT_ENOUGH_REPLICAS", true;
    /// The batch was appended, but the ISR shrank below the minimum before it was fully replicated.
    NotEnoughReplicasAfterAppend = 20, "NOT_ENOUGH_REPLICAS_AFTER_APPEND", true;
    /// `acks` is not 0, 1 or all.
    InvalidRequiredAcks = 21, "INVALID_REQUIRED_ACKS", false;
    /// The generation id is not the group's current one.
    IllegalGeneration = 22, "ILLEGAL_GENERATION", false;
    /// The member's protocols are incompatible with the group's.
    InconsistentGroupProtocol = 23, "INCONSISTENT_GROUP_PROTOCOL", false;
    /// The group id is invalid.
    InvalidGroupId = 24, "INVALID_GROUP_ID", false;
    /// The group has no such member.
    UnknownMemberId = 25, "UNKNOWN_MEMBER_ID", false;
    /// The session timeout is outside the range that the broker allows.
    InvalidSessionTimeout = 26, "INVALID_SESSION_TIMEOUT", false;
    /// The group is rebalancing; the member must rejoin.
    RebalanceInProgress = 27, "REBALANCE_IN_PROGRESS", false;
    /// The committed offsets do not fit in one batch of the log.
    InvalidCommitOffsetSize = 28, "INVALID_COMMIT_OFFSET_SIZE", false;
    /// The client is not authorized for this topic.
    TopicAuthorizationFailed = 29, "TOPIC_AUTHORIZATION_FAILED", false;
    /// The client is not authorized for this group.
    GroupAuthorizationFailed = 30, "GROUP_AUTHORIZATION_FAILED", false;
    /// The client is not authorized for this cluster operation.
    ClusterAuthorizationFailed = 31, "CLUSTER_AUTHORIZATION_FAILED", false;
    /// A timestamp is outside the range that the topic allows.
    InvalidTimestamp = 32, "INVALID_TIMESTAMP", false;
    /// The SASL mechanism is not supported.
    UnsupportedSaslMechanism = 33, "UNSUPPORTED_SASL_MECHANISM", false;
    /// The request is not valid in the current SASL state.
    IllegalSaslState = 34, "ILLEGAL_SASL_STATE", false;
    /// The request version is not supported.
    UnsupportedVersion = 35, "UNSUPPORTED_VERSION", false;
    /// A topic of that name exists.
    TopicAlreadyExists = 36, "TOPIC_ALREADY_EXISTS", false;
    /// The number of partitions is out of range.
    InvalidPartitions = 37, "INVALID_PARTITIONS", false;
    /// The replication factor is out of range.
    InvalidReplicationFactor = 38, "INVALID_REPLICATION_FACTOR", false;
    /// The replica assignment is invalid.
    InvalidReplicaAssignment = 39, "INVALID_REPLICA_ASSIGNMENT", false;
    /// A setting is unknown or its value is invalid.
    InvalidConfig = 40, "INVALID_CONFIG", false;
    /// This broker is not the controller.
    NotController = 41, "NOT_CONTROLLER", true;
    /// The request is inconsistent in itself or with the current state.
    InvalidRequest = 42, "INVALID_REQUEST", false;
    /// The message format does not support the request.
    UnsupportedForMessageFormat = 43, "UNSUPPORTED_FOR_MESSAGE_FORMAT", false;
    /// The request violates the broker's policy.
    PolicyViolation = 44, "POLICY_VIOLATION", false;
    /// A gap in an idempotent producer's sequence.
    OutOfOrderSequenceNumber = 45, "OUT_OF_ORDER_SEQUENCE_NUMBER", false;
    /// A batch older than the producer's last five.
    DuplicateSequenceNumber = 46, "DUPLICATE_SEQUENCE_NUMBER", false;
    /// The producer epoch is older than the latest one seen.
    InvalidProducerEpoch = 47, "INVALID_PRODUCER_EPOCH", false;
    /// The operation is not valid in the transaction's current state.
    InvalidTxnState = 48, "INVALID_TXN_STATE", false;
    /// The producer id does not belong to the transactional id.
    InvalidProducerIdMapping = 49, "INVALID_PRODUCER_ID_MAPPING", false;
    /// The transaction timeout exceeds the broker's maximum.
    InvalidTransactionTimeout = 50, "INVALID_TRANSACTION_TIMEOUT", false;
    /// Another operation on the same transaction is in progress.
    ConcurrentTransactions = 51, "CONCURRENT_TRANSACTIONS", true;
    /// The transaction marker came from a coordinator that has been replaced.
    TransactionCoordinatorFenced = 52, "TRANSACTION_COORDINATOR_FENCED", false;
    /// The client may not use this transactional id.
    TransactionalIdAuthorizationFailed = 53, "TRANSACTIONAL_ID_AUTHORIZATION_FAILED", false;
    /// Authorization is not enabled.
    SecurityDisabled = 54, "SECURITY_DISABLED", false;
    /// The operation was not attempted because another part of the request failed.
    OperationNotAttempted = 55, "OPERATION_NOT_ATTEMPTED", false;
    /// The partition's storage failed; it is read-only until the broker restarts.
    KafkaStorageError = 56, "KAFKA_STORAGE_ERROR", true;
    /// The log directory does not exist.
    LogDirNotFound = 57, "LOG_DIR_NOT_FOUND", false;
    /// The credentials were rejected.
    SaslAuthenticationFailed = 58, "SASL_AUTHENTICATION_FAILED", false;
    /// The broker has no state for this producer id.
    UnknownProducerId = 59, "UNKNOWN_PRODUCER_ID", false;
    /// A partition reassignment is in progress.
    ReassignmentInProgress = 60, "REASSIGNMENT_IN_PROGRESS", false;
    /// Delegation tokens are disabled, because the broker has no secret key.
    DelegationTokenAuthDisabled = 61, "DELEGATION_TOKEN_AUTH_DISABLED", false;
    /// No delegation token has this HMAC.
    DelegationTokenNotFound = 62, "DELEGATION_TOKEN_NOT_FOUND", false;
    /// The client is neither the owner nor a renewer of the delegation token.
    DelegationTokenOwnerMismatch = 63, "DELEGATION_TOKEN_OWNER_MISMATCH", false;
    /// The client is anonymous, or has logged in with a delegation token.
    DelegationTokenRequestNotAllowed = 64, "DELEGATION_TOKEN_REQUEST_NOT_ALLOWED", false;
    /// The client is not authorized for this delegation token or its owner.
    DelegationTokenAuthorizationFailed = 65, "DELEGATION_TOKEN_AUTHORIZATION_FAILED", false;
    /// The delegation token has expired.
    DelegationTokenExpired = 66, "DELEGATION_TOKEN_EXPIRED", false;
    /// The principal type is not `User`.
    InvalidPrincipalType = 67, "INVALID_PRINCIPAL_TYPE", false;
    /// The group has members.
    NonEmptyGroup = 68, "NON_EMPTY_GROUP", false;
    /// No such group.
    GroupIdNotFound = 69, "GROUP_ID_NOT_FOUND", false;
    /// The fetch session does not exist; the client must start a new one.
    FetchSessionIdNotFound = 70, "FETCH_SESSION_ID_NOT_FOUND", true;
    /// The fetch session epoch does not match; the client must start a new session.
    InvalidFetchSessionEpoch = 71, "INVALID_FETCH_SESSION_EPOCH", true;
    /// The leader has no listener of this name.
    ListenerNotFound = 72, "LISTENER_NOT_FOUND", true;
    /// Topic deletion is disabled.
    TopicDeletionDisabled = 73, "TOPIC_DELETION_DISABLED", false;
    /// The leader epoch is older than the broker's.
    FencedLeaderEpoch = 74, "FENCED_LEADER_EPOCH", true;
    /// The leader epoch is newer than the broker's.
    UnknownLeaderEpoch = 75, "UNKNOWN_LEADER_EPOCH", true;
    /// The compression type is not supported.
    UnsupportedCompressionType = 76, "UNSUPPORTED_COMPRESSION_TYPE", false;
    /// The broker epoch is stale.
    StaleBrokerEpoch = 77, "STALE_BROKER_EPOCH", false;
    /// A new leader does not know its high watermark yet.
    OffsetNotAvailable = 78, "OFFSET_NOT_AVAILABLE", true;
    /// The member must rejoin with the member id in this response.
    MemberIdRequired = 79, "MEMBER_ID_REQUIRED", false;
    /// The preferred leader is not available.
    PreferredLeaderNotAvailable = 80, "PREFERRED_LEADER_NOT_AVAILABLE", true;
    /// The group has reached its maximum size.
    GroupMaxSizeReached = 81, "GROUP_MAX_SIZE_REACHED", false;
    /// Another member has registered with this group instance id.
    FencedInstanceId = 82, "FENCED_INSTANCE_ID", false;
    /// No replica may become leader.
    EligibleLeadersNotAvailable = 83, "ELIGIBLE_LEADERS_NOT_AVAILABLE", true;
    /// The requested replica is already the leader.
    ElectionNotNeeded = 84, "ELECTION_NOT_NEEDED", true;
    /// No reassignment is in progress for the partition.
    NoReassignmentInProgress = 85, "NO_REASSIGNMENT_IN_PROGRESS", false;
    /// A member of the group subscribes to the topic.
    GroupSubscribedToTopic = 86, "GROUP_SUBSCRIBED_TO_TOPIC", false;
    /// The batch has an invalid record count, timestamp, flag or key.
    InvalidRecord = 87, "INVALID_RECORD", false;
    /// An open transaction may still change this offset.
    UnstableOffsetCommit = 88, "UNSTABLE_OFFSET_COMMIT", true;
    /// A broker limit has been reached; the client should back off and retry.
    ThrottlingQuotaExceeded = 89, "THROTTLING_QUOTA_EXCEEDED", true;
    /// A newer producer has taken the transactional id.
    ProducerFenced = 90, "PRODUCER_FENCED", false;
    /// No such resource.
    ResourceNotFound = 91, "RESOURCE_NOT_FOUND", false;
    /// The request names a resource twice.
    DuplicateResource = 92, "DUPLICATE_RESOURCE", false;
    /// The credential does not meet the broker's requirements.
    UnacceptableCredential = 93, "UNACCEPTABLE_CREDENTIAL", false;
    /// The feature version is invalid.
    InvalidUpdateVersion = 95, "INVALID_UPDATE_VERSION", false;
    /// The feature could not be changed.
    FeatureUpdateFailed = 96, "FEATURE_UPDATE_FAILED", false;
    /// No topic has this id.
    UnknownTopicId = 100, "UNKNOWN_TOPIC_ID", true;
    /// A live broker is already registered with this id.
    DuplicateBrokerRegistration = 101, "DUPLICATE_BROKER_REGISTRATION", false;
    /// No broker is registered with this id.
    BrokerIdNotRegistered = 102, "BROKER_ID_NOT_REGISTERED", false;
    /// The topic id in the request does not match the log's.
    InconsistentTopicId = 103, "INCONSISTENT_TOPIC_ID", true;
    /// The broker belongs to another cluster.
    InconsistentClusterId = 104, "INCONSISTENT_CLUSTER_ID", false;
    /// No such transactional id.
    TransactionalIdNotFound = 105, "TRANSACTIONAL_ID_NOT_FOUND", false;
    /// The fetch session uses topic names and the request uses topic ids, or vice versa.
    FetchSessionTopicIdError = 106, "FETCH_SESSION_TOPIC_ID_ERROR", true;
    /// A replica that is fenced, shutting down or has a stale broker epoch cannot join the ISR.
    IneligibleReplica = 107, "INELIGIBLE_REPLICA", false;
    /// The change was applied and elected a new leader for the partition.
    NewLeaderElected = 108, "NEW_LEADER_ELECTED", false;
    /// The offset is in remote storage.
    OffsetMovedToTieredStorage = 109, "OFFSET_MOVED_TO_TIERED_STORAGE", false;
    /// The member epoch is fenced; the member must give up all partitions and rejoin.
    FencedMemberEpoch = 110, "FENCED_MEMBER_EPOCH", false;
    /// The group instance id is still used by a member that has not left.
    UnreleasedInstanceId = 111, "UNRELEASED_INSTANCE_ID", false;
    /// The broker does not have this assignor.
    UnsupportedAssignor = 112, "UNSUPPORTED_ASSIGNOR", false;
    /// The member epoch is stale; the member must retry with the epoch from its next heartbeat.
    StaleMemberEpoch = 113, "STALE_MEMBER_EPOCH", false;
    /// The request was sent to the wrong type of endpoint.
    MismatchedEndpointType = 114, "MISMATCHED_ENDPOINT_TYPE", false;
    /// The endpoint type is unknown.
    UnsupportedEndpointType = 115, "UNSUPPORTED_ENDPOINT_TYPE", false;
    /// The telemetry subscription does not exist.
    UnknownSubscriptionId = 117, "UNKNOWN_SUBSCRIPTION_ID", false;
    /// The telemetry data exceeds the broker's limit.
    TelemetryTooLarge = 118, "TELEMETRY_TOO_LARGE", false;
    /// The transaction must be aborted.
    TransactionAbortable = 120, "TRANSACTION_ABORTABLE", false;
    /// The member does not hold the acquisition lock of an acknowledged record.
    InvalidRecordState = 121, "INVALID_RECORD_STATE", false;
    /// The share session does not exist; the client must start a new one.
    ShareSessionNotFound = 122, "SHARE_SESSION_NOT_FOUND", true;
    /// The share session epoch does not match; the client must start a new session.
    InvalidShareSessionEpoch = 123, "INVALID_SHARE_SESSION_EPOCH", true;
    /// The state epoch is older than the share-partition's.
    FencedStateEpoch = 124, "FENCED_STATE_EPOCH", false;
    /// The broker is already a voter.
    DuplicateVoter = 126, "DUPLICATE_VOTER", false;
    /// The broker is not a voter.
    VoterNotFound = 127, "VOTER_NOT_FOUND", false;
    /// The regular expression is invalid.
    InvalidRegularExpression = 128, "INVALID_REGULAR_EXPRESSION", false;
    /// The client's metadata is stale: start from the bootstrap servers.
    RebootstrapRequired = 129, "REBOOTSTRAP_REQUIRED", false;
    /// The topology of a Streams group is invalid.
    StreamsInvalidTopology = 130, "STREAMS_INVALID_TOPOLOGY", false;
    /// The topology has changed without a new topology epoch.
    StreamsInvalidTopologyEpoch = 131, "STREAMS_INVALID_TOPOLOGY_EPOCH", false;
    /// The topology epoch is older than the group's.
    StreamsTopologyFenced = 132, "STREAMS_TOPOLOGY_FENCED", false;
    /// The broker has reached its limit of share sessions.
    ShareSessionLimitReached = 133, "SHARE_SESSION_LIMIT_REACHED", true;
}

impl std::fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}
