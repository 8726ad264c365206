//! A node's disk. Writes become durable in order after a delay. A crash keeps some of the writes in
//! flight, and may tear the last one.

use std::collections::VecDeque;

use millrace_replication::quorum::{
    Entry, HardState, LogTail, Recovered, SnapshotMeta, SnapshotWrite, Write, WriteId,
};

#[derive(Default)]
pub(crate) struct Disk {
    durable: Recovered,
    pending: VecDeque<Write>,
}

impl Disk {
    pub(crate) fn with_state(durable: Recovered) -> Self {
        Self {
            durable,
            ..Self::default()
        }
    }

    pub(crate) fn submit(&mut self, write: Write) {
        // Entries must survive an encoding round trip.
        for entry in &write.entries {
            assert_eq!(Entry::from_bytes(&entry.to_bytes()).as_ref(), Ok(entry));
        }
        if let Some(state) = &write.hard_state {
            assert_eq!(HardState::from_bytes(&state.to_bytes()).as_ref(), Ok(state));
        }
        if let Some(SnapshotWrite { snapshot, .. }) = &write.snapshot {
            let meta = SnapshotMeta::from_bytes(&snapshot.meta.to_bytes());
            assert_eq!(meta.as_ref(), Ok(&snapshot.meta));
        }
        self.pending.push_back(write);
    }

    /// Makes the oldest write in flight durable.
    pub(crate) fn complete(&mut self) -> Option<WriteId> {
        let write = self.pending.pop_front()?;
        let id = write.id;
        self.store(write);
        Some(id)
    }

    /// Returns the state after a crash.
    pub(crate) fn crash(&mut self, random: &mut fastrand::Rng) -> Recovered {
        while let Some(mut write) = self.pending.pop_front() {
            if random.bool() {
                // A torn write keeps a prefix of its parts.
                let parts = 2 + write.entries.len();
                let surviving = random.usize(0..=parts);
                write.entries.truncate(surviving.saturating_sub(2));
                if surviving < 2 {
                    write.snapshot = None;
                }
                if surviving < 1 {
                    write.hard_state = None;
                }
                self.store(write);
                break;
            }
            self.store(write);
        }
        self.pending.clear();
        self.durable.clone()
    }

    fn store(&mut self, write: Write) {
        let Recovered {
            hard_state,
            snapshot,
            entries,
        } = &mut self.durable;
        if let Some(state) = write.hard_state {
            *hard_state = state;
        }
        if let Some(SnapshotWrite {
            snapshot: new,
            tail,
        }) = write.snapshot
        {
            match tail {
                LogTail::Discard => entries.clear(),
                LogTail::Keep => entries.retain(|entry| entry.index > new.meta.index),
            }
            *snapshot = new;
        }
        if let Some(first) = write.entries.first() {
            entries.retain(|entry| entry.index < first.index);
            entries.extend(write.entries);
        }
    }
}
