//! Tests that invalid messages from peers are rejected without harm.

use std::rc::Rc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use millrace_model::{
    BrokerEpoch, BrokerId, ClusterId, LeaderEpoch, LogId, MAX_FRAME_LEN, Offset, PartitionId,
    ShardId,
};
use millrace_replication::partition::Acks;
use millrace_runtime::sleep;
use millrace_wire::{
    FollowerBody, FollowerRecord, LeaderBody, LeaderRecord, Message, MessageReader, Record,
    RecordReader, ReplicaMark, ReplicaOpen, ReplicaOpened, ReplicaPosition, StreamKind, encode,
};

use super::world::{Broker, LOG, Outcomes, World, run, until};

fn open_as(broker: u32, broker_epoch: u64) -> ReplicaOpen {
    ReplicaOpen {
        cluster: ClusterId([3; 16]),
        broker: BrokerId(broker),
        broker_epoch: BrokerEpoch(broker_epoch),
        shard: ShardId(0),
        partitions: Vec::new(),
    }
}

fn bytes(record: &FollowerRecord) -> Bytes {
    let mut out = BytesMut::new();
    record.put(&mut out);
    out.freeze()
}

/// Reads the opening message of a stream direction and returns what follows it.
async fn opened<M: Message>(from: &flume::Receiver<Bytes>) -> RecordReader {
    let mut reader = MessageReader::default();
    while reader.message::<M>().unwrap().is_none() {
        reader.push(from.recv_async().await.unwrap());
    }
    RecordReader::new(reader.into_rest())
}

async fn next<R: Record>(reader: &mut RecordReader, from: &flume::Receiver<Bytes>) -> R {
    loop {
        match reader.next_record::<R>().unwrap() {
            Some(record) => return record,
            None => reader.push(from.recv_async().await.unwrap()),
        }
    }
}

/// Reads until the leader rejects the stream.
async fn rejected(from: &flume::Receiver<Bytes>) {
    let mut reader = opened::<ReplicaOpened>(from).await;
    loop {
        let record: LeaderRecord = next(&mut reader, from).await;
        if matches!(record.body, LeaderBody::Refused(_)) {
            return;
        }
    }
}

async fn leader(world: &Rc<World>) -> Rc<Broker> {
    let leader = world.broker(1);
    until("broker 1 leads", || leader.partition.is_leader()).await;
    let outcomes = Rc::<Outcomes>::default();
    leader.produce((&outcomes, 0), Acks::Leader, "one").unwrap();
    until("the append completes", || outcomes.of(0).is_some()).await;
    leader
}

#[test]
fn an_unknown_peer_gets_no_stream() {
    run(|| async {
        let world = World::new(2, 1).await;
        let leader = leader(&world).await;
        let other_cluster = ReplicaOpen {
            cluster: ClusterId([4; 16]),
            ..open_as(2, 100)
        };
        for open in [other_cluster, open_as(1, 100)] {
            let (_out, from) = world.stream_to(&leader, BrokerId(2), open);
            // Expect a rejection and then the end of the stream.
            assert!(from.recv_async().await.is_ok());
            assert!(from.recv_async().await.is_err());
        }
    });
}

#[test]
fn an_invalid_follower_position_is_rejected_and_ignored() {
    run(|| async {
        let world = World::new(2, 1).await;
        let leader = leader(&world).await;
        let epoch = leader.partition.leader_epoch();
        let position = |end, last_epoch| ReplicaPosition {
            end: Offset(end),
            log_start: Offset(0),
            last_epoch,
        };
        let subscribe = |session, epoch, position| FollowerRecord {
            log: LOG,
            session,
            epoch,
            body: FollowerBody::Subscribe(position),
        };
        let unknown = FollowerRecord {
            log: LogId {
                partition: PartitionId(77),
                ..LOG
            },
            ..subscribe(1, epoch, position(0, None))
        };
        let later_epoch = LeaderEpoch(epoch.0 + 1);
        let cases = [
            subscribe(1, later_epoch, position(0, None)),
            subscribe(2, epoch, position(u64::MAX, Some(epoch))),
            subscribe(3, epoch, position(u64::MAX, None)),
            subscribe(4, epoch, position(5, Some(later_epoch))),
            unknown,
        ];
        // A broker that has a plausible epoch but no replica.
        for case in cases {
            let (out, from) = world.stream_to(&leader, BrokerId(9), open_as(9, 10_000));
            out.send_async(bytes(&case)).await.unwrap();
            rejected(&from).await;
        }
        // An invalid record closes the stream.
        let (out, from) = world.stream_to(&leader, BrokerId(2), open_as(2, 10_000));
        out.send_async(Bytes::from(vec![0xff; 4096])).await.unwrap();
        while from.recv_async().await.is_ok() {}
        // Report progress beyond the log end.
        let broker_epoch = 10_000;
        let (out, from) = world.stream_to(&leader, BrokerId(2), open_as(2, broker_epoch));
        let caught_up = subscribe(9, epoch, position(10, Some(epoch)));
        out.send_async(bytes(&caught_up)).await.unwrap();
        let beyond_end = FollowerRecord {
            body: FollowerBody::Progress(Offset(1 << 40)),
            ..caught_up
        };
        out.send_async(bytes(&beyond_end)).await.unwrap();
        rejected(&from).await;
        assert!(leader.partition.high_watermark() <= Offset(10));
    });
}

#[test]
fn a_subscription_is_confirmed_before_its_first_read_from_the_disk() {
    run(|| async {
        let world = World::new(2, 1).await;
        world.isolate(2);
        let leader = leader(&world).await;
        let log = leader.partition.log();
        // An idle log releases its recent pages.
        let later = crate::clock::timestamp().0 + 60_000;
        log.maintain_due(millrace_model::Timestamp(later)).await;
        assert!(!log.is_in_tail(Offset(0)));
        let (out, from) = world.stream_to(&leader, BrokerId(2), open_as(2, 10_000));
        let subscribe = FollowerRecord {
            log: LOG,
            session: 1,
            epoch: leader.partition.leader_epoch(),
            body: FollowerBody::Subscribe(ReplicaPosition {
                end: Offset(0),
                log_start: Offset(0),
                last_epoch: None,
            }),
        };
        out.send_async(bytes(&subscribe)).await.unwrap();
        let first: LeaderRecord = next(&mut opened::<ReplicaOpened>(&from).await, &from).await;
        assert!(matches!(first.body, LeaderBody::Watermark(_)));
    });
}

#[test]
fn repeated_subscriptions_queue_one_message_per_partition() {
    run(|| async {
        let world = World::new(2, 1).await;
        let leader = leader(&world).await;
        let (out, from) = world.stream_to(&leader, BrokerId(2), open_as(2, 10_000));
        // The responses are never read.
        for session in 0..20_000 {
            let record = FollowerRecord {
                log: LOG,
                session,
                epoch: LeaderEpoch(99),
                body: FollowerBody::Subscribe(ReplicaPosition {
                    end: Offset(session),
                    log_start: Offset(0),
                    last_epoch: None,
                }),
            };
            out.send_async(bytes(&record)).await.unwrap();
        }
        sleep(Duration::from_millis(20)).await;
        assert!(from.len() <= 8);
        assert!(leader.partition.is_leader());
    });
}

/// Returns invalid leader messages, each with its payload.
fn invalid_messages(frames: &[u8]) -> Vec<(LeaderBody, Vec<u8>)> {
    let mark = |end| ReplicaMark {
        high_watermark: Offset(end),
        log_start: Offset(0),
        end: Offset(end),
    };
    let run = |len: usize, mark| LeaderBody::Frames {
        len: u32::try_from(len).unwrap(),
        mark,
    };
    let mut corrupted = frames.to_vec();
    *corrupted.last_mut().unwrap() ^= 1;
    corrupted[frames.len() / 2] ^= 1;
    let max = Offset(u64::MAX);
    vec![
        // Longer than any run and than the shard's memory.
        (run(u32::MAX as usize, mark(10)), Vec::new()),
        (run(MAX_FRAME_LEN + 8, mark(10)), vec![0; 100]),
        (run(0, mark(10)), Vec::new()),
        (run(500, mark(10)), vec![7; 500]),
        (run(frames.len(), mark(10)), corrupted),
        // Valid frames that are not contiguous with the log.
        (run(frames.len(), mark(10)), frames.to_vec()),
        (
            LeaderBody::Diverging {
                epoch: LeaderEpoch(9),
                end: max,
            },
            Vec::new(),
        ),
        (LeaderBody::OutOfRange(max), Vec::new()),
        (LeaderBody::Tier { len: 4 }, vec![9; 4]),
        (LeaderBody::TieredStart { len: 200 }, vec![9; 200]),
        (
            LeaderBody::Snapshot {
                len: 4,
                offset: max,
            },
            vec![0; 4],
        ),
        (
            LeaderBody::Snapshot {
                len: 4,
                offset: Offset(50),
            },
            vec![9; 4],
        ),
    ]
}

#[test]
fn invalid_leader_messages_do_not_affect_the_follower() {
    run(|| async {
        let world = World::new(2, 1).await;
        let first = leader(&world).await;
        let follower = world.broker(2);
        until("the follower has the records", || follower.end() == 10).await;
        let frames = first.bytes().await;
        let (fake_leader, receiver) = flume::bounded(8);
        *world.fake_leader.borrow_mut() = Some(fake_leader);
        world.isolate(2);
        world.reconnect(2);
        for (body, payload) in invalid_messages(&frames) {
            let (out, from) = receiver.recv_async().await.unwrap();
            let hello = ReplicaOpened {
                broker: BrokerId(1),
                broker_epoch: BrokerEpoch(1),
                shard: ShardId(0),
            };
            let hello = encode(StreamKind::Replicate, &hello).unwrap();
            out.send_async(hello).await.unwrap();
            let mut reader = opened::<ReplicaOpen>(&from).await;
            let record: FollowerRecord = next(&mut reader, &from).await;
            assert!(
                matches!(record.body, FollowerBody::Subscribe(_)),
                "{record:?}"
            );
            let session = record.session;
            let mut bytes = BytesMut::new();
            LeaderRecord {
                log: LOG,
                session,
                body,
            }
            .put(&mut bytes);
            bytes.extend_from_slice(&payload);
            out.send_async(bytes.freeze()).await.unwrap();
            // The follower ends the stream or session and resubscribes. If the leader leaves
            // meanwhile, the stream is lost.
            sleep(Duration::from_millis(10)).await;
            drop((out, from));
            assert_eq!(follower.context.budget.used(), 0, "{body:?}");
            assert!(
                follower.partition.high_watermark() <= Offset(10),
                "{body:?}"
            );
        }
        *world.fake_leader.borrow_mut() = None;
        drop(receiver);
        let outcomes = Rc::<Outcomes>::default();
        first.produce((&outcomes, 1), Acks::All, "two").unwrap();
        until("both replicas commit all records", || {
            [&first, &follower]
                .iter()
                .all(|broker| broker.partition.high_watermark() == Offset(20))
        })
        .await;
        assert!(first.bytes().await == follower.bytes().await);
    });
}
