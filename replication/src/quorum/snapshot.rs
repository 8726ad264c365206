//! Snapshots: local ones, which allow old entries to be discarded, and chunked transfers from the
//! leader.

use bytes::Bytes;
use millrace_model::{BrokerId, Timestamp};

use super::limits::MESSAGE_PAYLOAD;
use super::peer::Mode;
use super::role::Leader;
use super::step::Violation;
use super::{
    AppendOutcome, Body, Effect, Index, LogTail, MAX_SNAPSHOT_LEN, Quorum, Role, Snapshot,
    SnapshotMeta, SnapshotWrite,
};

/// A partly received snapshot.
#[derive(Debug)]
pub(super) struct IncomingSnapshot {
    meta: SnapshotMeta,
    total: u64,
    data: Vec<u8>,
}

impl Quorum {
    /// Stores a snapshot of the state machine at an applied index. It is dropped if it is outdated
    /// or another snapshot is being written.
    pub(super) fn snapshot_taken(&mut self, index: Index, data: Bytes) {
        assert!(
            index <= self.applied,
            "a snapshot must not include unapplied entries"
        );
        assert!(
            data.len() as u64 <= MAX_SNAPSHOT_LEN,
            "the metadata limits bound the snapshot size"
        );
        let busy = self.compacting.is_some() || self.restoring.is_some();
        if busy || index <= self.log.snapshot().meta.index {
            return;
        }
        let Some(term) = self.log.term_at(index) else {
            return;
        };
        let meta = SnapshotMeta {
            index,
            term,
            membership: self.log.membership_as_of(index),
        };
        self.writes.snapshot = Some(SnapshotWrite {
            snapshot: Snapshot { meta, data },
            tail: LogTail::Keep,
        });
    }

    pub(super) fn send_snapshot_part(&mut self, to: BrokerId, effects: &mut Vec<Effect>) {
        let Role::Leader(Leader { peers, .. }) = &mut self.role else {
            return;
        };
        let peer = peers
            .get_mut(&to)
            .expect("the caller selected a known peer");
        let Mode::Snapshot {
            index,
            received,
            is_in_flight,
        } = &mut peer.mode
        else {
            return;
        };
        let snapshot = self.log.snapshot();
        if *index != snapshot.meta.index {
            (*index, *received) = (snapshot.meta.index, 0);
        }
        *is_in_flight = true;
        let total = snapshot.data.len();
        let start = usize::try_from(*received).map_or(total, |start| start.min(total));
        let data = snapshot
            .data
            .slice(start..total.min(start + MESSAGE_PAYLOAD));
        let body = Body::SnapshotPart {
            meta: snapshot.meta.clone(),
            total: total as u64,
            offset: start as u64,
            data,
        };
        effects.push(Effect::Send(self.message(to, body)));
    }

    /// Handles a validated snapshot chunk from the current leader.
    pub(super) fn on_snapshot_part(
        &mut self,
        from: BrokerId,
        meta: SnapshotMeta,
        total: u64,
        offset: u64,
        data: &Bytes,
    ) {
        let index = meta.index;
        if self.log.term_at(index) == Some(meta.term) {
            // The log already has the snapshot's entries, which are therefore committed.
            self.commit = self.commit.max(index);
        }
        if index <= self.commit {
            self.send_when_durable(from, Body::AppendResponse(AppendOutcome::Matched(index)));
            return;
        }
        let partial = self.incoming.take();
        let partial = partial.filter(|partial| partial.meta == meta && partial.total == total);
        let mut incoming = partial.unwrap_or(IncomingSnapshot {
            meta,
            total,
            data: Vec::new(),
        });
        if offset == incoming.data.len() as u64 {
            incoming.data.extend_from_slice(data);
        }
        let received = incoming.data.len() as u64;
        if received < total {
            self.incoming = Some(incoming);
            self.send_when_durable(from, Body::SnapshotResponse { index, received });
            return;
        }
        self.install(Snapshot {
            meta: incoming.meta,
            data: incoming.data.into(),
        });
        self.send_when_durable(from, Body::AppendResponse(AppendOutcome::Matched(index)));
    }

    fn install(&mut self, snapshot: Snapshot) {
        self.commit = snapshot.meta.index;
        self.has_diverged = false;
        self.log.reset(&snapshot);
        self.writes.snapshot = Some(SnapshotWrite {
            snapshot,
            tail: LogTail::Discard,
        });
    }

    pub(super) fn on_snapshot_response(
        &mut self,
        now: Timestamp,
        from: BrokerId,
        snapshot_index: Index,
        received_bytes: u64,
    ) -> Result<(), Violation> {
        let Role::Leader(Leader { peers, .. }) = &mut self.role else {
            return Ok(());
        };
        let Some(peer) = peers.get_mut(&from) else {
            return Ok(());
        };
        peer.last_contact = now;
        if let Mode::Snapshot {
            index,
            received,
            is_in_flight,
        } = &mut peer.mode
            && *index == snapshot_index
        {
            if received_bytes > self.log.snapshot().data.len() as u64 {
                return Err(Violation::BeyondSnapshot(received_bytes));
            }
            (*received, *is_in_flight) = (received_bytes, false);
        }
        Ok(())
    }
}
