//! Finds the logs in a directory and locks it against a running broker.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use millrace_model::LogId;
use millrace_storage::read_only::id_of_directory;

use super::super::exit::{Exit, Failure};
use super::super::output::note;
use super::inspect_journals;
use super::names::Names;

/// The log folders in a data directory: topic logs, and the registry's own logs.
const LOG_FOLDERS: [&str; 2] = ["logs", "metadata/logs"];

/// The lock file that a running broker holds in its data directory.
const LOCK: &str = "lock";

/// Number of ancestors of a log's directory, including itself, to search for the data directory.
const DEPTH: usize = 4;

/// The logs of a stopped broker. No broker can start on them while this value exists.
#[derive(Debug)]
pub(super) struct Logs {
    pub(super) logs: Vec<LogDirectory>,
    _lock: Option<File>,
}

/// A log and its directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LogDirectory {
    pub(super) id: LogId,
    /// `topic-partition`, if the metadata has the topic's name.
    pub(super) name: Option<String>,
    pub(super) path: PathBuf,
}

impl LogDirectory {
    /// Returns the log's display name.
    pub(super) fn display_name(&self) -> String {
        let id = self.id.to_string();
        self.name.clone().unwrap_or(id)
    }
}

impl Logs {
    /// Finds all logs in a data directory, or the one log in a partition's directory.
    pub(super) fn find(dir: &Path) -> Result<Self, Failure> {
        let missing =
            |error| Failure::not_found(format!("cannot read directory {}: {error}", dir.display()));
        let dir = dir.canonicalize().map_err(missing)?;
        let lock = lock(&dir)?;
        let mut logs = match id_of_directory(&dir) {
            Some(id) => vec![LogDirectory {
                id,
                name: None,
                path: dir.clone(),
            }],
            None => logs_of_data_directory(&dir)?,
        };
        let root = match id_of_directory(&dir) {
            Some(_) => dir.ancestors().nth(2).unwrap_or(&dir),
            None => &dir,
        };
        let metadata = metadata_directory(root).unwrap_or_else(|| root.to_owned());
        if root == dir {
            note_other_directories(root, &metadata);
            note_logs_without_folder(root, &logs);
        }
        let names = Names::read(&metadata);
        for log in &mut logs {
            log.name = names.log_name(log.id);
        }
        Ok(Self { logs, _lock: lock })
    }

    /// Keeps only the log with this name or id.
    pub(super) fn select(&mut self, name: &str) -> Result<(), Failure> {
        let is_match =
            |log: &LogDirectory| log.name.as_deref() == Some(name) || log.id.to_string() == name;
        self.logs.retain(is_match);
        match self.logs.is_empty() {
            false => Ok(()),
            true => Err(Failure::not_found(format!(
                "there is no log '{name}' here; expected a name such as `orders-0`"
            ))),
        }
    }
}

/// Returns where the broker keeps its metadata, if that is not in the data directory `dir`.
pub(in crate::cli) fn metadata_directory(dir: &Path) -> Option<PathBuf> {
    fs::read_to_string(dir.join("metadata-path"))
        .ok()
        .map(PathBuf::from)
}

/// An unreadable journal is left to the broker, which reports it at its start.
fn note_logs_without_folder(dir: &Path, logs: &[LogDirectory]) {
    let mut journaled = BTreeSet::new();
    let _ = inspect_journals(dir, |log, _| {
        journaled.insert(log);
    });
    for log in logs {
        journaled.remove(&log.id);
    }
    if !journaled.is_empty() {
        note(&format!(
            "this command does not read the logs that are only in the journal ({}); start the broker and stop it cleanly to give them files",
            journaled.len()
        ));
    }
}

/// The other directories are not read, because `dir` may be a copy and they the originals.
fn note_other_directories(dir: &Path, metadata: &Path) {
    for path in other_directories(dir, metadata) {
        note(&format!(
            "the broker also has the data directory {path}, which needs a command of its own"
        ));
    }
}

/// Returns the directories in the placement table other than `dir`, which must be canonical.
pub(super) fn other_directories(dir: &Path, metadata: &Path) -> Vec<String> {
    let table = fs::read_to_string(metadata.join("placement")).unwrap_or_default();
    let entries = table
        .lines()
        .filter_map(|it| it.strip_prefix("directory=")?.split_once(' '));
    let others =
        entries.filter(|(_, path)| !Path::new(path).canonicalize().is_ok_and(|it| it == dir));
    others.map(|(_, path)| path.to_owned()).collect()
}

pub(super) fn logs_of_data_directory(dir: &Path) -> Result<Vec<LogDirectory>, Failure> {
    let folders: Vec<PathBuf> = LOG_FOLDERS
        .iter()
        .map(|folder| dir.join(folder))
        .filter(|path| path.is_dir())
        .collect();
    if folders.is_empty() {
        return Err(Failure::not_found(format!(
            "{} is neither a data directory, which contains a directory 'logs', nor a partition \
             directory, which is named <topic id>-<partition>",
            dir.display()
        )));
    }
    let mut logs = Vec::new();
    for folder in folders {
        let entries = fs::read_dir(&folder).map_err(|error| {
            Failure::new(
                Exit::Other,
                format!("cannot read {}: {error}", folder.display()),
            )
        })?;
        let paths = entries.filter_map(Result::ok).map(|entry| entry.path());
        logs.extend(paths.filter_map(|path| {
            Some(LogDirectory {
                id: id_of_directory(&path)?,
                name: None,
                path,
            })
        }));
    }
    logs.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(logs)
}

/// Locks the data directory that is or contains `dir`, if there is one.
pub(super) fn lock(dir: &Path) -> Result<Option<File>, Failure> {
    let Some(path) = dir
        .ancestors()
        .take(DEPTH)
        .map(|at| at.join(LOCK))
        .find(|at| at.is_file())
    else {
        // A copy of individual files has no lock file and needs none.
        return Ok(None);
    };
    let unusable = |error: std::io::Error| {
        Failure::new(
            Exit::Other,
            format!("cannot lock {}: {error}", path.display()),
        )
    };
    let lock = File::open(&path).map_err(unusable)?;
    match lock.try_lock_shared() {
        Ok(()) => Ok(Some(lock)),
        Err(TryLockError::WouldBlock) => Err(Failure::new(
            Exit::Other,
            format!(
                "a broker is running on {}; stop it first, or use a copy of its files",
                path.parent().unwrap_or(dir).display()
            ),
        )),
        Err(TryLockError::Error(error)) => Err(unusable(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = "000102030405060708090a0b0c0d0e0f-3";

    #[test]
    fn logs_are_found_from_the_data_directory_and_from_their_own() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("logs").join(LOG);
        fs::create_dir_all(&log).unwrap();
        fs::create_dir_all(dir.path().join("metadata/logs").join(LOG)).unwrap();
        fs::create_dir_all(dir.path().join("logs/other")).unwrap();
        assert_eq!(Logs::find(dir.path()).unwrap().logs.len(), 2);
        let logs = Logs::find(&log).unwrap().logs;
        assert_eq!(logs.len(), 1);
        assert_eq!(logs[0].id.to_string(), LOG);
    }

    #[test]
    fn a_directory_without_logs_is_not_found() {
        let dir = tempfile::tempdir().unwrap();
        for path in [dir.path().to_owned(), dir.path().join("missing")] {
            assert_eq!(Logs::find(&path).unwrap_err().exit, Exit::NotFound);
        }
    }

    #[test]
    fn a_running_broker_is_not_affected() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("logs").join(LOG);
        fs::create_dir_all(&log).unwrap();
        let broker = File::create(dir.path().join(LOCK)).unwrap();
        broker.lock().unwrap();
        for path in [dir.path(), &log] {
            assert!(
                Logs::find(path)
                    .unwrap_err()
                    .message
                    .contains("stop it first")
            );
        }
        drop(broker);
        let found = Logs::find(dir.path()).unwrap();
        let starting = File::open(dir.path().join(LOCK)).unwrap();
        assert!(starting.try_lock().is_err(), "no broker starts meanwhile");
        drop(found);
        assert!(starting.try_lock().is_ok());
    }
}
