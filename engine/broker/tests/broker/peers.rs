//! Tests how a cluster member handles callers that are not its peers or that send false claims.

use std::time::Duration;

use bytes::BytesMut;
use millrace_client::ErrorCode;
use millrace_engine::config::{Config, OptionalPath, Voter, Voters};
use millrace_model::{
    BrokerEpoch, BrokerId, ClusterId, LeaderEpoch, LogId, PartitionId, ShardId, TopicId,
};
use millrace_net::{PeerFiles, PeerIdentity};
use millrace_wire::{
    FollowerBody, FollowerRecord, InterBrokerApi, InterBrokerRequest, MAX_MESSAGE_LEN, Message,
    PeerName, QuorumOpen, Record as _, ReplicaOpen, ReplicaOpened, ReplicaRoute, Request, Response,
    StreamKind, encode, put_quorum_message, reset_code,
};

use crate::certificates::{CertificateAuthority, Files};
use crate::raw::Raw;
use crate::rig::Rig;

const CLUSTER: ClusterId = ClusterId([0xc1; 16]);
const OTHER_CLUSTER: ClusterId = ClusterId([0xc2; 16]);
const ONE: BrokerId = BrokerId(1);
const TWO: BrokerId = BrokerId(2);
const THREE: BrokerId = BrokerId(3);

fn name(broker: BrokerId, cluster: ClusterId) -> PeerName {
    PeerName { broker, cluster }
}

/// Configures broker 1 as the only voter of its cluster.
fn make_member(config: &mut Config, files: &Files) {
    config.node_id = ONE.0;
    config.cluster_id = Some(CLUSTER);
    config.controller_quorum_voters = Voters(vec![Voter {
        broker: ONE,
        host: "127.0.0.1".into(),
        port: 1,
    }]);
    config.tls_certificate = OptionalPath(Some(files.certificate.clone()));
    config.tls_key = OptionalPath(Some(files.key.clone()));
    config.tls_ca = OptionalPath(Some(files.authority.clone()));
}

fn member(ca: &CertificateAuthority) -> Rig {
    let files = ca.broker(name(ONE, CLUSTER));
    Rig::start_with(|config| make_member(config, &files))
}

async fn peer(rig: &Rig, ca: &CertificateAuthority, peer: PeerName) -> Raw {
    let files = ca.broker(peer);
    let files = PeerFiles {
        certificate: &files.certificate,
        key: &files.key,
        ca: &files.authority,
    };
    let identity = PeerIdentity::from_files(files, peer).unwrap();
    Raw::connect_as_peer(rig.addr(), &identity, name(ONE, CLUSTER)).await
}

fn quorum_open(broker: BrokerId, cluster: ClusterId) -> QuorumOpen {
    QuorumOpen {
        cluster,
        broker,
        founding: None,
    }
}

fn replica_open(broker: BrokerId, cluster: ClusterId) -> ReplicaOpen {
    ReplicaOpen {
        cluster,
        broker,
        broker_epoch: BrokerEpoch(1),
        shard: ShardId(0),
        partitions: Vec::new(),
    }
}

async fn rejection<M: Message>(raw: &Raw, kind: StreamKind, open: &M) -> ErrorCode {
    raw.open(kind, open).await.rejection().await
}

async fn request(raw: &Raw, request: &Request) -> ErrorCode {
    match raw.request(request).await {
        Response::Error(error) => ErrorCode::from_i16(error.code),
        _ => ErrorCode::None,
    }
}

/// Returns a request of each API that an empty cluster can serve, in the current and the old form.
fn inter_broker_requests() -> [(InterBrokerRequest, Request); 4] {
    let share = r#"["g",{"ChangeState":[[[[7,7,7,7,7,7,7,7,7,7,7,7,7,7,7,7],0],1,"Earliest"]]}]"#;
    let query = r#"{"user":null,"address":"127.0.0.1","question":"Topics"}"#;
    [
        both_forms(InterBrokerApi::ShareGroup, share),
        both_forms(InterBrokerApi::ClusterQuery, query),
        both_forms(InterBrokerApi::Mirror, r#"{"Positions":[]}"#),
        both_forms(InterBrokerApi::StoreId, "null"),
    ]
}

fn both_forms(api: InterBrokerApi, body: &str) -> (InterBrokerRequest, Request) {
    let observe = |path| Request::Observe { path };
    let legacy = match api {
        InterBrokerApi::ShareGroup => observe(format!("/share-groups {body}")),
        InterBrokerApi::ClusterQuery => observe(format!("/for-people {body}")),
        InterBrokerApi::Mirror => Request::Mirror(body.to_owned()),
        InterBrokerApi::StoreId => observe("/store-id".to_owned()),
    };
    let request = InterBrokerRequest {
        api,
        forward_to: None,
        body: body.to_owned(),
    };
    (request, legacy)
}

async fn call(raw: &Raw, request: &InterBrokerRequest) -> Response {
    let mut stream = raw.open(StreamKind::InterBroker, request).await;
    stream.message::<Response>().await.unwrap().1
}

/// Connects as broker 2, and waits until broker 1 has joined its cluster.
async fn connect_after_join(rig: &Rig, ca: &CertificateAuthority) -> Raw {
    let raw = peer(rig, ca, name(TWO, CLUSTER)).await;
    let metadata = Request::Metadata { topics: None };
    let joined = async {
        while request(&raw, &metadata).await != ErrorCode::None {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), joined)
        .await
        .unwrap();
    raw
}

/// Asserts that a caller that is not an authenticated peer cannot use inter-broker streams.
async fn assert_peer_access_denied(raw: &Raw, broker: BrokerId, cluster: ClusterId) {
    const REJECTED: ErrorCode = ErrorCode::ClusterAuthorizationFailed;
    let open = quorum_open(broker, cluster);
    assert_eq!(rejection(raw, StreamKind::Quorum, &open).await, REJECTED);
    let open = replica_open(broker, cluster);
    assert_eq!(rejection(raw, StreamKind::Replicate, &open).await, REJECTED);
    let route = ReplicaRoute { shard: ShardId(1) };
    assert_eq!(
        rejection(raw, StreamKind::ReplicaRoute, &route).await,
        REJECTED
    );
    assert_eq!(request(raw, &Request::Peer(vec![1])).await, REJECTED);
    for (current, legacy) in inter_broker_requests() {
        assert_eq!(
            rejection(raw, StreamKind::InterBroker, &current).await,
            REJECTED
        );
        assert_ne!(request(raw, &legacy).await, ErrorCode::None, "{legacy:?}");
    }
    assert_eq!(
        request(raw, &Request::Metrics).await,
        ErrorCode::None,
        "client requests are still served"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standalone_broker_has_no_peers() {
    let rig = Rig::start();
    let raw = Raw::connect(rig.addr(), 0, 2).await;
    assert_peer_access_denied(&raw, TWO, CLUSTER).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unauthenticated_peer_is_not_treated_as_a_broker() {
    let ca = CertificateAuthority::new("ours");
    let rig = member(&ca);
    let no_certificate = Raw::connect(rig.addr(), 0, 2).await;
    assert_peer_access_denied(&no_certificate, TWO, CLUSTER).await;
    let other_cluster = peer(&rig, &ca, name(TWO, OTHER_CLUSTER)).await;
    assert_peer_access_denied(&other_cluster, TWO, CLUSTER).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_with_a_false_identity_is_rejected() {
    let ca = CertificateAuthority::new("ours");
    let rig = member(&ca);
    let two = peer(&rig, &ca, name(TWO, CLUSTER)).await;
    let stolen = quorum_open(THREE, CLUSTER);
    let code = rejection(&two, StreamKind::Quorum, &stolen).await;
    assert_eq!(code, ErrorCode::ClusterAuthorizationFailed);
    let other_cluster = quorum_open(TWO, OTHER_CLUSTER);
    let code = rejection(&two, StreamKind::Quorum, &other_cluster).await;
    assert_eq!(code, ErrorCode::InconsistentClusterId);
    let stolen = replica_open(THREE, CLUSTER);
    let code = rejection(&two, StreamKind::Replicate, &stolen).await;
    assert_eq!(code, ErrorCode::ClusterAuthorizationFailed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_peer_messages_do_no_harm() {
    let ca = CertificateAuthority::new("ours");
    let rig = member(&ca);
    let two = peer(&rig, &ca, name(TWO, CLUSTER)).await;
    // Send invalid messages, and then one whose declared length is too large.
    let open = encode(StreamKind::Quorum, &quorum_open(TWO, CLUSTER)).unwrap();
    let mut bytes = BytesMut::from(&open[..]);
    for garbage in [&b""[..], b"x", &[0xff; 300]] {
        put_quorum_message(&mut bytes, garbage);
    }
    let too_long = u32::try_from(MAX_MESSAGE_LEN).unwrap() + 1;
    bytes.extend_from_slice(&too_long.to_le_bytes());
    let stream = two.open_with(&bytes).await;
    let stopped = stream.send.stopped().await.unwrap().unwrap();
    assert_eq!(
        stopped.into_inner(),
        u64::from(reset_code(ErrorCode::InvalidRequest))
    );
    let route = ReplicaRoute {
        shard: ShardId(200),
    };
    let code = rejection(&two, StreamKind::ReplicaRoute, &route).await;
    assert_eq!(code, ErrorCode::InvalidRequest);
    for garbage in [vec![], vec![1], vec![0xff; 300]] {
        assert_ne!(
            request(&two, &Request::Peer(garbage)).await,
            ErrorCode::None
        );
    }
    assert_eq!(request(&two, &Request::Metrics).await, ErrorCode::None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_forms_of_an_inter_broker_request_have_the_same_response() {
    let ca = CertificateAuthority::new("ours");
    let rig = member(&ca);
    let two = connect_after_join(&rig, &ca).await;
    for (current, legacy) in inter_broker_requests() {
        let response = call(&two, &current).await;
        assert!(
            matches!(response, Response::Text(_)),
            "{current:?}: {response:?}"
        );
        assert_eq!(two.request(&legacy).await, response);
    }

    // Broker 3 is unknown, so forwarding fails.
    let (mut current, _) = both_forms(InterBrokerApi::ShareGroup, r#"["g","ListPartitions"]"#);
    current.forward_to = Some(THREE);
    let code = rejection(&two, StreamKind::InterBroker, &current).await;
    assert_eq!(code, ErrorCode::BrokerNotAvailable);
    let relayed = r#"["g",{"Relay":[3,"ListPartitions"]}]"#;
    let (_, legacy) = both_forms(InterBrokerApi::ShareGroup, relayed);
    assert_eq!(request(&two, &legacy).await, code);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_inter_broker_request_is_rejected() {
    const INVALID: ErrorCode = ErrorCode::InvalidRequest;
    let ca = CertificateAuthority::new("ours");
    let rig = member(&ca);
    let two = connect_after_join(&rig, &ca).await;
    for (valid, _) in inter_broker_requests() {
        let truncated = &valid.body[..valid.body.len() - 1];
        for body in ["", truncated, r#"["g","Unknown"]"#] {
            let (current, legacy) = both_forms(valid.api, body);
            assert_eq!(
                rejection(&two, StreamKind::InterBroker, &current).await,
                INVALID
            );
            // The old form of `StoreId` has no body.
            if valid.api != InterBrokerApi::StoreId {
                assert_eq!(request(&two, &legacy).await, INVALID);
            }
        }
    }
    let other_message = ReplicaRoute { shard: ShardId(0) };
    assert_eq!(
        rejection(&two, StreamKind::InterBroker, &other_message).await,
        INVALID
    );
}

/// One of the two shards has the connection, and the other gets a forwarded stream.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_routed_replica_stream_is_authorized_and_read_to_its_end() {
    let ca = CertificateAuthority::new("ours");
    let rig = member(&ca);
    let two = peer(&rig, &ca, name(TWO, CLUSTER)).await;
    let ignored = FollowerRecord {
        log: LogId {
            topic: TopicId([7; 16]),
            partition: PartitionId(0),
        },
        session: 1,
        epoch: LeaderEpoch(1),
        body: FollowerBody::Unsubscribe,
    };
    // More than may be queued between the shards.
    let mut records = BytesMut::new();
    while records.len() < 512 << 10 {
        ignored.put(&mut records);
    }
    records.extend_from_slice(&[0xff; 300]);
    for shard in [0, 1].map(ShardId) {
        let open_as = async |broker| {
            let route = ReplicaRoute { shard };
            let mut stream = two.open(StreamKind::ReplicaRoute, &route).await;
            assert_eq!(stream.message::<ReplicaRoute>().await.unwrap().1, route);
            let open = encode(StreamKind::Replicate, &replica_open(broker, CLUSTER)).unwrap();
            stream.send.write_all(&open).await.unwrap();
            stream
        };
        let code = open_as(THREE).await.rejection().await;
        assert_eq!(code, ErrorCode::ClusterAuthorizationFailed);

        let mut stream = open_as(TWO).await;
        let (_, opened) = stream.message::<ReplicaOpened>().await.unwrap();
        assert_eq!(opened.shard, shard);
        stream.send.write_all(&records).await.unwrap();
        // The owner ends the stream at the invalid bytes.
        stream.recv.read_to_end(0).await.unwrap();
    }
}
