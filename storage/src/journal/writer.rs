//! The journal writer. The shard that has the turn performs the queued writes of all shards.
//!
//! **Invariant:** at most one write is in flight, so a complete write proves that its predecessor
//! was durable.

use super::codec::{HEADER_LEN, JournalWrite};
use super::commit::{Progress, Turn};
use super::file::position;
use super::handle::Journal;
use super::queue::QueuedWrite;
use super::ring::NextWrite;
use super::submit::Placement;
use crate::disk::{BLOCK_LEN, Disk, DiskError, File};
use crate::storage::Shared;
use crate::sync::{across, wake_batch};
use crate::watch::either;
use millrace_model::Timestamp;

impl<D: Disk> Journal<D> {
    /// Runs until no log of this shard waits for the journal. Wakes any log that must write its
    /// frames itself after all.
    pub(super) async fn write(
        &self,
        storage: &Shared<D>,
        now: Timestamp,
        pause: impl AsyncFn(usize),
    ) {
        let _guard = self.gate.enter().await;
        while self.first_waiting().is_some() || !self.submitted.borrow().is_empty() {
            match self.core.commit.try_turn() {
                Ok(turn) => match self.write_queue(&turn, storage, now, &pause).await {
                    Ok(()) => turn.end(),
                    Err(error) => report_failure(&error),
                },
                Err(progress) if progress.has_failed => {}
                Err(progress) => self.await_writer(&storage.disk, progress).await,
            }
            self.settle();
        }
    }

    /// Submits frames while another shard has the turn, until it has made progress for this one.
    async fn await_writer(&self, disk: &D, last_seen: Progress) {
        self.submit(disk);
        let serial = match self.submitted.borrow().front() {
            Some(first) => first.serial,
            None if self.waiting.borrow().is_empty() => return,
            None => last_seen.durable + 1,
        };
        let written = across(self.core.commit.wait(last_seen, serial));
        either(written, self.keep_submitting(disk, || true)).await;
    }

    /// Submits frames as logs join, if `is_urgent`. Never returns.
    async fn keep_submitting(&self, disk: &D, is_urgent: impl Fn() -> bool) {
        loop {
            if is_urgent() {
                self.submit(disk);
            }
            self.joined.changed().await;
        }
    }

    /// Writes until the queue is empty and no log of this shard is waiting.
    async fn write_queue(
        &self,
        turn: &Turn<'_>,
        storage: &Shared<D>,
        now: Timestamp,
        pause: &impl AsyncFn(usize),
    ) -> Result<(), DiskError> {
        let (mut relocated, mut last_len) = (0, 0);
        while self.first_waiting().is_some() || !self.core.queue().is_empty() {
            // Followers can have a batch once it is submitted, so they do not wait for the pause.
            let submitting = self.keep_submitting(&storage.disk, || self.has_followers.get());
            either(pause(last_len), submitting).await;
            if let Some((write, page)) = self.next_write(storage, now) {
                (relocated, last_len) = (0, page.as_ref().len());
                self.write_page(&page, write.block).await?;
                let serial = write.serial;
                self.core.queue().complete(write);
                wake_batch(|| turn.mark_durable(serial));
                self.settle();
            } else if let Some(min) = self.first_waiting() {
                // Relocate runs for at most one lap.
                relocated += 1;
                if relocated > self.core.label.shape.chunks {
                    self.core.queue().pending.set_due(false);
                    self.reject_waiting();
                } else if !self.relocate(turn, min, storage, now).await? {
                    self.reject_waiting();
                }
            }
        }
        Ok(())
    }

    /// Submits this shard's frames, and seals the first write of the queue.
    fn next_write(&self, storage: &Shared<D>, now: Timestamp) -> Option<(QueuedWrite, D::Page)> {
        let Some((mut write, placement)) = self.own_write() else {
            self.submit(&storage.disk);
            let mut write = self.core.queue().start()?;
            let page = self.seal(&mut write, &[], &storage.disk, now);
            return Some((write, page));
        };
        let count = self.commit_staged(placement);
        let page = self.seal(&mut write, &self.staged.borrow().bytes, &storage.disk, now);
        self.make_readable(count, &storage.disk, &page, 0);
        Some((write, page))
    }

    /// Starts a write that ends with this shard's staged runs, if nothing else is queued. Readers
    /// can share its page, which saves a copy.
    fn own_write(&self) -> Option<(QueuedWrite, Placement)> {
        let min = self.first_waiting()?;
        let available = {
            let mut queue = self.core.queue();
            queue.is_empty().then(|| queue.available_bytes(min))?.ok()?
        };
        if !self.stage(available) {
            return None;
        }
        let (staged, mut queue) = (self.staged.borrow(), self.core.queue());
        if queue.has_write_before(staged.bytes.len()) {
            return None;
        }
        let placement = staged.place(queue.open_with(staged.bytes.len())?);
        assert_eq!(queue.len(), 1, "only a queued write can take the room");
        Some((queue.start().expect("a write is open"), placement))
    }

    /// Builds the page of a write from its pieces, followed by `local_runs`.
    fn seal(
        &self,
        write: &mut QueuedWrite,
        local_runs: &[u8],
        disk: &D,
        now: Timestamp,
    ) -> D::Page {
        let padded_len = write.len.next_multiple_of(BLOCK_LEN);
        let mut buffer = disk.buffer(padded_len);
        let (bytes, padding) = buffer.as_mut()[..padded_len].split_at_mut(write.len);
        padding.fill(0);
        let mut at = HEADER_LEN;
        for piece in &write.pieces {
            bytes[at..at + piece.len()].copy_from_slice(piece);
            at += piece.len();
        }
        bytes[at..].copy_from_slice(local_runs);
        write.free_pieces();
        let origin = position(write.block);
        let starts = write.runs.iter().map(|(run, _)| run.frames.start);
        let run_at = starts.map(|start| (start - origin) as usize - HEADER_LEN);
        let header = JournalWrite::new(write.serial, write.tail, self.core.epoch, now);
        header.seal(bytes, run_at, self.core.label.seed());
        disk.freeze(buffer, padded_len)
    }

    /// Performs and counts a write.
    pub(super) async fn write_page(&self, page: &D::Page, block: u32) -> Result<(), DiskError> {
        self.file.write_at(page, position(block)).await?;
        let mut counters = self.counters.borrow_mut();
        counters.writes += 1;
        counters.written_bytes += page.as_ref().len() as u64;
        Ok(())
    }

    /// See [`Storage::close_journal`](crate::Storage::close_journal).
    pub(super) async fn close(
        &self,
        storage: &Shared<D>,
        now: Timestamp,
    ) -> Result<bool, DiskError> {
        let _guard = self.gate.enter().await;
        if self.core.queue().pending.oldest().is_some() {
            return Ok(false);
        }
        let Some(turn) = across(self.core.commit.turn()).await else {
            return Ok(false);
        };
        let closed = self.write_closing(storage, now).await;
        let is_closed = closed.inspect_err(report_failure)?;
        self.core.queue().is_suspended = false;
        turn.end();
        Ok(is_closed)
    }

    /// Suspends the queue and marks the journal as empty if it is. The caller has the turn.
    async fn write_closing(&self, storage: &Shared<D>, now: Timestamp) -> Result<bool, DiskError> {
        loop {
            let (serial, position) = {
                let mut queue = self.core.queue();
                if !queue.is_empty() || queue.pending.oldest().is_some() {
                    return Ok(false);
                }
                queue.is_suspended = true;
                (queue.ring.serial(), queue.ring.closing_block())
            };
            let (block, is_closing) = match position {
                NextWrite::Runs { block, .. } => (block, true),
                NextWrite::TailUpdate { block } => (block, false),
                NextWrite::Full => return Ok(false),
            };
            let header = JournalWrite {
                is_closing,
                ..JournalWrite::new(serial, (serial, block), self.core.epoch, now)
            };
            let page = storage.page_of(&header.encode_empty(self.core.label.seed()));
            self.write_page(&page, block).await?;
            if is_closing {
                self.core.queue().ring.record_closing_write(block);
                return Ok(true);
            }
            self.core.queue().advance(block, 1, serial);
        }
    }
}

fn report_failure(error: &DiskError) {
    tracing::error!(%error, "the journal failed, and is not used until the broker restarts");
}
