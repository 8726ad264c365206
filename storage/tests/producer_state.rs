//! Logs remember every producer until it expires, within a memory bound that they share.

use crate::support;

use bytes::{Bytes, BytesMut};
use millrace_model::{
    BatchBuilder, BatchSpec, CoordinatorEpoch, Header, LeaderEpoch, LogId, Offset, PartitionId,
    ProducerEpoch, ProducerId, ProducerStamp, Timestamp, TopicSettings, TransactionFlow,
    TransactionMarker, TransactionResult,
};
use millrace_storage::disk::memory::MemoryDisk;
use millrace_storage::{
    AppendError, Appended, Log, ReplicaRun, SequenceError, Storage, StorageLimits,
};
use support::{ID, Machine, limits, now, small, stamp};

type MemoryLog = Log<MemoryDisk>;

/// The first batch of a producer.
fn produce(log: &MemoryLog, id: i64, at: Timestamp) -> Result<Appended, AppendError> {
    let (mut builder, mut frame) = (BatchBuilder::new(), BytesMut::new());
    let no_headers: [Header<'_>; 0] = [];
    builder.append(None, Some(b"x"), no_headers, now()).unwrap();
    let spec = BatchSpec {
        producer: Some(ProducerStamp {
            id: ProducerId(id),
            ..stamp(0, 0)
        }),
        ..BatchSpec::default()
    };
    builder.build_frame(log.id(), &spec, &mut frame).unwrap();
    log.append(at, &[frame.freeze()])
}

/// Adds producers until one is rejected, and returns how many were accepted.
fn fill(log: &MemoryLog) -> i64 {
    let is_rejected = |id: &i64| match produce(log, *id, now()) {
        Err(AppendError::Sequence(SequenceError::TooManyProducers { .. })) => true,
        other => other.map(|_| false).unwrap(),
    };
    (0..10_000).find(is_rejected).unwrap()
}

/// Gives a machine new storage with this limit on producers.
fn limit_producers(machine: &mut Machine, producers: usize) {
    let limits = StorageLimits {
        producer_bytes: producers * 288,
        ..limits()
    };
    machine.storage = Storage::new(machine.disk.clone(), "/data".into(), limits);
}

fn open_partition(machine: &Machine, partition: u32) -> MemoryLog {
    let (storage, settings) = (machine.storage.clone(), machine.settings.clone());
    let id = LogId {
        partition: PartitionId(partition),
        ..ID
    };
    let opening = async move { storage.open_log(id, settings, LeaderEpoch(1), now()).await };
    machine.run(opening).unwrap().0
}

fn is_first_remembered(log: &MemoryLog) -> bool {
    let retry = produce(log, 0, now()).unwrap();
    retry.duplicate && retry.base_offset == Offset(0)
}

#[test]
fn the_first_of_50_000_producers_is_remembered_by_leader_follower_and_recovery() {
    let settings = || TopicSettings {
        // The last snapshot has more than 10,000 producers, and more are replayed after it.
        segment_bytes: 3 << 20,
        ..small()
    };
    let mut machine = Machine::new(1, settings());
    let (leader, _) = machine.open();
    for id in 0..50_000 {
        produce(&leader, id, now()).unwrap();
    }
    machine.write(&leader);
    assert!(is_first_remembered(&leader));

    // Neither a follower nor recovery is stopped by a smaller bound.
    let mut other = Machine::new(2, settings());
    limit_producers(&mut other, 10);
    let (follower, _) = other.open();
    let frames = Bytes::from(machine.read_all(&leader, Offset(0)));
    let run = ReplicaRun::check(ID, vec![frames]).unwrap();
    follower.append_replica(now(), &run).unwrap();
    assert!(is_first_remembered(&follower));
    assert!(produce(&follower, 50_000, now()).is_err());

    drop(leader);
    limit_producers(&mut machine, 10);
    let (recovered, report) = machine.open();
    assert_eq!(report.rebuilt_footers, 0);
    assert_eq!(recovered.stats().producers, 50_000);
    assert!(is_first_remembered(&recovered));
}

#[test]
fn a_mirrored_history_of_a_million_producers_stays_bounded_and_survives_a_restart() {
    const PRODUCERS: i64 = 1_000_000;
    const EXPIRATION_MS: i64 = 10_000;
    const CHUNK_SIZE: i64 = 20_000;
    let settings = || TopicSettings {
        segment_bytes: 64 << 20,
        retention_ms: None,
        ..small()
    };
    let (mut machine, mut other) = (Machine::new(1, settings()), Machine::new(2, settings()));
    machine.storage.set_producer_expiration_ms(EXPIRATION_MS);
    other.storage.set_producer_expiration_ms(EXPIRATION_MS);
    let ((leader, _), (follower, _)) = (machine.open(), other.open());
    let mut builder = BatchBuilder::new();
    for id in 0..PRODUCERS {
        let time = Timestamp(now().0 - PRODUCERS + id);
        builder.append(None, None, [], time).unwrap();
        let producer = Some(ProducerStamp {
            id: ProducerId(id),
            ..stamp(0, 0)
        });
        let mut batch = builder
            .build(&BatchSpec {
                producer,
                ..BatchSpec::default()
            })
            .unwrap();
        batch[..8].copy_from_slice(&id.to_be_bytes());
        let batch = millrace_model::RecordBatch::check(&batch).unwrap();
        leader.append_mirrored(now(), batch, time).unwrap();
        if (id + 1) % CHUNK_SIZE == 0 {
            machine.write(&leader);
            let frames = Bytes::from(machine.read_all(&leader, follower.accepted_end()));
            follower
                .append_replica(now(), &ReplicaRun::check(ID, vec![frames]).unwrap())
                .unwrap();
            other.write(&follower);
            let producers = leader.stats().producers.max(follower.stats().producers);
            assert!(producers <= EXPIRATION_MS as _, "{producers}");
        }
    }
    drop((leader, follower));
    for machine in [&mut machine, &mut other] {
        let (recovered, report) = machine.open();
        assert_eq!(
            (recovered.accepted_end().0, report.rebuilt_footers),
            (PRODUCERS as u64, 0)
        );
        assert!(produce(&recovered, PRODUCERS - 1, now()).unwrap().duplicate);
    }
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "is_first_remembered(&leader)")]
fn a_planted_eviction_is_caught() {
    use millrace_storage::planted::{Planted, plant};
    plant(Some(Planted::EvictedProducers));
    the_first_of_50_000_producers_is_remembered_by_leader_follower_and_recovery();
}

#[test]
fn an_exempt_log_admits_producers_at_the_bound() {
    let mut machine = Machine::new(1, small());
    limit_producers(&mut machine, 50);
    let [flooded, exempt] = [0, 1].map(|partition| open_partition(&machine, partition));
    assert_eq!((fill(&flooded), fill(&exempt)), (50, 0));
    exempt.admit_all_producers();
    produce(&exempt, 0, now()).unwrap();
}

#[test]
fn logs_share_the_bound_and_one_log_cannot_take_all_of_it() {
    let mut machine = Machine::new(1, small());
    limit_producers(&mut machine, 800);
    let logs = [0, 1, 2].map(|partition| open_partition(&machine, partition));
    assert_eq!(logs.each_ref().map(fill), [700, 100, 0]);
    assert!(is_first_remembered(&logs[0]));
    let marker = TransactionMarker {
        producer: ProducerId(9_999),
        epoch: ProducerEpoch(0),
        result: TransactionResult::Abort,
        coordinator_epoch: CoordinatorEpoch(0),
    };
    let [flooded, _other, empty] = logs;
    empty
        .append_marker(now(), &marker, TransactionFlow::Tv1)
        .unwrap();
    drop(flooded);
    assert_eq!(fill(&empty), 599);
}

#[test]
fn expired_producers_free_their_budget_and_are_not_recovered() {
    let mut machine = Machine::new(1, TopicSettings::default());
    limit_producers(&mut machine, 50);
    machine.storage.set_producer_expiration_ms(1_000);
    let (log, _) = machine.open();
    assert_eq!(fill(&log), 50);
    let later = Timestamp(now().0 + 1_001);
    let task_log = log.clone();
    machine.run(async move { task_log.maintain(later).await });
    produce(&log, 50, later).unwrap();
    machine.write(&log);
    drop(log);
    let (storage, settings) = (machine.storage.clone(), machine.settings.clone());
    let opening = async move { storage.open_log(ID, settings, LeaderEpoch(2), later).await };
    assert_eq!(machine.run(opening).unwrap().0.stats().producers, 1);
}
