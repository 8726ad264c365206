//! Tests uploads, eviction and retention over both tiers.

use millrace_testkit::delays;

use super::*;
use crate::client::{PRODUCE, produce_request, single_result};

#[test]
fn a_consumer_reads_each_record_once_while_segments_are_evicted() {
    let store = Store::new();
    let mut rig = store.broker();
    let (mut kafka, mut consumer) = (connect(&rig), connect(&rig));
    create(&mut kafka, "t", 1, &[]);
    fill(&mut kafka, "t", 0, 0..40);
    std::thread::scope(|scope| {
        scope.spawn(|| fill(&mut kafka, "t", 0, 40..400));
        for end in (40..=400).step_by(40) {
            assert_filled(&mut consumer, "t", 0, 0..end);
        }
    });
    wait_evicted(&mut kafka, "t", 0, 400);
    rig.shut_down();
    let meta = fs::read_to_string(rig.data_dir().join("meta.properties")).unwrap();
    assert!(meta.contains("version=6"), "{meta}");
    rig.restart();
    assert_filled(&mut connect(&rig), "t", 0, 0..400);
}

#[test]
fn retention_by_size_counts_each_record_once() {
    let store = Store::new();
    let rig = store.broker();
    let mut kafka = connect(&rig);
    create(&mut kafka, "t", 1, &[("local.retention.bytes", "200000")]);
    fill(&mut kafka, "t", 0, 0..200);
    wait_uploaded(&mut kafka, "t", 0);
    wait_evicted(&mut kafka, "t", 0, 120);
    // This is the size of about 100 records, and an object has at most 12.
    alter(&mut kafka, "t", &[("retention.bytes", "420000")]).unwrap();
    eventually("the expiry", || offset(&mut kafka, "t", 0, EARLIEST) > 80);
    assert_filled(&mut kafka, "t", 0, 100..200);
}

#[test]
fn a_full_disk_rejects_only_topics_with_a_backlog_until_the_store_returns() {
    let store = Store::new();
    let rig = store.broker_with(|config| config.remote_disk_limit = 0);
    let mut kafka = connect(&rig);
    create(&mut kafka, "t", 1, &[("local.retention.bytes", "-2")]);
    try_create(&mut kafka, "plain", 1, &[]).unwrap();
    let mut end = 0;
    let mut append = |kafka: &mut Kafka| {
        let request = produce_request(-1, "t", [(0, Some(batch(&[&value(end)])))]);
        let code = ErrorCode::from_i16(single_result(kafka.call(PRODUCE, request)).error_code);
        end += u64::from(code == ErrorCode::None);
        code
    };
    eventually("an early eviction", || {
        append(&mut kafka);
        offset(&mut kafka, "t", 0, EARLIEST_LOCAL) > 0
    });
    wait_uploaded(&mut kafka, "t", 0);

    store.begin_outage();
    eventually("a rejection", || {
        append(&mut kafka) == ErrorCode::KafkaStorageError
    });
    fill(&mut kafka, "plain", 0, 0..4);
    store.end_outage();
    eventually("an append", || append(&mut kafka) == ErrorCode::None);
    wait_uploaded(&mut kafka, "t", 0);
    assert_filled(&mut kafka, "t", 0, 0..end);
}

#[test]
fn the_copy_quota_throttles_uploads_until_it_is_removed() {
    const QUOTA: &str = "remote.log.manager.copy.max.bytes.per.second";
    let store = Store::new();
    let rig = store.broker();
    let mut kafka = connect(&rig);
    alter_brokers(&mut kafka, &[(QUOTA, "1")]).unwrap();
    create(&mut kafka, "t", 1, &[]);
    fill(&mut kafka, "t", 0, 0..100);
    let objects = || {
        store
            .keys()
            .iter()
            .filter(|key| key.ends_with(".data"))
            .count()
    };
    eventually("the first object", || objects() > 0);
    fill(&mut kafka, "t", 0, 100..200);
    assert_eq!(objects(), 1);
    alter_brokers(&mut kafka, &[(QUOTA, "")]).unwrap();
    wait_uploaded(&mut kafka, "t", 0);
}

#[test]
fn delayed_records_are_tiered_after_their_delivery() {
    let store = Store::new();
    let mut rig = store.broker();
    create(
        &mut connect(&rig),
        "t",
        1,
        &[("delivery.delay.max.ms", "60000")],
    );
    for offsets in [0..20, 20..40] {
        let mut kafka = connect(&rig);
        kafka.produce(
            "t",
            0,
            delays::delayed(offsets.clone().map(|at| (value(at), 10))),
        );
        wait_evicted(&mut kafka, "t", 0, offsets.end as i64);
        rig.shut_down();
        rig.restart();
    }
    let mut kafka = connect(&rig);
    assert_filled(&mut kafka, "t", 0, 0..40);
    assert_eq!(offset(&mut kafka, "t", 0, LATEST), 40);
    let heads = store
        .keys()
        .into_iter()
        .filter(|key| key.ends_with("/head"));
    assert_eq!(heads.count(), 1, "companion logs are not tiered");
}

#[test]
fn the_backlog_includes_logs_that_no_client_has_opened() {
    let store = Store::new();
    let mut rig = store.broker_with(|config| {
        config.remote_upload_interval = Period(Duration::from_secs(3_600));
        config.log_retention_check = config.remote_upload_interval;
    });
    create(&mut connect(&rig), "t", 1, &[]);
    fill(&mut connect(&rig), "t", 0, 0..4);
    rig.shut_down();
    rig.restart();
    let status = restore_api::api(&rig, "GET disks", "").unwrap();
    let backlog = status["disks"][0]["storage"]["tiering"]["backlog_bytes"].as_u64();
    assert!(backlog > Some(0), "{status}");
}
