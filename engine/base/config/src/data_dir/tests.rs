#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use super::*;

const NODE: BrokerId = BrokerId(7);

#[test]
fn each_start_has_a_new_epoch_and_detects_an_unclean_shutdown() {
    let parent = tempfile::tempdir().unwrap();
    let path = parent.path().join("made/when/missing");
    let first = DataDir::open(&path, NODE).unwrap();
    let cluster = first.cluster_id().to_owned();
    assert_eq!(
        (first.epoch().0, first.last_shutdown()),
        (1, LastShutdown::None)
    );
    drop(first);
    let second = DataDir::open(&path, NODE).unwrap();
    assert_eq!(
        (second.epoch().0, second.last_shutdown()),
        (2, LastShutdown::Unclean)
    );
    second.mark_clean().unwrap();
    drop(second);
    let third = DataDir::open(&path, NODE).unwrap();
    assert_eq!(
        (third.epoch().0, third.last_shutdown()),
        (3, LastShutdown::Clean)
    );
    assert_eq!(third.cluster_id(), cluster);
    drop(third);
    let fourth = DataDir::open(&path, NODE).unwrap();
    assert_eq!(
        fourth.last_shutdown(),
        LastShutdown::Unclean,
        "the clean shutdown marker is valid for one start"
    );
}

#[test]
fn a_clean_shutdown_reports_its_epoch_once() {
    let dir = tempfile::tempdir().unwrap();
    let first = DataDir::open(dir.path(), NODE).unwrap();
    assert_eq!(first.previous_broker_epoch(), Some(NO_LOGS));
    fs::create_dir_all(dir.path().join("logs/of-a-partition")).unwrap();
    first.mark_clean_with_epoch(BrokerEpoch(42)).unwrap();
    drop(first);
    let second = DataDir::open(dir.path(), NODE).unwrap();
    assert_eq!(second.last_shutdown(), LastShutdown::Clean);
    assert_eq!(second.previous_broker_epoch(), Some(BrokerEpoch(42)));
    drop(second);
    let third = DataDir::open(dir.path(), NODE).unwrap();
    assert_eq!(third.previous_broker_epoch(), None);
    third.mark_clean().unwrap();
    drop(third);
    let fourth = DataDir::open(dir.path(), NODE).unwrap();
    assert_eq!(fourth.last_shutdown(), LastShutdown::Clean);
    assert_eq!(fourth.previous_broker_epoch(), None);
    fourth.mark_clean_with_epoch(BrokerEpoch(43)).unwrap();
    drop(fourth);
    fs::remove_dir_all(dir.path().join("logs")).unwrap();
    let emptied = DataDir::open(dir.path(), NODE).unwrap();
    assert_eq!(
        emptied.previous_broker_epoch(),
        Some(NO_LOGS),
        "the loss of the logs is reported"
    );
}

#[test]
fn a_directory_of_another_cluster_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let cluster_id = ClusterId([1; 16]);
    let first = DataDir::open_in(dir.path(), NODE, Some(cluster_id)).unwrap();
    assert_eq!(first.cluster_id(), cluster_id.to_string());
    drop(first);
    let other = DataDir::open_in(dir.path(), NODE, Some(ClusterId([2; 16]))).unwrap_err();
    assert!(matches!(other, DataDirError::Cluster { .. }), "{other}");
    assert_eq!(
        DataDir::open(dir.path(), NODE).unwrap().epoch().0,
        2,
        "a rejected open does not increment the epoch"
    );
}

#[test]
fn a_directory_in_use_names_the_process() {
    let dir = tempfile::tempdir().unwrap();
    DataDir::probe(dir.path()).unwrap();
    let locked = DataDir::open(dir.path(), NODE).unwrap();
    let error = DataDir::open(dir.path(), NODE).unwrap_err();
    let pid = std::process::id();
    assert!(
        error.to_string().contains(&format!("(process {pid})")),
        "{error}"
    );
    assert!(matches!(
        DataDir::probe(dir.path()),
        Err(DataDirError::InUse { .. })
    ));
    drop(locked);
    DataDir::probe(dir.path()).unwrap();
}

#[test]
fn foreign_files_are_not_modified() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("thesis.tex"), "").unwrap();
    let error = DataDir::open(dir.path(), NODE).unwrap_err();
    assert!(error.to_string().contains("`thesis.tex`"), "{error}");
}

#[test]
fn a_corrupt_foreign_or_newer_meta_file_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    drop(DataDir::open(dir.path(), NODE).unwrap());
    let path = dir.path().join(META);
    let text = fs::read_to_string(&path).unwrap();
    fs::remove_file(dir.path().join(meta::META_COPY)).unwrap();
    let open_with = |from: &str, to: &str| {
        fs::write(&path, text.replace(from, to)).unwrap();
        DataDir::open(dir.path(), NODE).unwrap_err()
    };
    assert!(matches!(
        open_with("start.epoch=1", "start.epoch=0"),
        DataDirError::Corrupt { .. }
    ));
    assert!(matches!(
        open_with("start.epoch=1\n", ""),
        DataDirError::Corrupt { .. }
    ));
    assert!(matches!(
        open_with("version=1", "version=9"),
        DataDirError::Corrupt { .. }
    ));
    let newer = Meta {
        version: 10,
        ..Meta::from_text(&text, &path).unwrap()
    };
    assert!(matches!(
        open_with(&text, &newer.to_text()),
        DataDirError::Version { version: 10, .. }
    ));
    fs::write(&path, text).unwrap();
    let other = DataDir::open(dir.path(), BrokerId(8)).unwrap_err();
    assert!(matches!(
        other,
        DataDirError::Node {
            found: 7,
            configured: 8,
            ..
        }
    ));
}

#[test]
fn the_transactions_mark_survives_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let version = || {
        let text = fs::read_to_string(dir.path().join(META)).unwrap();
        text.lines().next().unwrap().to_owned()
    };
    drop(DataDir::open(dir.path(), NODE).unwrap());
    assert_eq!(version(), "version=1");
    raise_layout_for_transactions(dir.path()).unwrap();
    raise_layout_for_transactions(dir.path()).unwrap();
    assert_eq!(version(), "version=2");
    let next = DataDir::open(dir.path(), NODE).unwrap();
    assert_eq!((version().as_str(), next.epoch().0), ("version=2", 2));
}

#[test]
fn journals_raise_the_layout_of_any_directory() {
    for with_transactions in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        drop(DataDir::open(dir.path(), NODE).unwrap());
        if with_transactions {
            raise_layout_for_transactions(dir.path()).unwrap();
        }
        raise_layout_for_journals(dir.path()).unwrap();
        raise_layout_for_transactions(dir.path()).unwrap();
        let text = fs::read_to_string(dir.path().join(META)).unwrap();
        assert!(text.starts_with("version=9\n"), "{text}");
        assert_eq!(DataDir::open(dir.path(), NODE).unwrap().epoch().0, 2);
    }
}

#[test]
fn the_meta_file_is_as_documented() {
    let meta = Meta {
        version: 1,
        cluster_id: "c0ffee".to_owned(),
        node_id: 3,
        epoch: 12,
        id: None,
        metadata_id: None,
    };
    assert_eq!(
        meta.to_text(),
        "version=1\ncluster.id=c0ffee\nnode.id=3\nstart.epoch=12\nchecksum=bb83b1f1\n"
    );
}
