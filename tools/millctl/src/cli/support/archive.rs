//! Collects the parts of a support archive and writes the file.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;

use crate::cli::time::now_ms;

/// Owner-only permissions, because the archive describes a private deployment.
const MODE: u32 = 0o600;

/// The archive's top-level folder.
const FOLDER: &str = "millrace-support";

/// A part that could not be collected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct MissingPart {
    pub(super) part: String,
    pub(super) reason: String,
}

/// The collected and missing parts.
#[derive(Debug, Default)]
pub(super) struct Parts {
    files: Vec<(String, Vec<u8>)>,
    missing: Vec<MissingPart>,
}

impl Parts {
    pub(super) fn add(&mut self, part: &str, result: Result<Vec<u8>, String>) {
        match result {
            Ok(content) => self.files.push((part.to_owned(), content)),
            Err(reason) => self.missing.push(MissingPart {
                part: part.to_owned(),
                reason,
            }),
        }
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.files.iter().map(|(name, _)| name.as_str())
    }

    pub(super) fn missing(&self) -> &[MissingPart] {
        &self.missing
    }

    /// Writes the archive and returns its size.
    pub(super) fn write(&self, file: &Path) -> io::Result<u64> {
        let mut options = OpenOptions::new();
        let options = options.write(true).create(true).truncate(true).mode(MODE);
        let mut archive =
            tar::Builder::new(GzEncoder::new(options.open(file)?, Compression::default()));
        let contents = self.contents();
        let contents = ("contents.txt", contents.as_bytes());
        let files = self
            .files
            .iter()
            .map(|(name, content)| (name.as_str(), &content[..]));
        for (name, content) in std::iter::once(contents).chain(files) {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            header.set_mode(MODE);
            header.set_mtime(u64::try_from(now_ms() / 1_000).unwrap_or(0));
            archive.append_data(&mut header, format!("{FOLDER}/{name}"), content)?;
        }
        let file = archive.into_inner()?.finish()?;
        file.sync_all()?;
        Ok(file.metadata()?.len())
    }

    /// Returns the table of contents, including the missing parts.
    fn contents(&self) -> String {
        let mut text = String::new();
        for name in self.names() {
            text += &format!("{name}\n");
        }
        for MissingPart { part, reason } in &self.missing {
            text += &format!("missing: {part}: {reason}\n");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use std::io::Read as _;

    use super::*;

    #[test]
    fn an_archive_holds_available_parts_and_lists_missing_ones() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("support.tar.gz");
        let mut parts = Parts::default();
        parts.add("broker-1/a.txt", Ok(b"content".to_vec()));
        parts.add("b.txt", Err("no answer".to_owned()));
        let len = parts.write(&file).unwrap();
        assert_eq!(len, std::fs::metadata(&file).unwrap().len());
        let unpacked = flate2::read::GzDecoder::new(std::fs::File::open(&file).unwrap());
        let mut archive = tar::Archive::new(unpacked);
        let mut entries = Vec::new();
        for entry in archive.entries().unwrap() {
            let mut entry = entry.unwrap();
            let mut content = String::new();
            entry.read_to_string(&mut content).unwrap();
            entries.push((entry.path().unwrap().display().to_string(), content));
        }
        let contents = "broker-1/a.txt\nmissing: b.txt: no answer\n";
        assert_eq!(
            entries,
            [
                (
                    "millrace-support/contents.txt".to_owned(),
                    contents.to_owned()
                ),
                (
                    "millrace-support/broker-1/a.txt".to_owned(),
                    "content".to_owned()
                ),
            ]
        );
    }
}
