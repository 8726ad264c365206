//! Requests between controllers, apart from quorum messages: forwarded changes, heartbeats, quorum
//! status, broker discovery and metadata comparisons.
//!
//! The layout is `MRCA` (request) or `MRCB` (response), the version (u16, little-endian), two zero
//! bytes and the archived body. Error codes are sent as Kafka's numbers, so that an older version
//! reads a new code as unknown instead of as damage. `tests/golden_files.rs` pins the layout.

use millrace_model::{BrokerEpoch, BrokerId, ErrorCode, ProducerId};
use rkyv::rancor;

use super::balancer::LoadReport;
use super::{
    Acl, ClusterRequest, Command, CommandResult, DiskReport, Heartbeat, MetadataSummary, Partition,
    PartitionOutcome, VoterChange,
};
use crate::metadata::{MAX_BROKERS, PrefixError, Rejection, decode, encode};
use crate::quorum::{Index, QuorumReport};

const REQUEST_MAGIC: [u8; 4] = *b"MRCA";
const RESPONSE_MAGIC: [u8; 4] = *b"MRCB";
const VERSION: u16 = 1;

/// Maximum number of brokers in a discovery response, which equals the broker limit.
pub const MAX_PEER_ADDRESSES: usize = MAX_BROKERS;

/// A requested metadata change.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum MetadataChange {
    /// A request that the leader plans against its own state.
    Request(ClusterRequest),
    /// A command to propose as is.
    Command(Command),
    /// The addition or removal of a voter.
    Voters(VoterChange),
}

/// A broker and its address.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct PeerAddress {
    /// The broker.
    pub broker: BrokerId,
    /// Host name or address of the QUIC listener.
    pub host: String,
    /// Port of the QUIC listener.
    pub port: u16,
    /// The number of shards.
    pub shards: u8,
}

/// The leader and the brokers known to a broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiscoveryResponse {
    /// The quorum leader.
    pub leader: Option<BrokerId>,
    /// The brokers of the cluster, at most [`MAX_PEER_ADDRESSES`].
    pub brokers: Vec<PeerAddress>,
}

/// A broker's report to a peer whose own disk or lease is in doubt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct PeerCondition {
    /// The responding broker's disk report.
    pub disk: DiskReport,
    /// Index of the last metadata entry that the responding broker has applied.
    pub applied: u64,
    /// Whether the requesting broker is fenced as of that entry.
    pub is_requester_fenced: bool,
}

/// A request from one controller to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerRequest {
    /// A metadata change.
    MetadataChange {
        /// The change.
        change: MetadataChange,
        /// Whether this retries an attempt whose outcome is unknown.
        is_retry: bool,
    },
    /// A broker heartbeat.
    Heartbeat(Heartbeat),
    /// Requests the quorum status.
    Status,
    /// Requests the leader and the broker addresses. Sent by a broker that has no contact with the
    /// leader.
    Discovery,
    /// Exchanges metadata summaries. Versions without founding IDs reject it as damaged.
    Compare(MetadataSummary),
    /// Requests a [`PeerCondition`]. Older versions reject it as damaged.
    Condition,
    /// Requests a [`LoadReport`]. Older versions reject it as damaged.
    Load,
}

/// A controller's response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerResponse {
    /// The outcome of a change.
    Outcome {
        /// The log index from which the change is visible.
        at: Index,
        /// The result, or the reason for the rejection.
        outcome: Result<CommandResult, Rejection>,
    },
    /// The response to a heartbeat.
    Heartbeat {
        /// [`ErrorCode::None`], or the reason why the heartbeat was rejected.
        code: ErrorCode,
        /// Whether the sender is fenced.
        fenced: bool,
        /// Whether the sender asked to shut down and may now do so.
        may_stop: bool,
    },
    /// The quorum status. Nodes other than the leader respond with [`ErrorCode::NotController`].
    Status(QuorumReport),
    /// The leader and the broker addresses.
    Discovery(DiscoveryResponse),
    /// The responding broker's metadata summary.
    Summary(MetadataSummary),
    /// The response to [`PeerRequest::Condition`].
    Condition(PeerCondition),
    /// The response to [`PeerRequest::Load`].
    Load(LoadReport),
}

/// An error from decoding a request or response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerCodecError {
    /// The magic is wrong.
    #[error("not a controller request or response")]
    Magic,
    /// A later version of Millrace sent the message.
    #[error("controller message of version {0}, but this broker supports up to {VERSION}")]
    Version(u16),
    /// The archive fails validation.
    #[error("damaged controller message: {0}")]
    Corrupt(String),
}

#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
enum RequestBody {
    MetadataChange {
        change: MetadataChange,
        again: bool,
    },
    Heartbeat {
        broker: BrokerId,
        epoch: BrokerEpoch,
        applied: u64,
        wants_to_stop: bool,
    },
    Status,
    Discovery,
    /// Boxed so that the earlier variants keep their layout.
    Compare(Box<MetadataSummary>),
    Condition,
    Load,
}

#[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
enum ResponseBody {
    Done {
        at: u64,
    },
    Registered {
        at: u64,
        epoch: BrokerEpoch,
    },
    ProducerIds {
        at: u64,
        first: ProducerId,
        count: u32,
    },
    Partitions {
        at: u64,
        outcomes: Vec<(i16, Option<Partition>)>,
    },
    Refused {
        at: u64,
        code: i16,
        message: String,
    },
    Heartbeat {
        code: i16,
        fenced: bool,
        may_stop: bool,
    },
    /// Boxed so that the earlier variants keep their layout.
    Status(Box<QuorumReport>),
    Discovery {
        leader: Option<BrokerId>,
        brokers: Vec<PeerAddress>,
    },
    Compared(Box<MetadataSummary>),
    AclsRemoved {
        at: u64,
        acls: Vec<Vec<Acl>>,
    },
    Condition(Box<PeerCondition>),
    Load(Box<LoadReport>),
}

impl PeerRequest {
    /// Encodes the request.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let body = match self.clone() {
            Self::MetadataChange { change, is_retry } => RequestBody::MetadataChange {
                change,
                again: is_retry,
            },
            Self::Heartbeat(Heartbeat {
                broker,
                epoch,
                applied,
                wants_to_stop,
            }) => RequestBody::Heartbeat {
                broker,
                epoch,
                applied: applied.0,
                wants_to_stop,
            },
            Self::Status => RequestBody::Status,
            Self::Discovery => RequestBody::Discovery,
            Self::Compare(summary) => RequestBody::Compare(Box::new(summary)),
            Self::Condition => RequestBody::Condition,
            Self::Load => RequestBody::Load,
        };
        let body = rkyv::to_bytes::<rancor::Error>(&body).expect("memory is the only limit");
        encode(REQUEST_MAGIC, VERSION, &body)
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// The bytes have the wrong magic, are damaged, or have a later version.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, PeerCodecError> {
        let body = decode(REQUEST_MAGIC, VERSION, bytes)?;
        let body = rkyv::from_bytes::<RequestBody, rancor::Error>(&body)?;
        Ok(match body {
            RequestBody::MetadataChange {
                change,
                again: is_retry,
            } => Self::MetadataChange { change, is_retry },
            RequestBody::Heartbeat {
                broker,
                epoch,
                applied,
                wants_to_stop,
            } => Self::Heartbeat(Heartbeat {
                broker,
                epoch,
                applied: Index(applied),
                wants_to_stop,
            }),
            RequestBody::Status => Self::Status,
            RequestBody::Discovery => Self::Discovery,
            RequestBody::Compare(summary) => Self::Compare(*summary),
            RequestBody::Condition => Self::Condition,
            RequestBody::Load => Self::Load,
        })
    }
}

impl PeerResponse {
    /// Encodes the response.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let body = match self.clone() {
            Self::Outcome { at, outcome } => body_of(at.0, outcome),
            Self::Heartbeat {
                code,
                fenced,
                may_stop,
            } => ResponseBody::Heartbeat {
                code: code as i16,
                fenced,
                may_stop,
            },
            Self::Status(report) => ResponseBody::Status(Box::new(report)),
            Self::Discovery(DiscoveryResponse { leader, brokers }) => {
                ResponseBody::Discovery { leader, brokers }
            }
            Self::Summary(summary) => ResponseBody::Compared(Box::new(summary)),
            Self::Condition(condition) => ResponseBody::Condition(Box::new(condition)),
            Self::Load(report) => ResponseBody::Load(Box::new(report)),
        };
        let body = rkyv::to_bytes::<rancor::Error>(&body).expect("memory is the only limit");
        encode(RESPONSE_MAGIC, VERSION, &body)
    }

    /// Decodes a response.
    ///
    /// # Errors
    /// The bytes have the wrong magic, are damaged, or have a later version.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, PeerCodecError> {
        let body = decode(RESPONSE_MAGIC, VERSION, bytes)?;
        let body = rkyv::from_bytes::<ResponseBody, rancor::Error>(&body)?;
        let (at, outcome) = match body {
            ResponseBody::Done { at } => (at, Ok(CommandResult::Done)),
            ResponseBody::Registered { at, epoch } => (at, Ok(CommandResult::Registered(epoch))),
            ResponseBody::ProducerIds { at, first, count } => {
                (at, Ok(CommandResult::ProducerIds { first, count }))
            }
            ResponseBody::Partitions { at, outcomes } => {
                let outcome = |(code, partition)| PartitionOutcome {
                    code: ErrorCode::from_i16(code),
                    partition,
                };
                let outcomes = outcomes.into_iter().map(outcome).collect();
                (at, Ok(CommandResult::Partitions(outcomes)))
            }
            ResponseBody::Refused { at, code, message } => {
                (at, Err(Rejection::new(ErrorCode::from_i16(code), message)))
            }
            ResponseBody::Heartbeat {
                code,
                fenced,
                may_stop,
            } => {
                return Ok(Self::Heartbeat {
                    code: ErrorCode::from_i16(code),
                    fenced,
                    may_stop,
                });
            }
            ResponseBody::Status(report) => return Ok(Self::Status(*report)),
            ResponseBody::Discovery {
                leader,
                mut brokers,
            } => {
                brokers.truncate(MAX_PEER_ADDRESSES);
                return Ok(Self::Discovery(DiscoveryResponse { leader, brokers }));
            }
            ResponseBody::Compared(summary) => return Ok(Self::Summary(*summary)),
            ResponseBody::Condition(condition) => return Ok(Self::Condition(*condition)),
            ResponseBody::Load(report) => return Ok(Self::Load(*report)),
            ResponseBody::AclsRemoved { at, acls } => (at, Ok(CommandResult::AclsRemoved(acls))),
        };
        let at = Index(at);
        Ok(Self::Outcome { at, outcome })
    }
}

fn body_of(at: u64, outcome: Result<CommandResult, Rejection>) -> ResponseBody {
    match outcome {
        Ok(CommandResult::Done) => ResponseBody::Done { at },
        Ok(CommandResult::Registered(epoch)) => ResponseBody::Registered { at, epoch },
        Ok(CommandResult::ProducerIds { first, count }) => {
            ResponseBody::ProducerIds { at, first, count }
        }
        Ok(CommandResult::Partitions(outcomes)) => {
            let outcome = |it: PartitionOutcome| (it.code as i16, it.partition);
            let outcomes = outcomes.into_iter().map(outcome).collect();
            ResponseBody::Partitions { at, outcomes }
        }
        Ok(CommandResult::AclsRemoved(acls)) => ResponseBody::AclsRemoved { at, acls },
        Err(Rejection { code, message }) => ResponseBody::Refused {
            at,
            code: code as i16,
            message,
        },
    }
}

impl From<PrefixError> for PeerCodecError {
    fn from(error: PrefixError) -> Self {
        match error {
            PrefixError::Magic => Self::Magic,
            PrefixError::Version(version) => Self::Version(version),
        }
    }
}

impl From<rancor::Error> for PeerCodecError {
    fn from(error: rancor::Error) -> Self {
        Self::Corrupt(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use millrace_model::{IncarnationId, TopicId};

    use super::super::{Cluster, FoundingClaim, FoundingId};
    use super::*;
    use crate::quorum::MemberReport;

    fn requests() -> Vec<PeerRequest> {
        let create = ClusterRequest::CreateTopic {
            name: "orders".to_owned(),
            id: TopicId([7; 16]),
            partitions: 3,
            replication: 2,
            overrides: vec![("retention.ms".to_owned(), "1".to_owned())],
            internal: false,
        };
        let unfence = Command::Unfence {
            broker: BrokerId(3),
            epoch: BrokerEpoch(9),
        };
        vec![
            PeerRequest::MetadataChange {
                change: MetadataChange::Request(create),
                is_retry: true,
            },
            PeerRequest::MetadataChange {
                change: MetadataChange::Command(unfence),
                is_retry: false,
            },
            PeerRequest::Heartbeat(Heartbeat {
                broker: BrokerId(3),
                epoch: BrokerEpoch(9),
                applied: Index(77),
                wants_to_stop: true,
            }),
            PeerRequest::Status,
            PeerRequest::MetadataChange {
                change: MetadataChange::Voters(VoterChange::Remove(BrokerId(2))),
                is_retry: false,
            },
            PeerRequest::Discovery,
            PeerRequest::Compare(summary()),
            PeerRequest::Condition,
            PeerRequest::Load,
        ]
    }

    fn summary() -> MetadataSummary {
        let founding_id = FoundingId::from_incarnation(IncarnationId([5; 16]));
        let claim = FoundingClaim {
            founding: Some(founding_id),
            is_committed: true,
        };
        Cluster::default().summary(claim, Some(BrokerId(1)))
    }

    fn responses() -> Vec<PeerResponse> {
        let outcomes = vec![
            PartitionOutcome {
                code: ErrorCode::None,
                partition: Some(Partition::default()),
            },
            PartitionOutcome {
                code: ErrorCode::FencedLeaderEpoch,
                partition: None,
            },
        ];
        let outcomes = [
            Ok(CommandResult::Done),
            Ok(CommandResult::Registered(BrokerEpoch(4))),
            Ok(CommandResult::ProducerIds {
                first: ProducerId(1000),
                count: 1000,
            }),
            Ok(CommandResult::Partitions(outcomes)),
            Err(Rejection::new(ErrorCode::TopicAlreadyExists, "it exists")),
        ];
        let responses = outcomes.into_iter().map(|outcome| PeerResponse::Outcome {
            at: Index(5),
            outcome,
        });
        let heartbeat = PeerResponse::Heartbeat {
            code: ErrorCode::StaleBrokerEpoch,
            fenced: true,
            may_stop: false,
        };
        let member = |id, votes| MemberReport {
            id: BrokerId(id),
            votes,
            matched: 7,
            is_caught_up: votes,
            silent_ms: 12,
        };
        let report = PeerResponse::Status(QuorumReport {
            leader: BrokerId(1),
            term: 3,
            commit: 9,
            members: vec![member(1, true), member(2, false)],
        });
        let discovery = PeerResponse::Discovery(DiscoveryResponse {
            leader: Some(BrokerId(2)),
            brokers: vec![PeerAddress {
                broker: BrokerId(2),
                host: "b2".to_owned(),
                port: 9644,
                shards: 4,
            }],
        });
        let summary_response = PeerResponse::Summary(summary());
        let condition = PeerResponse::Condition(PeerCondition {
            disk: DiskReport::default(),
            applied: 9,
            is_requester_fenced: true,
        });
        responses
            .chain([heartbeat, report, discovery, summary_response, condition])
            .collect()
    }

    #[test]
    fn messages_round_trip() {
        for request in requests() {
            let bytes = request.to_bytes();
            assert_eq!(PeerRequest::from_bytes(&bytes), Ok(request));
            assert_eq!(PeerResponse::from_bytes(&bytes), Err(PeerCodecError::Magic));
        }
        for response in responses() {
            assert_eq!(PeerResponse::from_bytes(&response.to_bytes()), Ok(response));
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic() {
        let mut random = fastrand::Rng::with_seed(3);
        let requests = requests().into_iter().map(|it| it.to_bytes());
        let responses = responses().into_iter().map(|it| it.to_bytes());
        for bytes in requests.chain(responses) {
            for _ in 0..2_000 {
                let mut mutated = bytes.clone();
                for _ in 0..random.usize(1..4) {
                    let at = random.usize(8..mutated.len());
                    mutated[at] = random.u8(..);
                }
                mutated.truncate(random.usize(0..=mutated.len()));
                let _ = PeerRequest::from_bytes(&mutated);
                let _ = PeerResponse::from_bytes(&mutated);
            }
        }
        let mut newer = encoded_request();
        newer[4] = 2;
        assert_eq!(
            PeerRequest::from_bytes(&newer),
            Err(PeerCodecError::Version(2))
        );
    }

    fn encoded_request() -> Vec<u8> {
        requests()[0].to_bytes()
    }
}
