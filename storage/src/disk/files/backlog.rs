//! The deleted files that wait for the thread of their device to free them. Does no I/O.
//!
//! **Invariant:** a device has an entry exactly while its thread runs.
//! **Invariant:** each device has its own limits, and no file is closed under the lock, so a hung
//! disk does not affect the others.

use crate::sync::{Mutex, MutexGuard};
use std::collections::{BTreeMap, VecDeque};
use std::sync::PoisonError;

/// The waiting files of one device use at most this fraction of the process's descriptors.
const DESCRIPTOR_DIVISOR: u64 = 32;

pub(super) struct Backlogs<F>(Mutex<BTreeMap<u64, Backlog<F>>>);

/// The totals include the file that is being freed.
struct Backlog<F> {
    /// Each file with its size in bytes.
    files: VecDeque<(F, u64)>,
    bytes: u64,
    descriptors: u64,
}

pub(super) struct Limits {
    /// The bytes that may wait on the device.
    pub(super) bytes: u64,
    /// The process's limit on descriptors.
    pub(super) descriptors: u64,
    pub(super) used_descriptors: u64,
}

impl<F> Backlogs<F> {
    pub(super) fn new() -> Self {
        Self(Mutex::default())
    }

    /// Queues a file, or drops it if space or descriptors are scarce. If the device has no thread,
    /// `spawn` must start one that calls [`Backlogs::drain`], or return `false`.
    pub(super) fn add(
        &self,
        device: u64,
        file: F,
        bytes: u64,
        limits: Limits,
        spawn: impl FnOnce() -> bool,
    ) {
        // The guard is dropped before the argument `file`.
        let mut backlogs = self.lock();
        let device_backlog = backlogs.get(&device);
        let (waiting, descriptors) = device_backlog.map_or((0, 0), |it| (it.bytes, it.descriptors));
        let others = backlogs.values().map(|it| it.descriptors).sum::<u64>() - descriptors;
        // The files of other devices do not count, unless they would exhaust the descriptors.
        let max_used = limits.descriptors / 2 + others.min(limits.descriptors / 4);
        if limits.used_descriptors > max_used
            || descriptors >= limits.descriptors / DESCRIPTOR_DIVISOR
            || waiting + bytes >= limits.bytes
            || device_backlog.is_none() && !spawn()
        {
            return;
        }
        let backlog = backlogs.entry(device).or_insert(Backlog {
            files: VecDeque::new(),
            bytes: 0,
            descriptors: 0,
        });
        backlog.files.push_back((file, bytes));
        backlog.bytes += bytes;
        backlog.descriptors += 1;
    }

    /// Passes the files of a device to `free` until none is left. A file that it returns is queued
    /// again.
    pub(super) fn drain(&self, device: u64, mut free: impl FnMut(F) -> Option<F>) {
        while let Some((file, bytes)) = self.next_file(device) {
            let postponed = free(file);
            let mut backlogs = self.lock();
            let backlog = backlogs.get_mut(&device).expect("the thread is running");
            if let Some(file) = postponed {
                backlog.files.push_back((file, bytes));
            } else {
                backlog.bytes -= bytes;
                backlog.descriptors -= 1;
            }
        }
    }

    /// Returns the bytes that wait on a device.
    pub(super) fn bytes(&self, device: u64) -> u64 {
        self.lock().get(&device).map_or(0, |it| it.bytes)
    }

    fn next_file(&self, device: u64) -> Option<(F, u64)> {
        let mut backlogs = self.lock();
        let next = backlogs.get_mut(&device)?.files.pop_front();
        if next.is_none() {
            backlogs.remove(&device);
        }
        next
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Backlog<F>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
