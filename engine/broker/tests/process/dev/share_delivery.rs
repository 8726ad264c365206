//! Tests the delivery rules of share groups. The clock is advanced to end locks and backoffs.

use millrace_kafka::Response;
use millrace_model::{BatchBuilder, BatchSpec, Compression, ErrorCode, Header, Timestamp};
use millrace_testkit::client::{Kafka, base_time, batch, keyed, records};
use millrace_testkit::poll::eventually;
use millrace_testkit::queue_worker::*;
use millrace_testkit::share_group::join;
use millrace_testkit::transactional_producer::{Flow, Producer};

use super::Dev;

fn start(topic: &[(&str, &str)], group: &[(&str, &str)]) -> (Dev, Kafka) {
    let dev = Dev::start(&[]);
    let mut kafka = Kafka::connect(dev.address("kafka"));
    // With write.caching, a record becomes readable shortly after it is acknowledged.
    create_topic(
        &mut kafka,
        "t",
        &[],
        &[topic, &[("write.caching", "false")]].concat(),
    );
    create_group(&mut kafka, "g", group);
    (dev, kafka)
}

fn worker(dev: &Dev, member: &str) -> Worker {
    Worker::new(dev.address("kafka"), "g", member)
}

#[test]
fn waiting_consumers_share_a_batch_and_each_group_gets_every_record() {
    let (dev, mut kafka) = start(&[], &[]);
    create_group(&mut kafka, "h", &[]);
    let mut workers = ["a", "b", "c"].map(|member| worker(&dev, member));
    for worker in &mut workers {
        worker.max_records = 10;
        assert_eq!(worker.poll(), []);
        worker.send_fetch(60_000);
    }
    produce(&mut kafka, 0..30);
    let mut acquired = workers
        .each_mut()
        .map(|it| it.receive_fetch().unwrap())
        .concat();
    for (worker, (offsets, _)) in workers.iter_mut().zip(acquired.clone()) {
        worker.ack(offsets, ACCEPT).unwrap();
        assert_eq!(worker.poll(), []);
    }
    acquired.sort_by_key(|it| it.0.start);
    assert_eq!(acquired, [(0..10, 1), (10..20, 1), (20..30, 1)]);
    assert_eq!(
        Worker::new(dev.address("kafka"), "h", "a").poll(),
        [(0..30, 1)]
    );
}

#[test]
fn the_first_consumers_of_a_backlog_leave_locks_for_later_ones() {
    let (dev, mut kafka) = start(&[], &[]);
    produce(&mut kafka, 0..5000);
    let mut workers: Vec<_> = (0..10).map(|it| worker(&dev, &it.to_string())).collect();
    for (start, worker) in (0..).step_by(20).zip(&mut workers) {
        worker.acquire_mode = 0;
        assert_eq!(worker.poll(), [(start..start + 20, 1)]);
    }
    workers[0].ack(0..20, ACCEPT).unwrap();
    assert_eq!(workers[0].poll(), [(200..400, 1)]);
}

#[test]
fn only_released_records_return_until_the_delivery_limit() {
    let (dev, mut kafka) = start(&[], &[]);
    produce(&mut kafka, 0..3);
    let mut a = worker(&dev, "a");
    assert_eq!(a.poll(), [(0..3, 1)]);
    for (offset, kind) in (0..).zip([RELEASE, ACCEPT, REJECT]) {
        a.ack(offset..offset + 1, kind).unwrap();
    }
    for count in 2..=5 {
        assert_eq!(progress(&mut kafka), (0, 1));
        assert_eq!(a.poll(), [(0..1, count)]);
        a.ack(0..1, RELEASE).unwrap();
    }
    assert_eq!((a.poll(), progress(&mut kafka)), (vec![], (3, 0)));
}

#[test]
fn an_expired_lock_passes_to_a_waiting_consumer() {
    let (dev, mut kafka) = start(&[], &[]);
    produce(&mut kafka, 0..1);
    let (mut a, mut b) = (worker(&dev, "a"), worker(&dev, "b"));
    assert_eq!((a.poll(), b.poll()), (vec![(0..1, 1)], vec![]));
    b.send_fetch(30_000);
    // The timer covers the remainder.
    dev.advance_clock(59_700);
    assert_eq!(b.receive_fetch().unwrap(), [(0..1, 2)]);
    assert_eq!(a.ack(0..1, ACCEPT), Err(ErrorCode::InvalidRecordState));
    b.ack(0..1, ACCEPT).unwrap();
}

#[test]
fn a_poison_record_does_not_affect_adjacent_records() {
    const POISON: i64 = 123;
    let (dev, mut kafka) = start(&[], &[]);
    produce(&mut kafka, 0..500);
    let (mut a, mut fatal, mut accepted) = (worker(&dev, "0"), Vec::new(), Vec::new());
    while accepted.len() < 499 || fatal.len() < 5 {
        let acquired = a.take();
        if acquired.iter().any(|it| it.0.contains(&POISON)) {
            fatal.push(acquired);
            a = worker(&dev, &fatal.len().to_string());
            continue;
        }
        for (offsets, _) in acquired {
            accepted.extend(offsets.clone());
            a.ack(offsets, ACCEPT).unwrap();
        }
    }
    assert_eq!(fatal[4..], [[(POISON..POISON + 1, 5)]]);
    accepted.sort_unstable();
    assert!(accepted.into_iter().eq((0..500).filter(|it| *it != POISON)));
    eventually("the start offset", || progress(&mut kafka) == (500, 0));
}

#[test]
fn renewal_keeps_a_record_for_three_lock_durations() {
    let (dev, mut kafka) = start(&[], &[]);
    produce(&mut kafka, 0..1);
    let (mut a, mut b) = (worker(&dev, "a"), worker(&dev, "b"));
    assert_eq!(a.poll(), [(0..1, 1)]);
    assert_eq!(a.ack(0..1, RENEW), Err(ErrorCode::InvalidRequest));
    a.is_renew_ack = true;
    for _ in 0..6 {
        dev.advance_clock(30_000);
        a.ack(0..1, RENEW).unwrap();
        assert_eq!(b.poll(), []);
    }
    configure(
        &mut kafka,
        "g",
        &[("share.renew.acknowledge.enable", "false")],
    );
    assert_eq!(a.ack(0..1, RENEW), Err(ErrorCode::InvalidRecordState));
    a.ack(0..1, ACCEPT).unwrap();
}

#[test]
fn a_held_record_does_not_stop_the_partition_and_locks_stay_limited() {
    let (dev, mut kafka) = start(&[], &[("share.retry.backoff.ms", "600000")]);
    (0..10).for_each(|it| produce(&mut kafka, it * 10_000..(it + 1) * 10_000));
    let mut a = worker(&dev, "a");
    a.max_records = 1;
    assert_eq!(a.poll(), [(0..1, 1)]);
    assert_eq!(
        a.values.len(),
        1,
        "a large batch is cut down to the acquired records"
    );
    a.max_records = 100_000;
    for (first, free, count, kind) in [(1, 1999, 1, RELEASE), (0, 2000, 2, ACCEPT)] {
        for start in (first..100_000).step_by(free as usize) {
            let offsets = start..(start + free).min(100_000);
            assert_eq!(
                (a.take(), a.poll()),
                (vec![(offsets.clone(), count)], vec![])
            );
            a.ack(offsets, kind).unwrap();
        }
        a.ack(0..1, kind).unwrap();
        dev.advance_clock(900_000);
    }
    assert_eq!(progress(&mut kafka), (100_000, 0));
}

#[test]
fn deleted_records_are_not_delivered_but_can_be_acknowledged() {
    let (dev, mut kafka) = start(&[], &[]);
    produce(&mut kafka, 0..10);
    let mut a = worker(&dev, "a");
    a.max_records = 3;
    assert_eq!(a.poll(), [(0..3, 1)]);
    delete_records(&mut kafka, 6);
    a.ack(0..1, ACCEPT).unwrap();
    a.ack(1..3, RELEASE).unwrap();
    assert_eq!((a.poll(), progress(&mut kafka)), (vec![(6..9, 1)], (6, 4)));
}

#[test]
fn compacted_offsets_are_never_acquired() {
    let topic = [
        ("cleanup.policy", "compact"),
        ("min.cleanable.dirty.ratio", "0"),
        ("segment.ms", "600000"),
    ];
    let (dev, mut kafka) = start(&topic, &[]);
    let mut pairs = vec![(Some("k"), Some("")); 50_000];
    pairs[7].0 = Some("other");
    let batch = keyed(&pairs, &BatchSpec::default());
    for _ in 0..20 {
        kafka.produce("t", 0, batch.clone());
    }
    // This count becomes outdated.
    assert_eq!(progress(&mut kafka).0, 0);
    eventually("retention", || {
        dev.advance_clock(700_000);
        records(&kafka.fetch("t", 0, 0)).len() == 2
    });
    eventually("the lag", || progress(&mut kafka) == (0, 2));
    let (mut a, remaining) = (
        worker(&dev, "a"),
        [(950_007..950_008, 1), (999_999..1_000_000, 1)],
    );
    assert_eq!(a.poll(), remaining);
    remaining
        .into_iter()
        .for_each(|it| a.ack(it.0, ACCEPT).unwrap());
    assert_eq!(progress(&mut kafka), (1_000_000, 0));
}

#[test]
fn read_committed_skips_markers_and_aborted_records_and_waits_for_open_transactions() {
    let (dev, mut kafka) = start(&[], &[("share.isolation.level", "read_committed")]);
    create_group(&mut kafka, "h", &[]);
    for outcome in [false, true] {
        let mut producer = Producer::begin(&mut kafka, "p", Flow::Tv1);
        assert_eq!(
            producer.produce(&mut kafka, "t", &["x", "y"]),
            ErrorCode::None
        );
        assert_eq!(producer.end(&mut kafka, outcome), ErrorCode::None);
    }
    let mut open = Producer::begin(&mut kafka, "p", Flow::Tv1);
    assert_eq!(open.produce(&mut kafka, "t", &["z"]), ErrorCode::None);
    let uncommitted = Worker::new(dev.address("kafka"), "h", "a").poll();
    assert_eq!(uncommitted, [(0..2, 1), (3..5, 1), (6..7, 1)]);
    let mut a = worker(&dev, "a");
    assert_eq!(a.poll(), [(3..5, 1)]);
    a.ack(3..5, ACCEPT).unwrap();
    assert_eq!(open.end(&mut kafka, true), ErrorCode::None);
    assert_eq!(a.take(), [(6..7, 1)]);
    a.ack(6..7, ACCEPT).unwrap();
    assert_eq!(progress(&mut kafka), (8, 0));
}

#[test]
fn lag_excludes_markers_and_aborted_records_that_no_fetch_has_reached() {
    let (dev, mut kafka) = start(&[], &[("share.isolation.level", "read_committed")]);
    let value = "x".repeat(200_000);
    for outcome in [true, false, true, false] {
        let mut producer = Producer::begin(&mut kafka, "p", Flow::Tv1);
        assert_eq!(
            producer.produce(&mut kafka, "t", &[&value, &value]),
            ErrorCode::None
        );
        assert_eq!(producer.end(&mut kafka, outcome), ErrorCode::None);
    }
    let mut a = worker(&dev, "a");
    a.max_records = 1;
    for (lag, offset) in [(4, 0), (3, 1), (2, 6), (1, 7)] {
        eventually("the lag", || progress(&mut kafka).1 == lag);
        assert_eq!(a.take(), [(offset..offset + 1, 1)]);
        a.ack(offset..offset + 1, ACCEPT).unwrap();
    }
    // The start offset passes the marker at 8 only if a read has included it.
    eventually("an empty backlog", || {
        matches!(progress(&mut kafka), (8 | 9, 0))
    });
    configure(
        &mut kafka,
        "g",
        &[("share.isolation.level", "read_uncommitted")],
    );
    eventually("the lag", || matches!(progress(&mut kafka), (8 | 9, 2)));
}

#[test]
fn a_new_group_starts_exactly_at_its_first_join() {
    let dev = Dev::start(&[]);
    let mut kafka = Kafka::connect(dev.address("kafka"));
    create_topic(&mut kafka, "t", &[], &[("write.caching", "true")]);
    produce(&mut kafka, 0..3);
    eventually("the join", || match kafka.call(1, join("g", "t")) {
        Response::ShareGroupHeartbeat(it) => (it.error_code == 0).then_some(()),
        other => panic!("{other:?}"),
    });
    produce(&mut kafka, 3..5);
    assert_eq!(worker(&dev, "a").take(), [(3..5, 1)]);
}

#[test]
fn backoff_doubles_while_other_records_pass() {
    let group = [
        ("share.retry.backoff.ms", "100000"),
        ("share.retry.backoff.max.ms", "900000"),
    ];
    let (dev, mut kafka) = start(&[], &group);
    produce(&mut kafka, 0..1);
    let mut a = worker(&dev, "a");
    a.poll();
    for (count, wait) in (1..).zip([100_000, 200_000, 400_000, 800_000]) {
        a.ack(0..1, RELEASE).unwrap();
        dev.advance_clock(wait - 30_000);
        let other = i64::from(count)..i64::from(count) + 1;
        produce(&mut kafka, other.clone());
        assert_eq!(a.take(), [(other.clone(), 1)]);
        a.ack(other, ACCEPT).unwrap();
        dev.advance_clock(30_000 + wait / 5);
        assert_eq!(a.take(), [(0..1, count + 1)]);
    }
}

#[test]
fn dead_letters_wait_for_their_topic_and_copy_available_data() {
    let (dev, mut kafka) = start(&[], &[("share.delivery.count.limit", "2")]);
    configure_missing_dead_letter_topic(&mut kafka);
    kafka.produce("t", 0, batch(&["deleted", &"x".repeat(3000)]));
    let mut builder = BatchBuilder::new();
    let headers = [&b"own"[..], b"__dlq.errors.omitted"].map(|key| Header {
        key,
        value: Some(b"h"),
    });
    for _ in 0..30 {
        builder
            .append(Some(b"k"), Some(b"v"), headers, Timestamp(base_time()))
            .unwrap();
    }
    let spec = BatchSpec {
        compression: Compression::Zstd,
        ..BatchSpec::default()
    };
    kafka.produce("t", 0, builder.build(&spec).unwrap().into());
    let mut a = worker(&dev, "a");
    for _ in 0..2 {
        a.poll();
        a.ack(31..32, RELEASE).unwrap();
    }
    a.ack(0..31, REJECT).unwrap();
    delete_records(&mut kafka, 1);
    assert_eq!((a.poll(), progress(&mut kafka)), (vec![], (0, 32)));

    create_topic(
        &mut kafka,
        "dlq.t",
        &[],
        &[
            ACCEPTS_DEAD_LETTERS,
            ("max.message.bytes", "2000"),
            ("compression.type", "uncompressed"),
        ],
    );
    let letters = letters(&mut kafka, 32);
    let offsets = letters
        .iter()
        .map(|it| it["__dlq.errors.offset"].parse::<u8>().unwrap());
    assert!(offsets.eq(0..32));
    for (letter, reason) in letters.iter().zip(["deleted", "too large"]) {
        assert_eq!(
            (&*letter["__dlq.errors.omitted"], letter.get("value")),
            (reason, None)
        );
        assert_eq!(letter["__dlq.errors.message"], "Offset rejected by client.");
    }
    let expected = [
        ("__dlq.errors.topic", "t"),
        ("__dlq.errors.partition", "0"),
        ("__dlq.errors.offset", "31"),
        ("__dlq.errors.group", "g"),
        ("__dlq.errors.delivery.count", "2"),
        (
            "__dlq.errors.message",
            "Offset delivery count exceeded the threshold.",
        ),
        ("own", "h"),
        ("key", "k"),
        ("value", "v"),
    ];
    assert_eq!(
        letters[31],
        expected
            .map(|(name, it)| (name.to_owned(), it.to_owned()))
            .into()
    );
    eventually("the start offset", || progress(&mut kafka) == (32, 0));
}
