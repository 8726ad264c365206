//! The `placement` file, which `storage/FORMAT.md` describes.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::path::{Path, PathBuf};
use std::{fs, io};

use millrace_model::{DirectoryId, LogId};

use super::error::{DataDirError, io_error};
use super::files::{replace_file, sync_directory};

pub(super) const PLACEMENT: &str = "placement";
const HEADER: &str = "version=1";

/// The content of the file.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Table {
    /// Whether the table was rebuilt and the broker has not registered since.
    pub(super) is_rebuilt: bool,
    /// The path at which each directory was last seen.
    pub(super) directories: BTreeMap<DirectoryId, PathBuf>,
    pub(super) partitions: BTreeMap<LogId, DirectoryId>,
}

impl Table {
    /// Reads the table, if the file exists.
    pub(super) fn read(directory: &Path) -> Result<Option<Self>, DataDirError> {
        let path = directory.join(PLACEMENT);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes.map_err(io_error("read", &path))?,
        };
        let table = Self::parse(&String::from_utf8_lossy(&bytes));
        table.map(Some).ok_or_else(|| DataDirError::Mismatch {
            path,
            reason: "is damaged; remove it, and the broker rebuilds it from the directories".into(),
        })
    }

    /// Durably replaces the file.
    pub(super) fn write(&self, directory: &Path) -> Result<(), DataDirError> {
        let text = self.to_text().expect("writing to a string does not fail");
        replace_file(directory, PLACEMENT, &text)?;
        sync_directory(directory)
    }

    pub(super) fn has_partitions(&self, id: DirectoryId) -> bool {
        self.partitions.values().any(|it| *it == id)
    }

    fn to_text(&self) -> Result<String, fmt::Error> {
        let mut text = format!("{HEADER}\nrebuilt={}", self.is_rebuilt);
        for (id, path) in &self.directories {
            let path = path.to_string_lossy().replace('\n', " ");
            write!(text, "\ndirectory={id} {path}")?;
            let mut topic = None;
            for (log, _) in self.partitions.iter().filter(|(_, it)| *it == id) {
                if topic.replace(log.topic) != Some(log.topic) {
                    write!(text, "\ntopic={}", log.topic)?;
                }
                write!(text, " {}", log.partition)?;
            }
        }
        let checksum = crc32c::crc32c(text.as_bytes());
        writeln!(text, "\nchecksum={checksum:08x}")?;
        Ok(text)
    }

    fn parse(text: &str) -> Option<Self> {
        let (body, checksum) = text.rsplit_once("\nchecksum=")?;
        let mut lines = body.split('\n');
        if checksum != format!("{:08x}\n", crc32c::crc32c(body.as_bytes()))
            || lines.next()? != HEADER
        {
            return None;
        }
        let (mut table, mut directory) = (Self::default(), None);
        for line in lines {
            match line.split_once('=')? {
                ("rebuilt", value) => table.is_rebuilt = value.parse().ok()?,
                ("directory", value) => {
                    let (id, path) = value.split_once(' ')?;
                    directory = id.parse().ok();
                    table.directories.insert(directory?, path.into());
                }
                ("topic", value) => {
                    let mut words = value.split(' ');
                    let topic = words.next()?.parse().ok()?;
                    for word in words {
                        let partition = word.parse().ok()?;
                        table
                            .partitions
                            .insert(LogId { topic, partition }, directory?);
                    }
                }
                _ => return None,
            }
        }
        Some(table)
    }
}
