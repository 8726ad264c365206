//! The interface through which [services](super::services) reach the log's shared parts.

use super::Log;
use super::compact::CompactionControl;
use super::state::State;
use crate::disk::Disk;
use crate::storage::Shared;
use crate::switchable::Switchable;
use crate::watch::{Gate, GateGuard};
use millrace_model::Offset;
use std::cell::{Ref, RefMut};
use std::path::PathBuf;
use std::rc::Rc;

impl<D: Disk> Log<D> {
    pub(super) fn state(&self) -> Ref<'_, State<D>> {
        self.shared.state.borrow()
    }

    pub(super) fn state_mut(&self) -> RefMut<'_, State<D>> {
        self.shared.state.borrow_mut()
    }

    /// Returns the storage, which follows a move to another data directory.
    pub(super) fn storage(&self) -> &Switchable<Rc<Shared<D>>> {
        &self.shared.storage
    }

    /// Returns the log's folder, which follows a move to another data directory.
    pub(super) fn dir(&self) -> &Switchable<PathBuf> {
        &self.shared.dir
    }

    pub(super) fn compaction(&self) -> &CompactionControl {
        &self.shared.compaction
    }

    /// Held by a task that writes frames to segments.
    pub(super) fn device_gate(&self) -> &Rc<Gate> {
        &self.shared.device_gate
    }

    /// Held by a task that changes the older segments or the log-start file.
    pub(super) fn changes_gate(&self) -> &Rc<Gate> {
        &self.shared.changes_gate
    }

    /// Held by a task that prepares space, or creates, seals or truncates a segment file.
    pub(super) fn prealloc_gate(&self) -> &Rc<Gate> {
        &self.shared.prealloc_gate
    }

    /// Keeps compaction, the writer and retention away from the files while the result is held.
    pub(super) async fn lock_files(&self) -> (GateGuard, GateGuard, GateGuard) {
        (
            self.compaction().exclude().await,
            self.device_gate().enter().await,
            self.changes_gate().enter().await,
        )
    }

    /// Drops the recent pages below `end`, whose records have been rewritten.
    pub(super) fn evict_tail_below(&self, end: Offset) {
        self.shared.tail.borrow_mut().evict_below(end);
    }

    /// Releases the resources that only an active log needs.
    pub(super) fn release(&self) -> usize {
        let mut state = self.shared.state.borrow_mut();
        let released = state.segments.release_indexes();
        state.activity.on_released();
        drop(state);
        self.shared
            .storage
            .files
            .close_log(self.shared.number.get());
        // If memory is plentiful, keep the recent pages for readers that may still want them.
        match self.shared.storage.tails.is_grown() {
            true => released,
            false => released + self.shared.tail.borrow_mut().release(),
        }
    }
}
