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
use super::salvage::Salvage;
use crate::disk::{DirEntry, Disk, DiskError};
use crate::layout::{LOGS_DIR, START_FILE, log_dir, moving_dir};
use crate::planted::{Planted, is_planted};
use crate::start_file::StartFile;
use crate::storage::Shared;
use crate::{ChangeError, KeptContent, KeptFile, LayoutFeature, ReplicaCount, Storage};
use millrace_macros::boxed;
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

/// Whether `generation` can have begun after `earlier`. Earlier releases gave a deleted predecessor
/// an unrelated generation, which can also be higher.
pub(crate) fn follows(generation: u32, earlier: u32) -> bool {
    generation > earlier
        && (earlier <= INITIAL_GENERATION || generation - earlier <= MAX_SUCCESSOR_STEP)
}

/// Whether a log-start file was set aside. It may have recorded a later generation, so the log no
/// longer has the initial one.
pub(super) fn has_unreadable_start(kept: &[KeptFile]) -> bool {
    kept.iter()
        .any(|it| it.content == KeptContent::UnreadableStart)
}

impl<D: Disk> Storage<D> {
    /// Returns the end of the journal's runs for the closed log `id`, if they depend on a log-start
    /// file that is lost or older. Opening the log with [`ReplicaCount::Unknown`] can give them up.
    ///
    /// # Errors
    /// [`DiskError`]; the call can be repeated.
    pub async fn unidentified_end(&self, id: LogId) -> Result<Option<Offset>, DiskError> {
        let Some((generation, end)) = self.shared.journal().and_then(|it| it.latest_runs(id))
        else {
            return Ok(None);
        };
        if generation > INITIAL_GENERATION {
            let recorded = self
                .closed_start_file(id)
                .await
                .map_or(0, |it| it.generation);
            return Ok(follows(generation, recorded).then_some(end));
        }
        let entries = self.shared.list_folder(id).await?.unwrap_or_default();
        let kept = Vec::from_iter(entries.iter().filter_map(|it| KeptFile::parse(&it.name)));
        let has_file = entries.iter().any(|it| it.name == START_FILE);
        Ok((has_unreadable_start(&kept) && !has_file).then_some(end))
    }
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

    /// Takes the generation from the journal if no log-start file records a later one. The runs may
    /// be the only copy of their records, so they are given up only if they contradict the log or
    /// another replica has them.
    #[boxed]
    pub(super) async fn adopt_generation(
        &self,
        declared_start: Option<Offset>,
        replica_count: ReplicaCount,
    ) -> Result<(), DiskError> {
        let (storage, id, recovered) = (self.log.storage(), self.log.id(), self.log.generation());
        let latest = storage.journal().and_then(|it| it.latest_runs(id));
        let Some((mut generation, end)) = latest.filter(|&(generation, end)| {
            let is_initial = generation == INITIAL_GENERATION && recovered == generation;
            end > self.log.accepted_end() && (is_initial || follows(generation, recovered))
        }) else {
            return Ok(());
        };
        // Unless the file is known to be lost, the runs can also be in another broker's journal.
        let is_lost = self.log.state().journal.has_lost_generation();
        if generation != recovered && replica_count == ReplicaCount::Unknown && !is_lost {
            tracing::warn!(log = %id, %end, "{START_FILE} is missing or older than the journal; ignoring the log's journal records, which another replica must supply");
            return Ok(());
        }
        self.log.state_mut().journal.reload(generation);
        if self.has_truncated_runs(end).await? {
            tracing::warn!(log = %id, "{START_FILE} is missing or damaged; ignoring journal records that the log has since replaced");
            generation = storage.successor_generation(id);
        } else if generation == recovered {
            return Ok(());
        } else {
            tracing::warn!(log = %id, "{START_FILE} is missing, damaged or older than the journal; replaying the log's latest journal records");
        }
        let mut file = self.log.state().start_file();
        (file.generation, file.log_start) = (generation, declared_start.unwrap_or(file.log_start));
        storage
            .replace_start_file(self.log.dir(), id.checksum_seed(), &file)
            .await?;
        self.log.state_mut().journal.reload(generation);
        Ok(())
    }

    /// Returns whether the log's last record below `end` is from another leader's history than the
    /// runs, which end there. A truncation has then ended their generation.
    ///
    /// Truncated runs pass this test if nothing has replaced them. They return the log to its state
    /// before the truncation, which the replica then repeats.
    async fn has_truncated_runs(&self, end: Offset) -> Result<bool, DiskError> {
        let salvage = Salvage::new(self.log);
        let last = match self.log.is_partly_recovered() {
            true => salvage.last_record_in_files(end).await?,
            false => (self.log.accepted_end().0.checked_sub(1).map(Offset))
                .and_then(|it| Some((it, self.log.epoch_at(it)?))),
        };
        let Some((offset, epoch)) = last else {
            return Ok(false);
        };
        let frames = salvage.journaled_frames(offset..end, 1).await?;
        // An empty frame that stands for lost or deleted records has the preceding epoch.
        let is_exact = offset >= self.log.log_start() && self.log.lost_range_at(offset).is_none();
        Ok(frames.intact.front().is_some_and(|(frame, _)| {
            frame.leader_epoch < epoch
                || frame.leader_epoch > epoch && frame.base_offset <= offset && is_exact
        }))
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
