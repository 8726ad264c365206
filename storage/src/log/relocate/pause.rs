//! Pauses all changes to a log's files. Appends collect in memory meanwhile, as on a slow disk.

use crate::disk::Disk;
use crate::log::Log;
use crate::log::last_block::LastBlock;
use crate::watch::{GateGuard, either};
use crate::{ChangeError, Latch};

/// Keeps the files unchanged until it is dropped.
pub(super) struct Pause<D: Disk> {
    log: Log<D>,
    guards: Vec<GateGuard>,
}

impl<D: Disk> Pause<D> {
    /// Waits until the files contain every durable frame and no task changes them.
    pub(super) async fn begin(log: &Log<D>) -> Result<Self, ChangeError> {
        let guards = vec![log.compaction().exclude().await];
        let mut pause = Self {
            log: log.clone(),
            guards,
        };
        log.state_mut().write_mode.begin_pause();
        if let Some(journal) = log.storage().journal() {
            journal.dequeue(log);
        }
        // A busy writer never releases the gate.
        let parked = async {
            while !log.state().write_mode.is_parked() {
                log.changed().await;
            }
        };
        let entered = async { pause.guards.push(log.device_gate().enter().await) };
        either(parked, entered).await;
        while log.depends_on_journal() && !log.is_latched() {
            log.drain_up_to(1, LastBlock::Write).await;
        }
        pause.guards.push(log.prealloc_gate().enter().await);
        pause.guards.push(log.changes_gate().enter().await);
        log.check_writable()?;
        match log.depends_on_journal() {
            true => Err(Latch::Full.into()),
            false => Ok(pause),
        }
    }
}

impl<D: Disk> Drop for Pause<D> {
    fn drop(&mut self) {
        let log = &self.log;
        log.state_mut().write_mode.resume();
        self.guards.clear();
        if log.state().has_unwritable_frames() && !log.device_gate().is_locked() {
            log.roll_back();
        }
        log.notify();
    }
}
