//! The journals of a data directory, and the shards that share each of them.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use millrace_config::config::JournalUse;
use millrace_model::{LogId, ShardCount, ShardId};
use millrace_storage::SharedJournal;

use super::policy::Policy;

/// A data directory has this many journals, whatever the number of shards. A journal has one write
/// in flight, so a second one doubles the bandwidth, and two shards need not share anything.
const JOURNALS: u8 = 2;

/// Journals are numbered `1000 * shards + index`.
const ID_STRIDE: u32 = 1000;

/// Added to the number if shards share journals. A release with a journal for each shard takes such
/// a number for another shard count, and drains the file.
const SHARED_ID_OFFSET: u32 = 1_000_000;

/// The journals of a data directory.
pub struct Journals(Vec<Arc<JournalGroup>>);

/// One journal, and what the shards that share it have observed of the device.
pub struct JournalGroup {
    index: u8,
    shards: ShardCount,
    pub(super) mode: JournalUse,
    pub(crate) file: SharedJournal,
    /// Created by a shard, because it needs the runtime's clock.
    policy: OnceLock<Mutex<Policy>>,
}

impl Journals {
    pub fn new(mode: JournalUse, shards: ShardCount) -> Self {
        let group = |index| JournalGroup {
            index,
            shards,
            mode,
            file: SharedJournal::new(members(shards, index).into()),
            policy: OnceLock::new(),
        };
        Self(
            (0..JOURNALS.min(shards.get()))
                .map(group)
                .map(Arc::new)
                .collect(),
        )
    }

    /// Returns the group that a shard belongs to.
    pub fn of(&self, shard: ShardId) -> Arc<JournalGroup> {
        Arc::clone(&self.0[usize::from(shard.0 % JOURNALS)])
    }
}

/// Returns the number of shards that share the journal `index`.
fn members(shards: ShardCount, index: u8) -> u8 {
    (shards.get() - index).div_ceil(JOURNALS)
}

impl JournalGroup {
    /// Returns the number of the journal's file.
    pub(crate) fn number(&self) -> u32 {
        let shared = SHARED_ID_OFFSET * u32::from(self.shards.get() > JOURNALS);
        shared + ID_STRIDE * u32::from(self.shards.get()) + u32::from(self.index)
    }

    /// Returns whether the journal `number` belongs to any group of this broker.
    pub(crate) fn is_current(&self, number: u32) -> bool {
        number / ID_STRIDE == self.number() / ID_STRIDE
    }

    /// Returns whether `log` belongs in the journal `number` of this broker.
    pub(crate) fn belongs_in(&self, log: LogId, number: u32) -> bool {
        u32::from(log.shard(self.shards).0 % JOURNALS) == number % ID_STRIDE
    }

    /// Returns the number of shards of the broker.
    pub(crate) const fn shards(&self) -> ShardCount {
        self.shards
    }

    /// Returns the number of shards in this group.
    pub(crate) fn members(&self) -> u8 {
        members(self.shards, self.index)
    }

    /// Returns the number of journals on the device.
    pub(crate) fn journals(&self) -> u8 {
        JOURNALS.min(self.shards.get())
    }

    pub(super) fn policy(&self) -> MutexGuard<'_, Policy> {
        let new = || Mutex::new(Policy::new(self.mode, millrace_runtime::now()));
        let policy = self.policy.get_or_init(new);
        policy.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
