//! Opens a log, reloads it after its files have changed, moves it to another storage, and retires it.

use super::compact::CompactionControl;
use super::generation::{Generations, INITIAL_GENERATION};
use super::misplaced::SearchScope;
use super::recover::{RepairPlan, recover};
use super::replay::JournalReplay;
use super::state::{RecoveredLog, State};
use super::{Log, LogShared};
use crate::OpenError;
use crate::disk::{Disk, DiskError};
use crate::journal::Journal;
use crate::layout::log_dir;
use crate::space::Space;
use crate::storage::{RecoveryReport, ReplicaCount, Shared};
use crate::switchable::Switchable;
use crate::watch::GateGuard;
use millrace_macros::boxed;
use millrace_model::{LeaderEpoch, LogId, Offset, Timestamp, TopicSettings};
use std::cell::{Cell, RefCell};
use std::rc::Rc;

impl<D: Disk> Log<D> {
    /// See [`crate::Storage::open_replica`]. A drain has no `replica_count`, and adopts no generation
    /// because another journal may have a later one.
    #[boxed]
    pub(crate) async fn open(
        storage: &Rc<Shared<D>>,
        id: LogId,
        settings: Rc<TopicSettings>,
        epoch: LeaderEpoch,
        now: Timestamp,
        replica_count: Option<ReplicaCount>,
    ) -> Result<(Self, RecoveryReport), OpenError> {
        let dir = log_dir(&storage.root, id);
        let seed = id.checksum_seed();
        Box::pin(storage.prepare_folder(id)).await?;
        let (recovered, report) = match Box::pin(storage.postpone_folder(id)).await? {
            Some(generation) => (
                RecoveredLog::empty(storage, seed, generation),
                RecoveryReport::default(),
            ),
            None => recover(storage, (id, &dir), now, settings.tiers(), None).await?,
        };
        let written = recovered.appender.written().offset;
        // The log may have lost its log-start file or its segments, perhaps with its whole folder.
        let search_scope = |journal: Rc<Journal<D>>| match recovered.generation {
            0 => journal.last_generation(id).map(|_| SearchScope::AllFiles),
            INITIAL_GENERATION if written == Offset::ZERO => {
                Some(match journal.first_initial_offset(id)? {
                    // Runs from offset 0 do not prove that the log has had no direct write since.
                    Offset::ZERO => SearchScope::LogStart,
                    _ => SearchScope::AllFiles,
                })
            }
            _ => None,
        };
        if replica_count == Some(ReplicaCount::Single)
            && let Some(scope) = storage.journal().and_then(search_scope)
        {
            let elsewhere = Box::pin(storage.find_elsewhere(id, scope)).await?;
            if !elsewhere.is_empty() {
                return Err(OpenError::Misplaced(elsewhere));
            }
        }
        let declared_start = recovered.declared_start;
        let state = State::new(seed, epoch, settings, storage, recovered, now);
        let shared = LogShared {
            id,
            name: RefCell::new(id.to_string().into()),
            dir: Switchable::new(dir),
            number: Cell::new(storage.next_instance_number()),
            is_prefetching_index: Cell::new(false),
            background_loads: Cell::new(0),
            cursors: RefCell::default(),
            tail: storage.tails.tail(written),
            storage: Switchable::new(Rc::clone(storage)),
            state: RefCell::new(state),
            watch: Rc::default(),
            device_gate: Rc::default(),
            prealloc_gate: Rc::default(),
            changes_gate: Rc::default(),
            compaction: CompactionControl::new(),
            is_queued: Cell::default(),
        };
        let log = Self {
            shared: Rc::new(shared),
        };
        if let Some(replica_count) = replica_count {
            Generations::new(&log)
                .adopt_generation(declared_start, replica_count)
                .await?;
        }
        JournalReplay::new(&log).replay_at_open().await?;
        Ok((log, report))
    }

    /// Reruns recovery and adopts its result, as if the log had been reopened. No task may have its
    /// files open.
    #[boxed]
    pub(super) async fn rerun_recovery(
        &self,
        repair_plan: Option<RepairPlan>,
    ) -> Result<(), DiskError> {
        let shared = &self.shared;
        shared.storage.files.close_log(shared.number.get());
        let (now, is_tiered) = (shared.state.borrow().clock, self.settings().tiers());
        let should_skip_gaps = repair_plan.as_ref().is_some_and(|it| !it.keeps_missing_end);
        let dir = shared.dir.as_path();
        let recovered = recover(
            &shared.storage,
            (shared.id, dir),
            now,
            is_tiered,
            repair_plan,
        );
        let (recovered, _) = recovered.await.map_err(|error| match error {
            OpenError::Disk(error) => error,
            misplaced @ OpenError::Misplaced(_) => DiskError {
                operation: "recover",
                path: dir.to_owned(),
                source: std::io::Error::other(misplaced.to_string()),
            },
        })?;
        shared
            .storage
            .cache
            .evict_log(shared.number.replace(shared.storage.next_instance_number()));
        shared.tail.borrow_mut().truncate(Offset::ZERO);
        shared
            .tail
            .borrow_mut()
            .mark_written(recovered.appender.written().offset);
        // Recovery has removed the spare files.
        shared.forget_spares();
        {
            let mut state = shared.state.borrow_mut();
            state.replace(recovered);
            // Reject appends until the journal has been replayed.
            let end = state.appender.accepted().offset;
            state.health.begin_truncation(end);
        }
        let replayed = JournalReplay::new(self).replay(should_skip_gaps).await;
        self.end_truncation();
        replayed
    }

    /// Continues in `target`, which has a copy whose last segment file has `last_len` bytes.
    pub(super) fn switch_storage(
        &self,
        target: &Rc<Shared<D>>,
        generation: Option<u32>,
        last_len: u64,
    ) {
        let (shared, id) = (&self.shared, self.id());
        // With new keys, a reader that is opening a source file discards it and retries.
        let number = shared.number.replace(target.next_instance_number());
        shared.storage.files.close_log(number);
        shared.storage.cache.evict_log(number);
        shared.forget_spares();
        if let Some(journal) = shared.storage.journal() {
            journal.forget(id);
        }
        shared.storage.open.borrow_mut().remove(&id);
        target.open.borrow_mut().insert(id, self.downgrade());
        shared.storage.switch(Rc::clone(target), Rc::ptr_eq);
        shared.dir.switch(log_dir(&target.root, id), PartialEq::eq);
        self.enter_generation(generation.unwrap_or_else(|| self.generation()));
        shared.state.borrow_mut().space = Space::of_file(last_len);
    }

    /// Prepares the log for removal: latches it and waits until no task uses its files. A write in
    /// flight completes.
    pub(crate) async fn retire(&self) -> (GateGuard, GateGuard, GateGuard, GateGuard) {
        const REASON: &str = "the log has been removed";
        self.latch_permanently(REASON);
        let guards = (
            self.compaction().exclude().await,
            self.shared.device_gate.enter().await,
            self.shared.prealloc_gate.enter().await,
            self.shared.changes_gate.enter().await,
        );
        self.state_mut().health.on_removed(REASON);
        self.roll_back();
        self.shared
            .storage
            .cache
            .evict_log(self.shared.number.get());
        self.shared
            .storage
            .files
            .close_log(self.shared.number.get());
        guards
    }
}
