//! Tests restores from a store that has lost objects.

use serde_json::json;

use super::cluster_restore::abandoned_store;
use super::restore_api::*;
use super::*;

#[test]
fn topics_are_restored_without_any_one_of_the_small_objects() {
    for part in ["store", "/offsets/", "/metadata", "/topic"] {
        let store = abandoned_store();
        let (key, _) = objects(&store, part).remove(0);
        match part {
            "store" => fs::remove_file(store.path().join(&key)).unwrap(),
            _ => fs::write(store.path().join(&key), "x").unwrap(),
        }
        let rig = store.broker();
        let report = restore(&rig, "cluster", &json!({})).unwrap();
        assert!(
            report["warnings"].to_string().contains(&format!("`{key}`")),
            "{report}"
        );
        assert_filled(&mut connect(&rig), "t", 0, 0..40);
    }
}

#[test]
fn intact_records_are_served_beside_an_unreadable_head_and_a_missing_last_object() {
    let store = Store::new();
    let old = store.broker();
    create(&mut connect(&old), "t", 2, &[]);
    for partition in 0..2 {
        fill(&mut connect(&old), "t", partition, 0..40);
        wait_uploaded(&mut connect(&old), "t", partition);
    }
    drop(old);
    let store = store.moved();
    let (key, head) = objects(&store, "/1/head").remove(0);
    fs::write(store.path().join(&key), "MRH2").unwrap();
    for (key, _) in objects(&store, "/0/0") {
        if key.rsplit('/').next().unwrap() >= "00000000000000000020" {
            fs::remove_file(store.path().join(key)).unwrap();
        }
    }
    let rig = store.broker();
    let warnings = restore(&rig, "cluster", &json!({})).unwrap()["warnings"].to_string();
    assert!(
        warnings.contains("to 39 are missing") && warnings.contains(&key),
        "{warnings}"
    );
    let mut kafka = connect(&rig);
    assert_filled(&mut kafka, "t", 0, 0..20);
    fill(&mut kafka, "t", 0, 40..44);
    assert_eq!(offset(&mut kafka, "t", 1, LATEST), -1);
    fs::write(store.path().join(key), head).unwrap();
    eventually("the leader", || offset(&mut kafka, "t", 1, LATEST) == 40);
    assert_filled(&mut kafka, "t", 1, 0..40);
}
