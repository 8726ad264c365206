//! Tests `file://`.

use std::fs;
use std::path::Path;

use super::*;

fn options(root: &Path) -> StoreOptions {
    StoreOptions {
        url: format!("file://{}", root.display()),
        ..StoreOptions::default()
    }
}

#[test]
fn objects_are_written_listed_and_deleted() {
    let root = tempfile::tempdir().unwrap();
    let (_threads, store) = open(options(root.path()));
    assert_contract(&store);
    put(&store, "a/c/d", "", Condition::None).unwrap();
    fs::create_dir_all(root.path().join("a/empty/too")).unwrap();
    let listed = block_on(store.list("a")).unwrap();
    assert_eq!([listed.objects, listed.directories], [["b"], ["c"]]);
    block_on(store.delete(["a/b", "a/c/d", "x/y"].map(String::from).to_vec())).unwrap();
    assert_eq!(block_on(store.list("")), Ok(Default::default()));
    assert_eq!(store.status().bytes_read, 6);
}

#[test]
fn concurrent_conditional_writes_have_one_winner() {
    let root = tempfile::tempdir().unwrap();
    let stores = [(); 4].map(|()| open(options(root.path())));
    let mut condition = Condition::Absent;
    for _ in 0..30 {
        let writes = stores
            .each_ref()
            .map(|(_, it)| it.put("head", Vec::new(), condition.clone()));
        let mut winners: Vec<_> = writes.into_iter().flat_map(block_on).collect();
        assert_eq!(winners.len(), 1);
        condition = Condition::Matches(winners.remove(0));
    }
}

#[test]
fn a_missing_root_is_unavailable_until_it_returns() {
    let parent = tempfile::tempdir().unwrap();
    let [root, moved] = ["root", "away"].map(|it| parent.path().join(it));
    fs::create_dir(&moved).unwrap();
    let (_threads, store) = open(options(&root));
    // The first outage precedes the probe.
    for key in ["a/b", "a/c"] {
        for error in [
            get(&store, key).err(),
            put(&store, key, "", Condition::None).err(),
            block_on(store.list("a")).err(),
            block_on(store.delete(vec![key.to_owned()])).err(),
        ] {
            assert!(
                matches!(error, Some(BucketError::Unavailable(_))),
                "{error:?}"
            );
        }
        assert!(!root.exists() && store.status().failing_for.is_some());
        fs::rename(&moved, &root).unwrap();
        wait_until(|| store.status().failing_for.is_none());
        put(&store, key, "", Condition::Absent).unwrap();
        fs::rename(&root, &moved).unwrap();
    }
}

#[test]
fn a_named_store_is_read_only() {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("a"), "text").unwrap();
    let (_threads, store) = open(StoreOptions {
        name: Some("other".to_owned()),
        ..options(root.path())
    });
    put(&store, "a", "", Condition::None).unwrap_err();
    block_on(store.delete(vec!["a".to_owned()])).unwrap_err();
    assert_eq!(get(&store, "a").unwrap().bytes, "text");
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
}
