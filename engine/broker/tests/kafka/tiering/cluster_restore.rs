//! Tests the ownership of a store and the restore of a cluster from it.

use millrace_testkit::group_client;
use millrace_testkit::queue_worker::{Worker, create_group};
use millrace_testkit::transactional_producer::{Flow, Producer};
use serde_json::json;

use super::restore_api::*;
use super::*;
use crate::client::{produce_request, single_result};

fn groups(rig: &Rig) -> group_client::Kafka {
    group_client::Kafka::connect(rig.broker().kafka().unwrap())
}

/// Returns the store of a stopped cluster. Topic `t` has 40 records, and group `g` is beyond them.
pub(super) fn abandoned_store() -> Store {
    let store = Store::new();
    let rig = store.broker();
    uploaded_topic(&rig, "t", 40);
    groups(&rig).commit("g", "t", &[(0, 45)]);
    wait_stored(&store, "/offsets/", "\"offset\":45");
    wait_stored(&store, "/metadata", "\"t\"");
    drop(rig);
    store.moved()
}

#[test]
fn a_restore_fences_the_running_cluster_and_groups_continue() {
    let store = Store::new();
    let old = store.broker_with(|config| {
        config.remote_deleted_topic_retention = Period(Duration::from_millis(1))
    });
    let mut kafka = connect(&old);
    uploaded_topic(&old, "t", 40);
    try_create(&mut kafka, "local", 2, &[]).unwrap();
    groups(&old).commit("g", "local", &[(1, 5)]);
    groups(&old).commit("g", "t", &[(0, 17)]);
    wait_stored(&store, "/offsets/", "\"offset\":17");
    wait_stored(&store, "/metadata", "\"local\"");

    let mut new = store.broker();
    let report = restore(&new, "cluster", &json!({})).unwrap();
    assert_eq!(report["partitions"][0]["end_offset"], 40);
    assert!(
        report["warnings"]
            .to_string()
            .contains("`local` was not tiered")
    );
    assert_eq!(groups(&new).committed("g", "t", &[0]), [17]);
    assert_eq!(groups(&new).committed("g", "local", &[0, 1]), [-1, 0]);
    assert!(Producer::begin(&mut connect(&new), "p", Flow::Tv2).pid >= 1 << 40);

    fill(&mut kafka, "t", 0, 40..120);
    fill(&mut connect(&new), "t", 0, 40..80);
    wait_evicted(&mut connect(&new), "t", 0, 50);
    assert_eq!(offset(&mut kafka, "t", 0, LATEST_TIERED), 39);
    assert!(offset(&mut kafka, "t", 0, EARLIEST_LOCAL) <= 40);
    assert_filled(&mut kafka, "t", 0, 40..120);

    delete(&old, "t");
    assert_rejected(&old, "topic", &json!({"topic": "t"}), "another cluster");
    assert_rejected(&old, "cluster", &json!({}), "without topics");
    new.shut_down();
    new.restart();
    fill(&mut connect(&new), "t", 0, 80..84);
    wait_uploaded(&mut connect(&new), "t", 0);
    assert_filled(&mut connect(&new), "t", 0, 0..84);
}

#[test]
fn the_store_of_another_cluster_is_rejected_and_unchanged() {
    let store = abandoned_store();
    let before = objects(&store, "");
    let other = store.broker();
    eventually("the refusal", || {
        match try_create(&mut connect(&other), "t", 1, &TIERED) {
            Err((code, reason)) => {
                code == ErrorCode::InvalidConfig && reason.contains("belongs to another cluster")
            }
            // The store was too slow for the check, so the deletion has to respect the owner.
            Ok(()) => {
                delete(&other, "t");
                false
            }
        }
    });
    assert_rejected(&other, "topic", &json!({"topic": "t"}), "another cluster");
    assert_rejected(
        &other,
        "cluster",
        &json!({"topics": ["typo"]}),
        "no topic `typo`",
    );
    let preview = restore(&other, "cluster?plan", &json!({})).unwrap();
    assert_eq!(preview["state"], "preview");
    assert_eq!(preview["partitions"][0]["end_offset"], 40);
    drop(other);
    assert!(objects(&store, "") == before);

    fs::write(store.path().join("store"), "millrace 1 00000000\n{}").unwrap();
    assert_rejected(&store.broker(), "cluster", &json!({}), "damaged");
    fs::remove_file(store.path().join("store")).unwrap();
    assert_rejected(
        &store.broker(),
        "topic",
        &json!({"topic": "t"}),
        "is missing",
    );
    assert_eq!(store.keys().len(), before.len() - 1);
}

/// Runs a restore that fails after it has created the topics, because group `g` has a member.
fn interrupted_restore(store: &Store) -> Rig {
    let rig = store.broker();
    let mut client = groups(&rig);
    let mut join = group_client::join("g", "");
    join.session_timeout_ms = 600_000;
    let Response::JoinGroup(joined) = client.call(3, join) else {
        panic!("unexpected response");
    };
    client.sync("g", &joined).unwrap();
    assert_rejected(&rig, "cluster", &json!({}), "has members");
    assert_eq!(client.leave("g", &joined.member_id), ErrorCode::None);
    rig
}

#[test]
fn an_interrupted_restore_continues_with_its_original_end_offsets() {
    let store = abandoned_store();
    let mut rig = interrupted_restore(&store);
    rig.shut_down();
    rig.restart();
    eventually("the leader", || {
        offset(&mut connect(&rig), "t", 0, LATEST) == 40
    });
    fill(&mut connect(&rig), "t", 0, 40..60);
    wait_uploaded(&mut connect(&rig), "t", 0);
    let report = restore(&rig, "cluster", &json!({})).unwrap();
    assert_eq!(groups(&rig).committed("g", "t", &[0]), [40]);
    groups(&rig).commit("g", "t", &[(0, 50)]);
    assert_eq!(
        restore(&rig, "cluster", &json!({})).unwrap()["partitions"],
        report["partitions"]
    );
    assert_eq!(groups(&rig).committed("g", "t", &[0]), [50]);
    wait_stored(&store, "cluster/2/offsets/", "\"offset\":50");
}

#[test]
fn another_cluster_restores_after_an_interrupted_or_finished_restore() {
    let store = abandoned_store();
    drop(interrupted_restore(&store));
    for _ in 0..2 {
        let rig = store.broker();
        restore(&rig, "cluster", &json!({})).unwrap();
        assert_eq!(groups(&rig).committed("g", "t", &[0]), [40]);
        assert_filled(&mut connect(&rig), "t", 0, 0..40);
    }
}

#[test]
fn topics_newer_than_the_snapshot_are_found_and_omitted_ones_are_restored_later() {
    let store = Store::new();
    let old = store
        .broker_with(|config| config.remote_snapshot_interval = Period(Duration::from_secs(3_600)));
    wait_stored(&store, "/metadata", "topics");
    let [_, later, deleted, damaged] =
        ["t", "later", "deleted", "damaged"].map(|name| uploaded_topic(&old, name, 4));
    delete(&old, "deleted");
    eventually("the tombstones", || {
        stored_topic(&old, &deleted)["purge_at_ms"].is_number()
    });
    drop(old);
    let store = store.moved();
    fs::write(
        store.path().join(format!("topics/{damaged}/0/head")),
        "MRH2",
    )
    .unwrap();
    let new = store.broker();
    let report = restore(&new, "cluster", &json!({"topics": ["t", "damaged"]})).unwrap();
    assert!(
        report["warnings"]
            .to_string()
            .contains("`damaged` is not restored")
    );
    assert_filled(&mut connect(&new), "t", 0, 0..4);
    for (name, id, state) in [
        ("later", later, "unrestored"),
        ("deleted", deleted, "deleted"),
    ] {
        assert_eq!(stored_topic(&new, &id)["state"], state);
        restore(&new, "topic", &json!({"topic": name})).unwrap();
        assert_filled(&mut connect(&new), name, 0, 0..4);
    }
}

#[test]
fn a_topic_is_not_restored_while_its_head_has_a_later_format() {
    let store = abandoned_store();
    let (key, head) = objects(&store, "/head").remove(0);
    fs::write(store.path().join(&key), "MRH2").unwrap();
    let rig = store.broker();
    let report = restore(&rig, "cluster", &json!({})).unwrap();
    assert!(report["warnings"].to_string().contains(&key), "{report}");
    assert_rejected(&rig, "topic", &json!({"topic": "t"}), &key);
    fs::write(store.path().join(&key), head).unwrap();
    restore(&rig, "topic", &json!({"topic": "t"})).unwrap();
    assert_filled(&mut connect(&rig), "t", 0, 0..40);
}

#[test]
fn a_shorter_default_retention_does_not_apply_to_restored_topics() {
    let store = abandoned_store();
    let rig = store.broker();
    alter_brokers(&mut connect(&rig), &[("log.retention.bytes", "1")]).unwrap();
    let report = restore(&rig, "cluster", &json!({})).unwrap();
    assert!(
        report["warnings"]
            .to_string()
            .contains("retention.bytes=-1")
    );
    fill(&mut connect(&rig), "t", 0, 40..80);
    wait_evicted(&mut connect(&rig), "t", 0, 50);
    assert_filled(&mut connect(&rig), "t", 0, 0..80);
}

#[test]
fn an_attached_topic_rejects_writes_and_its_deletion_leaves_the_store_unchanged() {
    let store = abandoned_store();
    let before = objects(&store, "");
    let rig = store.reader("main");
    let mut kafka = connect(&rig);
    assert_rejected(
        &rig,
        "topic",
        &json!({"topic": "t", "source": store.url()}),
        "must be a name",
    );
    for _ in 0..2 {
        restore(
            &rig,
            "topic",
            &json!({"topic": "t", "source": "main", "new_name": "copy"}),
        )
        .unwrap();
        assert_filled(&mut kafka, "copy", 0, 0..40);
        let produced =
            single_result(kafka.call(9, produce_request(-1, "copy", [(0, Some(batch(&["x"])))])));
        assert_eq!(
            ErrorCode::from_i16(produced.error_code),
            ErrorCode::PolicyViolation
        );
        let grow = json!({"id": topic_id(&rig, "copy"), "partitions": 2}).to_string();
        for (request, body) in [
            ("POST topics/copy/records", r#"{"value": "x"}"#),
            ("PATCH topics/copy", &grow),
        ] {
            assert!(api(&rig, request, body).unwrap_err().contains("read-only"));
        }
        delete(&rig, "copy");
    }
    drop(rig);
    assert!(objects(&store, "") == before);
}

/// The archive has the topics `t` and `deleted`, the group `g`, a quota and a broker setting.
#[test]
fn a_store_of_version_1_is_restored() {
    let store = Store::new();
    let archive = zstd::decode_all(&include_bytes!("store-v1.tar.zst")[..]).unwrap();
    tar::Archive::new(&archive[..])
        .unpack(store.path())
        .unwrap();
    let rig = store.broker();
    let report = restore(&rig, "cluster", &json!({})).unwrap();
    assert_eq!(report["cluster"]["quotas"], 1);
    assert_eq!(groups(&rig).committed("g", "t", &[0]), [1]);
    restore(&rig, "topic", &json!({"topic": "deleted"})).unwrap();
    for topic in ["t", "deleted"] {
        assert_filled(&mut connect(&rig), topic, 0, 0..2);
    }
    let commands = |key| {
        let text = fs::read_to_string(store.path().join(key)).unwrap();
        text.split_once("\"commands\"").unwrap().1.to_owned()
    };
    assert_eq!(
        commands("cluster/2/metadata"),
        commands("cluster/1/metadata")
    );
}

#[test]
fn a_share_group_starts_at_the_first_record_and_the_report_names_all_groups() {
    let store = Store::new();
    let old = store.broker();
    uploaded_topic(&old, "t", 8);
    create_group(&mut connect(&old), "workers", &[]);
    groups(&old).commit("billing", "t", &[(0, 5)]);
    wait_stored(&store, "/offsets/", "share_topics");
    wait_stored(&store, "/offsets/", "billing");
    let new = store.broker();
    let warnings = restore(&new, "cluster", &json!({})).unwrap()["warnings"].to_string();
    assert!(
        warnings.contains("`workers`") && warnings.contains("`billing`"),
        "{warnings}"
    );
    let mut worker = Worker::new(new.broker().kafka().unwrap(), "workers", "a");
    assert_eq!(worker.take()[0].0.start, 0);
}

#[test]
fn a_coordinator_discards_the_producer_ids_from_before_the_restore() {
    let store = abandoned_store();
    let rig = store.broker_with(|config| {
        config.transaction_state_log_num_partitions = 1.try_into().unwrap();
    });
    Producer::begin(&mut connect(&rig), "before", Flow::Tv2);
    restore(&rig, "cluster", &json!({})).unwrap();
    assert!(Producer::begin(&mut connect(&rig), "after", Flow::Tv2).pid >= 1 << 40);
}

#[test]
fn a_restore_waits_for_the_store() {
    let store = abandoned_store();
    let rig = store.broker();
    store.begin_outage();
    let report = api(&rig, "POST storage/restore-cluster", "{}").unwrap();
    assert_eq!(report["state"], "running");
    store.end_outage();
    let request = format!("GET storage/restore?job={}", report["job"]);
    eventually("the restore", || {
        api(&rig, &request, "").unwrap()["state"] == "done"
    });
    assert_filled(&mut connect(&rig), "t", 0, 0..40);
}
