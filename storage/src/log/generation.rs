//! A log's *generation*, which tells its runs in the journal from those of its earlier history.
//!
//! A log begins in the initial generation, which no file needs to record, so it can use the journal
//! before it has any file. Every later generation is random or follows a random one, and is recorded
//! in the log-start file.
//!
//! **Invariant:** a log whose predecessor may still have runs in the journal never has a folder
//! without a recorded generation. Those runs would be taken for its own, or would hide its runs of
//! the initial generation.

use super::Log;
use crate::disk::{DirEntry, Disk, DiskError};
use crate::layout::{LOGS_DIR, START_FILE, log_dir, moving_dir};
use crate::planted::{Planted, is_planted};
use crate::start_file::StartFile;
use crate::storage::Shared;
use crate::{ChangeError, KeptContent, KeptFile, LayoutFeature};
use millrace_model::{LogId, Offset};

/// The generation of a log that has not recorded one. It is lower than all others.
pub(crate) const INITIAL_GENERATION: u32 = 1;

/// The range of the random step from one log's generation to that of the next log with its ID.
const MAX_SUCCESSOR_STEP: u32 = 1 << 20;

/// Returns a generation that no earlier log with the same ID has had. The upper half of the range is
/// left for its successors.
fn random_generation() -> u32 {
    fastrand::u32(INITIAL_GENERATION + 1..1 << 31)
}

/// Whether a log-start file was set aside. It may have recorded a later generation, so the log no
/// longer has the initial one.
pub(super) fn has_unreadable_start(kept: &[KeptFile]) -> bool {
    kept.iter()
        .any(|it| it.content == KeptContent::UnreadableStart)
}

impl<D: Disk> Shared<D> {
    /// Whether a journal may hold runs of any generation for the log `id`.
    pub(super) fn may_have_runs(&self, id: LogId) -> bool {
        (self.has_undrained_journal.get() || self.highest_generation(id) > 0)
            && !is_planted(Planted::JournalGenerationRepeats)
    }

    pub(super) fn highest_generation(&self, id: LogId) -> u32 {
        self.journal().map_or(0, |it| it.highest_generation(id))
    }

    /// Returns a new generation above those of the journal's runs for `id`, because a log that loses
    /// its log-start file adopts the highest one.
    pub(super) fn successor_generation(&self, id: LogId) -> u32 {
        let highest = Some(self.highest_generation(id)).filter(|it| *it > INITIAL_GENERATION);
        let successor = highest.and_then(|it| it.checked_add(fastrand::u32(1..MAX_SUCCESSOR_STEP)));
        successor.unwrap_or_else(random_generation)
    }

    /// Handles a missing folder before recovery creates it. A new log gets a recorded generation, if
    /// a crash could otherwise give it the runs of a deleted log.
    pub(super) async fn prepare_folder(&self, id: LogId) -> Result<(), DiskError> {
        // Without a removal, the runs are the log's own, and they recreate it.
        let journal = self.journal().filter(|it| it.knows(id));
        let is_affected = match &journal {
            Some(journal) => journal.last_generation(id).is_some(),
            None => self.may_have_runs(id),
        };
        if !is_affected || self.list_folder(id).await?.is_some() {
            return Ok(());
        }
        match journal.map(|it| it.first_initial_offset(id)) {
            None => {
                self.create_folder(id, self.successor_generation(id))
                    .await?
            }
            Some(Some(Offset::ZERO)) => {
                tracing::info!(log = %id, "the log has no folder, as is usual if it was new at a crash, and is created from the journal");
            }
            Some(_) => {
                tracing::warn!(log = %id, "the log's folder is missing; it is recreated from the journal, and any later records that were only in the folder are lost");
            }
        }
        Ok(())
    }

    /// Returns the entries of a log's folder, or `None` if it is missing.
    pub(crate) async fn list_folder(&self, id: LogId) -> Result<Option<Vec<DirEntry>>, DiskError> {
        match self.disk.list(&log_dir(&self.root, id)).await {
            Err(error) if error.is_not_found() => Ok(None),
            listed => listed.map(Some),
        }
    }

    /// Creates the missing folder of a log, which appears together with its `generation`.
    pub(crate) async fn create_folder(&self, id: LogId, generation: u32) -> Result<(), DiskError> {
        let (dir, new) = (log_dir(&self.root, id), moving_dir(&self.root, id));
        let file = StartFile {
            generation,
            ..StartFile::default()
        };
        self.disk.remove_dir_all(&new).await?;
        self.disk.create_dir_all(&new).await?;
        self.replace_start_file(&new, id.checksum_seed(), &file)
            .await?;
        self.disk.rename(&new, &dir).await?;
        self.disk.sync_dir(&self.root.join(LOGS_DIR)).await
    }
}

/// Chooses and records a log's generation.
pub(super) struct Generations<'a, D: Disk> {
    log: &'a Log<D>,
}

impl<'a, D: Disk> Generations<'a, D> {
    pub(super) const fn new(log: &'a Log<D>) -> Self {
        Self { log }
    }

    pub(super) async fn use_journal(&self) -> Result<(), ChangeError> {
        let _guard = self.log.changes_gate().enter().await;
        self.log.check_writable()?;
        let storage = self.log.storage();
        if storage.journal().is_none() {
            return Ok(());
        }
        let (generation, is_member, has_lost_generation) = {
            let state = self.log.state();
            let is_member = state.journal.is_member();
            let is_lost =
                state.journal.has_lost_generation() || has_unreadable_start(state.set_aside.kept());
            (state.journal.generation(), is_member, is_lost)
        };
        if is_member {
            return Ok(());
        }
        let is_ambiguous = has_lost_generation || storage.may_have_runs(self.log.id());
        if generation == 0 && is_ambiguous {
            let generation = storage.successor_generation(self.log.id());
            return Ok(self.begin_generation(generation).await?);
        }
        if generation <= INITIAL_GENERATION {
            storage
                .upgrade_layout(LayoutFeature::InitialGeneration)
                .await?;
        }
        self.log
            .enter_generation(generation.max(INITIAL_GENERATION));
        Ok(())
    }

    /// Returns the generation that starts with a truncation. It becomes durable with the intent,
    /// and invalidates the log's runs in any journal.
    pub(super) fn next_generation(&self) -> u32 {
        match self.log.generation() {
            generation if is_planted(Planted::JournalOutlivesTruncation) => generation,
            ..=INITIAL_GENERATION | u32::MAX => {
                self.log.storage().successor_generation(self.log.id())
            }
            generation => generation + 1,
        }
    }

    /// Flushes the log so that the journal is no longer needed, then starts a new generation. The
    /// caller must hold the device gate.
    pub(super) async fn begin_next_generation(&self) -> Result<(), DiskError> {
        self.log.write_all().await?;
        self.begin_generation(self.next_generation()).await
    }

    /// Takes the generation from the journal if the log-start file is missing or damaged. Without
    /// truncations, the runs of the last generation cannot contradict the log.
    pub(super) async fn adopt_generation(
        &self,
        declared_start: Option<Offset>,
    ) -> Result<(), DiskError> {
        let (storage, id) = (self.log.storage(), self.log.id());
        let journal = storage.journal().filter(|_| self.log.generation() == 0);
        let Some(generation) = journal.and_then(|it| it.last_generation(id)) else {
            return Ok(());
        };
        tracing::warn!(log = %id, "{START_FILE} is missing or damaged; replaying the log's latest journal records");
        let mut file = self.log.state().start_file();
        (file.generation, file.log_start) = (generation, declared_start.unwrap_or(file.log_start));
        storage
            .replace_start_file(self.log.dir(), id.checksum_seed(), &file)
            .await?;
        let mut state = self.log.state_mut();
        state.journal.reload(generation, false);
        Ok(())
    }

    /// Durably starts a new generation of the log, which invalidates the journal's runs from
    /// earlier generations.
    async fn begin_generation(&self, generation: u32) -> Result<(), DiskError> {
        let file = StartFile {
            generation,
            ..self.log.state().start_file()
        };
        let (storage, seed) = (self.log.storage(), self.log.id().checksum_seed());
        storage
            .replace_start_file(self.log.dir(), seed, &file)
            .await?;
        self.log.enter_generation(generation);
        Ok(())
    }
}
