//! Tiered storage on a shard.

pub mod descriptor;
pub mod document;
pub(super) mod leader_recovery;
mod local_starts;
pub mod ownership;
mod remote_reads;
pub mod stores;
mod uploads;

use std::cell::OnceCell;

use super::Shard;
use ownership::Ownership;
use stores::Stores;
use uploads::UploadState;
pub use uploads::Uploads;

/// A shard's object stores, their ownership and the recovery of leaders from them, as
/// [`Shard::tiering`] returns them.
#[derive(Clone, Copy)]
pub struct Tiering<'a> {
    shard: &'a Shard,
}

impl<'a> Tiering<'a> {
    pub(super) fn new(shard: &'a Shard) -> Self {
        Self { shard }
    }

    fn state(self) -> &'a TieringState {
        &self.shard.tiering
    }
}

/// A shard's state for tiered storage.
pub(super) struct TieringState {
    ownership: Ownership,
    stores: Stores,
    /// Created for the first tiered partition.
    uploads: OnceCell<UploadState>,
}

impl TieringState {
    pub(super) fn new(stores: Stores) -> Self {
        Self {
            ownership: Ownership::default(),
            stores,
            uploads: OnceCell::new(),
        }
    }
}
