//! Checks that the paths named in the manual exist.

use std::fs;
use std::path::{Path, PathBuf};

/// The prefixes that identify a path in backticks as a repository path.
const FOLDERS: [&str; 8] = [
    ".ci/",
    "bench/",
    "docs/",
    "engine/",
    "net/",
    "replication/",
    "storage/",
    "tools/",
];

/// The pages outside `docs`.
const PAGES: [&str; 17] = [
    "engine/shard/README.md",
    "engine/operations/README.md",
    "engine/controller/README.md",
    "engine/servers/kafka/README.md",
    "engine/base/runtime/README.md",
    "tools/sim/README.md",
    "README.md",
    "CONTRIBUTING.md",
    "storage/FORMAT.md",
    "bench/README.md",
    "bench/RESULTS.md",
    "tools/README.md",
    "tools/console/README.md",
    "tools/deployments/README.md",
    "net/README.md",
    "net/client/README.md",
    "replication/README.md",
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Returns the missing paths and link targets of a page in `folder`. Paths are relative to the
/// root, and links to the page.
fn missing<'a>(folder: &Path, text: &'a str) -> Vec<&'a str> {
    let is_plain = |path: &&str| {
        path.chars()
            .all(|it| it.is_ascii_alphanumeric() || "/._-".contains(it))
    };
    let quoted = text
        .lines()
        .flat_map(|line| line.split('`').skip(1).step_by(2));
    let mentioned = quoted
        .filter_map(|it| it.split(' ').next())
        .filter(|path| FOLDERS.iter().any(|it| path.starts_with(it)))
        .filter(is_plain)
        // A module may be a file, a folder or both.
        .filter(|path| !root().join(path).exists() && !root().join(format!("{path}.rs")).exists());
    let linked = text
        .split("](")
        .skip(1)
        .filter_map(|it| it.split([')', '#']).next())
        .filter(is_plain)
        .filter(|path| !folder.join(path).exists());
    mentioned.chain(linked).collect()
}

#[test]
fn every_path_of_the_manual_exists() {
    let docs = fs::read_dir(root().join("docs")).unwrap();
    let docs = docs.map(|entry| entry.unwrap().path());
    let pages = docs.chain(PAGES.map(|page| root().join(page)));
    let mut broken = Vec::new();
    for page in pages.filter(|page| page.extension().is_some_and(|it| it == "md")) {
        let text = fs::read_to_string(&page).unwrap();
        for path in missing(page.parent().unwrap(), &text) {
            broken.push(format!("{}: {path}", page.display()));
        }
    }
    assert!(broken.is_empty(), "not in the tree: {broken:#?}");
}

#[test]
fn a_missing_path_is_detected() {
    let text = "`engine/broker/src/lib.rs`, `engine/broker/src/gone.rs`, [here](cluster.md#voters), [gone](gone.md), [far](https://example.org)";
    let found = missing(&root().join("docs"), text);
    assert_eq!(found, ["engine/broker/src/gone.rs", "gone.md"]);
}
