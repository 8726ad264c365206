//! What a replica keeps beside its state machine while it follows.

use std::cell::Cell;

use millrace_storage::ReplicaRun;

use crate::partition::replicas::{RunPermits, Snapshot, StreamClass};

/// A leader that has more to send fills most runs to at least this length.
const LONG_RUN_LEN: usize = 128 << 10;

/// A follower's stream, and the data of the leader's current message.
///
/// **Invariant:** frames and snapshots are held only while the state machine handles their message.
pub(super) struct FollowerState {
    stream: Cell<StreamClass>,
    writes_in_bulk: Cell<bool>,
    has_had_long_run: Cell<bool>,
    has_followed: Cell<bool>,
    postponements: Cell<u32>,
    frames: Cell<Option<(ReplicaRun, RunPermits)>>,
    snapshot: Cell<Option<Box<Snapshot>>>,
}

impl FollowerState {
    pub(super) fn new() -> Self {
        Self {
            stream: Cell::new(StreamClass::Live),
            writes_in_bulk: Cell::new(false),
            has_had_long_run: Cell::new(false),
            has_followed: Cell::new(false),
            postponements: Cell::new(0),
            frames: Cell::new(None),
            snapshot: Cell::new(None),
        }
    }

    /// Offers frames to the effects of `handle`, and drops them if none has appended them.
    pub(super) fn with_frames(&self, run: ReplicaRun, permits: RunPermits, handle: impl FnOnce()) {
        if run.len() >= LONG_RUN_LEN {
            self.has_had_long_run.set(true);
        }
        let previous = self.frames.replace(Some((run, permits)));
        debug_assert!(previous.is_none(), "messages are handled one at a time");
        handle();
        self.frames.set(None);
    }

    pub(super) fn take_frames(&self) -> (ReplicaRun, RunPermits) {
        self.frames
            .take()
            .expect("an append is requested only after frames have arrived")
    }

    /// Offers a snapshot to the effects of `handle`, and drops it if none has reset the log.
    pub(super) fn with_snapshot(&self, snapshot: Snapshot, handle: impl FnOnce()) {
        let previous = self.snapshot.replace(Some(Box::new(snapshot)));
        debug_assert!(previous.is_none(), "messages are handled one at a time");
        handle();
        self.snapshot.set(None);
    }

    pub(super) fn take_snapshot(&self) -> Option<Box<Snapshot>> {
        self.snapshot.take()
    }

    /// Returns the stream of the latest session.
    pub(super) fn stream(&self) -> StreamClass {
        self.stream.get()
    }

    pub(super) fn begin_session(&self, stream: StreamClass) {
        self.stream.set(stream);
        self.has_had_long_run.set(false);
    }

    /// Returns whether the latest session has had a run that is too long to share a device write.
    pub(super) fn has_had_long_run(&self) -> bool {
        self.has_had_long_run.get()
    }

    /// Records whether the log writes in bulk to catch up, and returns whether that is a change.
    pub(super) fn set_bulk_writes(&self, in_bulk: bool) -> bool {
        self.writes_in_bulk.replace(in_bulk) != in_bulk
    }

    /// Returns whether a leader has verified this log since it was opened.
    pub(super) fn has_followed(&self) -> bool {
        self.has_followed.get()
    }

    pub(super) fn record_followed(&self) {
        self.has_followed.set(true);
    }

    /// Counts a postponement of the pending truncation, and returns how many it has had.
    pub(super) fn postpone_truncation(&self) -> u32 {
        self.postponements.update(|it| it.saturating_add(1));
        self.postponements.get()
    }

    pub(super) fn record_truncated(&self) {
        self.postponements.set(0);
    }
}
