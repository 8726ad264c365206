//! Sample messages for replica streams: the opening messages and one record of each variant.

use bytes::{Bytes, BytesMut};
use millrace_model::{BrokerEpoch, BrokerId, ClusterId, ErrorCode, LeaderEpoch, Offset, ShardId};
use millrace_wire::{
    FOUNDING_LEN, FollowerBody, FollowerRecord, LeaderBody, LeaderRecord, QuorumOpen, Record,
    ReplicaMark, ReplicaOpen, ReplicaOpened, ReplicaPosition, ReplicaRoute, StreamKind,
    Subscription, encode,
};

use super::log;

fn position() -> ReplicaPosition {
    ReplicaPosition {
        end: Offset(0x0102),
        log_start: Offset(0x03),
        last_epoch: Some(LeaderEpoch(4)),
    }
}

pub(super) fn opening_messages() -> Vec<(String, Bytes)> {
    let subscription = Subscription {
        log: log(),
        session: 9,
        epoch: LeaderEpoch(5),
        position: position(),
    };
    let empty = Subscription {
        position: ReplicaPosition {
            last_epoch: None,
            ..position()
        },
        ..subscription
    };
    let open = ReplicaOpen {
        cluster: ClusterId([0xc1; 16]),
        broker: BrokerId(2),
        broker_epoch: BrokerEpoch(0x0607),
        shard: ShardId(1),
        partitions: vec![subscription, empty],
    };
    let opened = ReplicaOpened {
        broker: BrokerId(1),
        broker_epoch: BrokerEpoch(0x0608),
        shard: ShardId(3),
    };
    let kind = StreamKind::Replicate;
    let route = encode(
        StreamKind::ReplicaRoute,
        &ReplicaRoute { shard: ShardId(3) },
    );
    vec![
        ("replica_route".into(), route.unwrap()),
        ("replica_open".into(), encode(kind, &open).unwrap()),
        ("replica_opened".into(), encode(kind, &opened).unwrap()),
    ]
}

/// Opens a quorum stream.
pub(super) fn quorum_open(founding_id: Option<[u8; FOUNDING_LEN]>) -> Bytes {
    let open = QuorumOpen {
        cluster: ClusterId([0xc1; 16]),
        broker: BrokerId(2),
        founding: founding_id,
    };
    encode(StreamKind::Quorum, &open).unwrap()
}

fn bytes(record: &impl Record) -> Vec<u8> {
    let mut out = BytesMut::new();
    record.put(&mut out);
    out.to_vec()
}

/// Every record as bytes on the wire.
pub(crate) fn records() -> Vec<(&'static str, Vec<u8>)> {
    let mark = ReplicaMark {
        high_watermark: Offset(0x11),
        log_start: Offset(0x12),
        end: Offset(0x13),
    };
    let follower = |body| {
        bytes(&FollowerRecord {
            log: log(),
            session: 9,
            epoch: LeaderEpoch(5),
            body,
        })
    };
    let leader = |body| {
        bytes(&LeaderRecord {
            log: log(),
            session: 9,
            body,
        })
    };
    let diverging = LeaderBody::Diverging {
        epoch: LeaderEpoch(4),
        end: Offset(0x14),
    };
    vec![
        (
            "follower.subscribe",
            follower(FollowerBody::Subscribe(position())),
        ),
        (
            "follower.progress",
            follower(FollowerBody::Progress(Offset(0x21))),
        ),
        ("follower.unsubscribe", follower(FollowerBody::Unsubscribe)),
        (
            "leader.frames",
            leader(LeaderBody::Frames { len: 64, mark }),
        ),
        ("leader.watermark", leader(LeaderBody::Watermark(mark))),
        ("leader.diverging", leader(diverging)),
        (
            "leader.out_of_range",
            leader(LeaderBody::OutOfRange(Offset(0x15))),
        ),
        (
            "leader.refused",
            leader(LeaderBody::refused(ErrorCode::FencedLeaderEpoch)),
        ),
        (
            "leader.snapshot",
            leader(LeaderBody::Snapshot {
                len: 4,
                offset: Offset(0x16),
            }),
        ),
        ("leader.tier", leader(LeaderBody::Tier { len: 72 })),
        (
            "leader.tiered_start",
            leader(LeaderBody::TieredStart { len: 96 }),
        ),
    ]
}
