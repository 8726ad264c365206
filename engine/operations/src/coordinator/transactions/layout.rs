//! Marks the data directory as containing transactions before the first one is written. Earlier
//! releases, which would treat them as corruption, then refuse to start on it.

use std::cell::Cell;

use millrace_config::data_dir::raise_layout_for_transactions;
use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use millrace_runtime::blocking;
use millrace_shard::shard::Shard;

use super::TransactionMachine;
use crate::coordinator::ShardCoordinators;

/// Whether this shard knows that the directory is marked.
#[derive(Default)]
pub(super) struct Layout {
    is_marked: Cell<bool>,
}

impl Layout {
    pub(super) fn is_marked(&self) -> bool {
        self.is_marked.get()
    }
}

/// Marks the directory, and returns once that is durable.
///
/// # Errors
/// `KAFKA_STORAGE_ERROR` if the write fails.
pub(super) async fn mark(shard: &Shard) -> Result<(), Rejection> {
    let layout = &shard.coordinators::<TransactionMachine>().shared.layout;
    if layout.is_marked() {
        return Ok(());
    }
    let directory = shard.config().data_dir.clone();
    let result = blocking(move || raise_layout_for_transactions(&directory)).await;
    result.map_err(|error| {
        millrace_log::error!(%error, "cannot enable transactions in the data directory");
        Rejection::new(ErrorCode::KafkaStorageError, error.to_string())
    })?;
    layout.is_marked.set(true);
    Ok(())
}
