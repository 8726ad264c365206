//! Tests that a file under another name, or in another log's folder, is named and left unchanged.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use millrace_model::{Companion, LeaderEpoch, LogId, Offset, PartitionId, TopicId};
use millrace_storage::disk::Disk;
use millrace_storage::{MisplacedFile, OpenError};

use super::MemoryLog;
use crate::support::{ID, Machine, batch, expected, now, small};

const RECORDS: u64 = 600;

fn open(machine: &Machine, id: LogId) -> Result<MemoryLog, OpenError> {
    let (storage, settings) = (machine.storage.clone(), machine.settings.clone());
    let opening = async move { storage.open_log(id, settings, LeaderEpoch(1), now()).await };
    machine.run(opening).map(|(log, _)| log)
}

/// Writes logs with several segments and a log-start file, and returns a new process.
fn with_logs(ids: [LogId; 2]) -> Machine {
    let machine = Machine::new(1, small());
    for id in ids {
        let log = open(&machine, id).unwrap();
        for base in (0..RECORDS).step_by(10) {
            log.append_batch(now(), &[batch(base, None)]).unwrap();
            machine.write(&log);
        }
        machine
            .run(async move { log.set_log_start(Offset(10)).await })
            .unwrap();
    }
    Machine::with_disk(machine.disk.clone(), 1, small(), 2)
}

fn snapshot(machine: &Machine) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = machine.disk.files(Path::new("/data")).into_iter();
    let with_content =
        |(path, _): (PathBuf, _)| (path.clone(), machine.disk.content(&path).unwrap());
    files.map(with_content).collect()
}

fn swap(machine: &Machine, a: &Path, b: &Path) {
    let (disk, a, b) = (machine.disk.clone(), a.to_owned(), b.to_owned());
    machine.run(async move {
        let temporary = a.with_extension("swap");
        for (from, to) in [(&a, &temporary), (&b, &a), (&temporary, &b)] {
            disk.rename(from, to).await.unwrap();
        }
    });
}

fn misplaced(machine: &Machine, id: LogId) -> Vec<MisplacedFile> {
    match open(machine, id) {
        Err(OpenError::Misplaced(files)) => files,
        Err(error) => panic!("{error}"),
        Ok(_) => Vec::new(),
    }
}

fn other_logs() -> [LogId; 3] {
    let (topic, partition) = (TopicId([8; 16]), PartitionId(4));
    let companion = ID.companion(Companion::ALL[0]);
    [LogId { topic, ..ID }, LogId { partition, ..ID }, companion]
}

#[test]
fn any_two_swapped_files_are_named_and_left_unchanged() {
    for ids in other_logs().map(|other| [ID, other]) {
        let paths = Vec::from_iter(snapshot(&with_logs(ids)).into_keys());
        let owner = |path: &Path| millrace_storage::read_only::id_of_directory(path.parent()?);
        for (a, b) in paths.iter().flat_map(|a| paths.iter().map(move |b| (a, b))) {
            if a >= b {
                continue;
            }
            let machine = with_logs(ids);
            swap(&machine, a, b);
            let before = snapshot(&machine);
            let found = ids.into_iter().flat_map(|id| misplaced(&machine, id));
            let path = |it: &MisplacedFile| format!("/data/logs/{}/{}", it.folder, it.name);
            let found = BTreeMap::from_iter(found.map(|it| (PathBuf::from(path(&it)), it.owner)));
            let case = format!("{} and {}", a.display(), b.display());
            assert_eq!(
                found,
                [(a.clone(), owner(b)), (b.clone(), owner(a))].into(),
                "{case}"
            );
            assert!(snapshot(&machine) == before, "{case}");
            swap(&machine, a, b);
            let log = open(&machine, ID).unwrap();
            assert_eq!(machine.records(&log, Offset(10)), expected(10..RECORDS));
        }
    }
}

#[test]
fn the_folder_of_an_unknown_log_is_set_aside_only_on_request() {
    let other = other_logs()[0];
    let machine = with_logs([ID, other]);
    let folder = |id: LogId| PathBuf::from(format!("/data/logs/{id}"));
    let disk = machine.disk.clone();
    machine.run(async move {
        disk.remove_dir_all(&folder(ID)).await.unwrap();
        disk.rename(&folder(other), &folder(ID)).await.unwrap();
    });
    let mut before = snapshot(&machine);
    before.retain(|path, _| !path.ends_with("log-start"));
    let files = misplaced(&machine, ID);
    assert_eq!(files.len(), before.len());
    assert!(
        files
            .iter()
            .all(|it| it.owner.is_none() && it.seed == other.checksum_seed())
    );
    let storage = machine.storage.clone();
    let elsewhere = machine.run(async move {
        let elsewhere = storage.find_elsewhere(other).await.unwrap();
        storage.set_aside_misplaced(&files).await.unwrap();
        assert_eq!(storage.find_elsewhere(other).await.unwrap().len(), 1);
        elsewhere
    });
    assert_eq!(elsewhere.len(), before.len() + 1);
    let log = open(&machine, ID).unwrap();
    machine.fill(&log, 3);
    assert_eq!(log.kept_files().len(), before.len());
    let after = snapshot(&machine);
    assert!(
        before
            .values()
            .all(|bytes| after.values().any(|it| it == bytes))
    );
}
