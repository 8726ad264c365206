//! Raises the layout version of a running broker's data directory.

use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

use super::error::{DataDirError, io_error};
use super::files::sync_directory;
use super::layout::{
    LAYOUT_WITH_COMPANIONS, LAYOUT_WITH_EVICTION_SUSPENSION, LAYOUT_WITH_EVICTIONS,
    LAYOUT_WITH_INITIAL_GENERATION, LAYOUT_WITH_MIRRORS, LAYOUT_WITH_TRANSACTIONS,
};
use super::meta::{META, Meta, write_meta};

/// Serializes updates of `meta.properties` by different shards.
static META_LOCK: Mutex<()> = Mutex::new(());

/// Durably raises the layout version of this process's data directory so that logs may contain
/// transactions. Does nothing if the version is already high enough.
///
/// # Errors
/// `meta.properties` is corrupt, or an I/O error occurred.
pub fn raise_layout_for_transactions(directory: &Path) -> Result<(), DataDirError> {
    raise_layout(directory, LAYOUT_WITH_TRANSACTIONS)
}

/// Durably raises the layout version of this process's data directory so that it may contain
/// journals with batches not yet in the logs. Does nothing if the version is already high enough.
///
/// # Errors
/// `meta.properties` is corrupt, or an I/O error occurred.
pub fn raise_layout_for_journals(directory: &Path) -> Result<(), DataDirError> {
    raise_layout(directory, LAYOUT_WITH_INITIAL_GENERATION)
}

/// Durably raises the layout version of this process's data directory so that it may contain
/// companion logs. Does nothing if the version is already high enough.
///
/// # Errors
/// `meta.properties` is corrupt, or an I/O error occurred.
pub fn raise_layout_for_companions(directory: &Path) -> Result<(), DataDirError> {
    raise_layout(directory, LAYOUT_WITH_COMPANIONS)
}

/// Durably raises the layout version of this process's data directory so that the start of a log
/// may be only in an object store. Does nothing if the version is already high enough.
///
/// # Errors
/// `meta.properties` is corrupt, or an I/O error occurred.
pub fn raise_layout_for_evictions(directory: &Path) -> Result<(), DataDirError> {
    raise_layout(directory, LAYOUT_WITH_EVICTIONS)
}

/// Like [`raise_layout_for_evictions`], and logs may also record that eviction is suspended.
///
/// # Errors
/// `meta.properties` is corrupt, or an I/O error occurred.
pub fn raise_layout_for_eviction_suspension(directory: &Path) -> Result<(), DataDirError> {
    raise_layout(directory, LAYOUT_WITH_EVICTION_SUSPENSION)
}

/// Durably raises the layout version of this process's data directory so that it may contain
/// mirror topics. Does nothing if the version is already high enough.
///
/// # Errors
/// `meta.properties` is corrupt, or an I/O error occurred.
pub fn raise_layout_for_mirrors(directory: &Path) -> Result<(), DataDirError> {
    raise_layout(directory, LAYOUT_WITH_MIRRORS)
}

fn raise_layout(directory: &Path, version: u32) -> Result<(), DataDirError> {
    let _guard = META_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let path = directory.join(META);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        // A simulated broker has no directory.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(io_error("read", &path)(error)),
    };
    let meta = Meta::from_text(&text, &path)?;
    if meta.version >= version {
        return Ok(());
    }
    write_meta(directory, &Meta { version, ..meta })?;
    sync_directory(directory)
}
