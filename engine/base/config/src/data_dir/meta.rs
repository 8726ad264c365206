//! Reads, validates and writes `meta.properties`, the identity of a data directory.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use millrace_controller::random_cluster_id;
use millrace_model::{BrokerId, ClusterId, DirectoryId};

use super::error::{DataDirError, io_error};
use super::files::{LOCK, is_full, replace_file};
use super::layout::{FIRST_LAYOUT, LAST_LAYOUT};

pub(super) const META: &str = "meta.properties";
const NEW_META: &str = "meta.properties.new";

/// The second copy, which replaces a damaged or missing first one.
pub(super) const META_COPY: &str = "meta.properties.copy";

/// Maximum length of `meta.properties`, which has only a few short lines.
pub(super) const MAX_META_LEN: u64 = 4096;

/// Entries allowed in an unused directory: the lock, the leftover of an interrupted first start,
/// and `lost+found`.
const UNUSED_DIRECTORY_ENTRIES: [&str; 3] = [LOCK, NEW_META, "lost+found"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Meta {
    pub(super) version: u32,
    pub(super) cluster_id: String,
    pub(super) node_id: u32,
    pub(super) epoch: u32,
    /// Set once the broker has had several directories.
    pub(super) id: Option<DirectoryId>,
    /// The directory that holds the metadata, unless this one does.
    pub(super) metadata_id: Option<DirectoryId>,
}

impl Meta {
    pub(super) fn to_text(&self) -> String {
        let Self {
            version,
            cluster_id,
            node_id,
            epoch,
            id,
            metadata_id,
        } = self;
        let mut text = format!(
            "version={version}\ncluster.id={cluster_id}\nnode.id={node_id}\nstart.epoch={epoch}\n"
        );
        text.extend(id.map(|id| format!("directory.id={id}\n")));
        text.extend(metadata_id.map(|id| format!("metadata.directory.id={id}\n")));
        let checksum = crc32c::crc32c(text.as_bytes());
        writeln!(text, "checksum={checksum:08x}").expect("writing to a string does not fail");
        text
    }

    pub(super) fn from_text(text: &str, path: &Path) -> Result<Self, DataDirError> {
        let damaged = |reason: String| DataDirError::Corrupt {
            path: path.to_owned(),
            reason,
        };
        let value = |key: &str| {
            let mut lines = text.lines().filter_map(|line| line.split_once('='));
            let found = lines.find(|(name, _)| *name == key).map(|(_, value)| value);
            found.ok_or_else(|| damaged(format!("it has no line {key}=")))
        };
        let number = |key: &str| {
            value(key)?
                .parse::<u32>()
                .map_err(|_| damaged(format!("{key} is not a number")))
        };
        if let Some((fields, checksum)) = text.rsplit_once("checksum=")
            && checksum != format!("{:08x}\n", crc32c::crc32c(fields.as_bytes()))
        {
            return Err(damaged("its checksum does not match".to_owned()));
        }
        let version = number("version")?;
        if !(FIRST_LAYOUT..=LAST_LAYOUT).contains(&version) {
            return Err(DataDirError::Version {
                path: path.to_owned(),
                version,
            });
        }
        let id = |key: &str| value(key).ok()?.parse().ok();
        let meta = Self {
            version,
            cluster_id: value("cluster.id")?.to_owned(),
            node_id: number("node.id")?,
            epoch: number("start.epoch")?,
            id: id("directory.id"),
            metadata_id: id("metadata.directory.id"),
        };
        if meta.to_text() != text {
            return Err(damaged("its checksum does not match".to_owned()));
        }
        Ok(meta)
    }
}

pub(super) fn next_start(
    stored: Option<Meta>,
    node: BrokerId,
    cluster: Option<ClusterId>,
) -> Result<Meta, DataDirError> {
    match stored {
        Some(meta) => {
            let epoch = meta
                .epoch
                .checked_add(1)
                .ok_or(DataDirError::EpochsExhausted)?;
            Ok(Meta { epoch, ..meta })
        }
        None => {
            let generate = || {
                random_cluster_id()
                    .map_err(io_error("read random bytes from", Path::new("getrandom")))
            };
            let cluster = cluster.map_or_else(generate, Ok)?;
            Ok(Meta {
                version: FIRST_LAYOUT,
                cluster_id: cluster.to_string(),
                node_id: node.0,
                epoch: 1,
                id: None,
                metadata_id: None,
            })
        }
    }
}

pub(super) fn check_cluster(
    directory: &Path,
    stored: Option<&Meta>,
    configured: Option<ClusterId>,
) -> Result<(), DataDirError> {
    match (stored, configured) {
        (Some(stored), Some(configured)) if stored.cluster_id != configured.to_string() => {
            Err(DataDirError::Cluster {
                path: directory.join(META),
                found: stored.cluster_id.clone(),
                configured,
            })
        }
        _ => Ok(()),
    }
}

pub(super) fn read_meta(directory: &Path, node: BrokerId) -> Result<Option<Meta>, DataDirError> {
    let path = directory.join(META);
    let meta = match read_file(&path) {
        Ok(Some(meta)) => meta,
        Err(error @ DataDirError::Version { .. }) => return Err(error),
        first => match read_file(&directory.join(META_COPY)) {
            Ok(Some(meta)) => {
                millrace_log::warn!(path = %path.display(), "the file is damaged or missing, so its copy is used");
                meta
            }
            _ => return first.and_then(|_| check_unused(directory)).map(|()| None),
        },
    };
    if meta.node_id != node.0 {
        return Err(DataDirError::Node {
            path,
            found: meta.node_id,
            configured: node.0,
        });
    }
    Ok(Some(meta))
}

/// Returns whether both copies have this content.
pub(super) fn is_stored(directory: &Path, meta: &Meta) -> bool {
    let stored = [META, META_COPY].map(|name| read_file(&directory.join(name)).ok().flatten());
    stored.iter().all(|it| it.as_ref() == Some(meta))
}

fn read_file(path: &Path) -> Result<Option<Meta>, DataDirError> {
    let mut text = String::new();
    match File::open(path) {
        Ok(file) => file.take(MAX_META_LEN).read_to_string(&mut text),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("open", path)(error)),
    }
    .map_err(io_error("read", path))?;
    Meta::from_text(&text, path).map(Some)
}

fn check_unused(directory: &Path) -> Result<(), DataDirError> {
    for entry in fs::read_dir(directory).map_err(io_error("list", directory))? {
        let name = entry.map_err(io_error("list", directory))?.file_name();
        let name = name.to_string_lossy();
        if !name.starts_with('.') && !UNUSED_DIRECTORY_ENTRIES.contains(&name.as_ref()) {
            let found = name.into_owned();
            return Err(DataDirError::Foreign {
                path: directory.to_owned(),
                found,
            });
        }
    }
    Ok(())
}

/// Replaces `meta.properties` and its copy. The renames are durable once the directory is synced.
pub(super) fn write_meta(directory: &Path, meta: &Meta) -> Result<(), DataDirError> {
    replace_file(directory, META, &meta.to_text())?;
    match replace_file(directory, META_COPY, &meta.to_text()) {
        // A broker must start on a full disk.
        Err(DataDirError::Io { source, .. }) if is_full(&source) => Ok(()),
        result => result,
    }
}
