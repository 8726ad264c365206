//! Names of files and directories.

use crate::position::Position;
use millrace_model::{Companion, LogId, Offset, PartitionId, TopicId};
use std::path::{Path, PathBuf};

/// Directory of all logs, below the data directory.
pub const LOGS_DIR: &str = "logs";

/// The file of a log that records its start offset.
pub const START_FILE: &str = "log-start";

/// The temporary name of a new log-start file.
pub(crate) const NEW_START_FILE: &str = "log-start.new";

/// See [`crate::lost_file`].
pub(crate) const LOST_FILE: &str = "lost-records";

/// The temporary name of a new lost-records file.
pub(crate) const NEW_LOST_FILE: &str = "lost-records.new";

/// The suffix of files that hold a copy of damaged bytes.
pub(crate) const DAMAGED_SUFFIX: &str = ".damaged";

/// Returns the file name for a copy of damaged bytes, from the segment's name and the position.
pub(crate) fn damaged_name(base: Offset, at: Position) -> String {
    let name = segment_name(base);
    let name = name.trim_end_matches(".log");
    format!("{name}-{at}{DAMAGED_SUFFIX}")
}

/// Digits of the base offset in a segment's name.
const OFFSET_DIGITS: usize = 20;

/// `<base offset, 20 digits>.log`.
pub(crate) fn segment_name(base: Offset) -> String {
    format!("{:0OFFSET_DIGITS$}.log", base.0)
}

/// Returns the temporary name of the compacted segment that will replace the segment `base` and
/// possibly later ones.
pub(crate) fn clean_name(base: Offset) -> String {
    segment_name(base).replace(".log", CLEAN_SUFFIX)
}

/// The suffix of unfinished compacted segments.
pub(crate) const CLEAN_SUFFIX: &str = ".clean";

/// Parses the base offset from a segment's file name.
pub(crate) fn segment_base(name: &str) -> Option<Offset> {
    offset_in(name, ".log")
}

/// The suffix of an empty file that records the deletion of the segments below its offset, when the
/// disk is too full for the log-start file.
pub(crate) const START_MARKER_SUFFIX: &str = ".start";

pub(crate) fn start_marker_name(start: Offset) -> String {
    segment_name(start).replace(".log", START_MARKER_SUFFIX)
}

/// The suffix of an empty file in a log that is newer than the removal with that metadata index.
pub(crate) const KEEP_MARKER_SUFFIX: &str = ".kept";

pub(crate) fn keep_marker_name(index: u64) -> String {
    format!("{index:0OFFSET_DIGITS$}{KEEP_MARKER_SUFFIX}")
}

/// The checkpoint of the active segment. Every release removes files with this suffix before it
/// writes to a log, so a checkpoint cannot become stale.
pub(crate) const CHECKPOINT_FILE: &str = "checkpoint.clean";

/// Parses a file name that consists of an offset and `suffix`.
pub(crate) fn offset_in(name: &str, suffix: &str) -> Option<Offset> {
    let digits = name.strip_suffix(suffix)?;
    let is_canonical = digits.len() == OFFSET_DIGITS && digits.bytes().all(|b| b.is_ascii_digit());
    is_canonical.then(|| digits.parse().ok()).flatten()
}

/// The directory of a log below the data directory `root`.
pub(crate) fn log_dir(root: &Path, id: LogId) -> PathBuf {
    root.join(LOGS_DIR).join(id.to_string())
}

/// The suffix of a log's incomplete copy in another data directory.
pub const MOVING_SUFFIX: &str = ".moving";

/// The directory of a log's incomplete copy below the data directory `root`.
pub(crate) fn moving_dir(root: &Path, id: LogId) -> PathBuf {
    root.join(LOGS_DIR).join(format!("{id}{MOVING_SUFFIX}"))
}

/// Parses a log id from a directory name: `<topic id>-<partition>`, with a suffix for a companion.
#[must_use]
pub fn log_id(name: &str) -> Option<LogId> {
    let (topic, partition) = name.split('.').next()?.rsplit_once('-')?;
    let topic: TopicId = topic.parse().ok()?;
    let partition: PartitionId = partition.parse().ok()?;
    let id = LogId { topic, partition };
    let companions = Companion::ALL.map(|kind| id.companion(kind));
    std::iter::once(id)
        .chain(companions)
        .find(|id| id.to_string() == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_names() {
        assert_eq!(segment_name(Offset(42)), "00000000000000000042.log");
        assert_eq!(segment_base("00000000000000000042.log"), Some(Offset(42)));
        assert_eq!(
            segment_base(&segment_name(Offset(u64::MAX))),
            Some(Offset(u64::MAX))
        );
        for name in [
            "42.log",
            "0000000000000000004x.log",
            "99999999999999999999.log",
            "log-start",
        ] {
            assert_eq!(segment_base(name), None, "{name}");
        }
    }

    #[test]
    fn directory_names() {
        let id = LogId {
            topic: TopicId([0xab; 16]),
            partition: PartitionId(7),
        };
        assert_eq!(log_id(&id.to_string()), Some(id));
        for (kind, suffix) in Companion::ALL
            .into_iter()
            .zip(["share-state", "waiting", "schedule"])
        {
            assert_eq!(log_id(&format!("{id}.{suffix}")), Some(id.companion(kind)));
        }
        assert_eq!(log_id(&format!("{id}.copy")), None);
        for name in ["", "x-1", "abababababababababababababababab-07", "abab-1"] {
            assert_eq!(log_id(name), None, "{name}");
        }
    }
}
