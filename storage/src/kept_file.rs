//! The names of the files in which recovery keeps bytes that are no longer part of a log.

use millrace_model::{LogId, Offset};

use crate::layout::{START_FILE, log_id};

/// The owner in the name of a misplaced file whose log is not known.
const UNKNOWN_OWNER: &str = "unknown";

/// A file in a log's folder that only a user removes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptFile {
    /// What it contains.
    pub content: KeptContent,
    /// Distinguishes files with the same content description.
    pub serial: u32,
}

/// The content of a [`KeptFile`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeptContent {
    /// The end of a segment from this offset on, which looks like a write that a crash interrupted.
    TornTail(Offset),
    /// The same, for a write that was complete, so that it may have been acknowledged.
    CorruptTail(Offset),
    /// A `log-start` file of which no copy could be read.
    UnreadableStart,
    /// A [misplaced file](crate::MisplacedFile).
    Misplaced {
        /// Its former name.
        name: String,
        /// The log that wrote it.
        owner: Option<LogId>,
    },
}

impl KeptFile {
    /// Parses a file name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let (rest, suffix) = name.rsplit_once('.')?;
        let (stem, serial) = rest.rsplit_once('.')?;
        let content = match suffix {
            "torn" => KeptContent::TornTail(stem.parse().ok()?),
            "corrupt" => KeptContent::CorruptTail(stem.parse().ok()?),
            "unreadable" => KeptContent::UnreadableStart,
            "misplaced" => {
                let (name, owner) = stem.rsplit_once('@')?;
                let (name, owner) = (name.to_owned(), log_id(owner));
                KeptContent::Misplaced { name, owner }
            }
            _ => return None,
        };
        let serial = serial.parse().ok()?;
        Some(Self { content, serial }).filter(|it| it.name() == name)
    }

    /// Returns the file name.
    #[must_use]
    pub fn name(&self) -> String {
        let serial = self.serial;
        match &self.content {
            KeptContent::TornTail(from) => format!("{from}.{serial}.torn"),
            KeptContent::CorruptTail(from) => format!("{from}.{serial}.corrupt"),
            KeptContent::UnreadableStart => format!("{START_FILE}.{serial}.unreadable"),
            KeptContent::Misplaced { name, owner } => {
                let owner = owner.map_or(UNKNOWN_OWNER.to_owned(), |it| it.to_string());
                format!("{name}@{owner}.{serial}.misplaced")
            }
        }
    }

    /// Returns whether an operator should look at the file, because no crash explains it.
    #[must_use]
    pub const fn needs_attention(&self) -> bool {
        !matches!(self.content, KeptContent::TornTail(_))
    }

    /// Describes the file in the folder of the log called `log`.
    pub fn describe(&self, log: &str, name_of: impl Fn(LogId) -> String) -> String {
        match &self.content {
            KeptContent::TornTail(from) => {
                format!("an interrupted write of {log} from offset {from} on is set aside")
            }
            KeptContent::CorruptTail(from) => format!(
                "the last write of {log} from offset {from} on is corrupt and set aside, although it may have been acknowledged"
            ),
            KeptContent::UnreadableStart => {
                format!("the {START_FILE} file of {log} could not be read, and is set aside")
            }
            KeptContent::Misplaced { name, owner } => format!(
                "the misplaced file {name} in the folder of {log} belongs to {}, and is set aside",
                owner.map_or("an unknown log".to_owned(), name_of)
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_parsed_exactly() {
        let owner = "abababababababababababababababab-7.waiting";
        for name in [
            "12.0.torn",
            "0.3.corrupt",
            "log-start.2.unreadable",
            "log-start@unknown.0.misplaced",
            &format!("00000000000000000042.log@{owner}.1.misplaced"),
        ] {
            assert_eq!(
                KeptFile::parse(name).map(|it| it.name()).as_deref(),
                Some(name)
            );
        }
        for name in [
            "12.torn",
            "12.0.unreadable",
            "012.0.torn",
            "a@b.0.misplaced",
            "1-2-3.truncated",
        ] {
            assert_eq!(KeptFile::parse(name), None, "{name}");
        }
    }
}
