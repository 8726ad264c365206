//! Counts the work of selected processes. Unlike times, the counts follow from the seed.

use std::cell::Cell;

use super::site::{ProcessId, SiteId};

/// A kind of work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cost {
    /// An allocation, if the program's allocator reports it to [`count`].
    Allocation,
    /// A read of either clock.
    ClockRead,
    /// A spawned task.
    Task,
    /// A poll of a task.
    Poll,
    /// A wake-up of a task on another shard of the process.
    CrossShardWake,
    /// A write to a connection or stream.
    Send,
    /// A write to a file.
    DeviceWrite,
    /// A read from a file.
    DeviceRead,
    /// A flush of a file or directory.
    DeviceSync,
    /// A byte written to a file.
    WrittenByte,
    /// A byte read from a file.
    ReadByte,
    /// A byte written to a connection or stream.
    SentByte,
    /// A copied byte, if the program reports it to [`count_many`].
    CopiedByte,
}

impl Cost {
    /// All kinds, in the order of [`Counts`].
    pub const ALL: [Self; 13] = [
        Self::Allocation,
        Self::ClockRead,
        Self::Task,
        Self::Poll,
        Self::CrossShardWake,
        Self::Send,
        Self::DeviceWrite,
        Self::DeviceRead,
        Self::DeviceSync,
        Self::WrittenByte,
        Self::ReadByte,
        Self::SentByte,
        Self::CopiedByte,
    ];
}

/// The count of each [`Cost`].
pub type Counts = [u64; Cost::ALL.len()];

// These have no destructors, so that an allocator can use them.
thread_local! {
    static COUNTED_PROCESS_END: Cell<u32> = const { Cell::new(0) };
    static RUNNING: Cell<Option<SiteId>> = const { Cell::new(None) };
    static COUNTS: [Cell<u64>; Cost::ALL.len()] = const { [const { Cell::new(0) }; _] };
}

/// Starts counting from zero, for the processes with IDs below `end`.
pub fn start(end: ProcessId) {
    let _ = stop();
    COUNTED_PROCESS_END.set(end.0);
}

/// Stops counting and returns the counts.
#[must_use]
pub fn stop() -> Counts {
    COUNTED_PROCESS_END.set(0);
    COUNTS.with(|counts| counts.each_ref().map(Cell::take))
}

/// Counts one unit of work if the caller is a task of a selected process.
pub fn count(cost: Cost) {
    count_many(cost, 1);
}

/// Like [`count`], for several units.
pub fn count_many(cost: Cost, units: usize) {
    if RUNNING.get().is_some() {
        COUNTS.with(|counts| counts[cost as usize].update(|it| it + units as u64));
    }
}

/// Runs a part of the simulation itself, whose work a real process would not have.
pub fn uncounted<T>(work: impl FnOnce() -> T) -> T {
    let running = RUNNING.take();
    let result = work();
    RUNNING.set(running);
    result
}

/// Runs one poll of a task at `site_id`.
pub(super) fn poll(site_id: SiteId, run: impl FnOnce()) {
    RUNNING.set((site_id.process.0 < COUNTED_PROCESS_END.get()).then_some(site_id));
    count(Cost::Poll);
    run();
    RUNNING.set(None);
}

/// Records that a task at `site_id` is woken.
pub(super) fn wake(site_id: SiteId) {
    if RUNNING
        .get()
        .is_some_and(|it| it.process == site_id.process && it.shard != site_id.shard)
    {
        count(Cost::CrossShardWake);
    }
}
