//! The journal writer. The shard that has the turn performs the queued writes of all shards.
//!
//! **Invariant:** at most one write is in flight, so a complete write proves that its predecessor
//! was durable.

use super::codec::{HEADER_LEN, JournalWrite};
use super::commit::{Progress, Turn};
use super::file::position;
use super::handle::Journal;
use super::queue::QueuedWrite;
use super::ring::Next;
use crate::disk::{Disk, DiskError, File};
use crate::storage::Shared;
use crate::sync::{across, wake_together};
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
        let _alone = self.gate.enter().await;
        while self.first_waiting().is_some() || !self.submitted.borrow().is_empty() {
            match self.core.commit.try_turn() {
                Ok(turn) => match self.write_queue(&turn, storage, now, &pause).await {
                    Ok(()) => turn.end(),
                    Err(error) => report_failure(&error),
                },
                Err(seen) if seen.has_failed => {}
                Err(seen) => self.await_writer(&storage.disk, seen).await,
            }
            self.settle();
        }
    }

    /// Submits frames while another shard has the turn, until it has made progress for this one.
    async fn await_writer(&self, disk: &D, seen: Progress) {
        self.submit(disk);
        let serial = match self.submitted.borrow().front() {
            Some(first) => first.serial,
            None if self.waiting.borrow().is_empty() => return,
            None => seen.durable + 1,
        };
        let written = across(self.core.commit.wait(seen, serial));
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
        let (mut carried, mut last_len) = (0, 0);
        while self.first_waiting().is_some() || !self.core.queue().is_empty() {
            // Followers can have a batch once it is submitted, so they do not wait for the pause.
            let submitting = self.keep_submitting(&storage.disk, || self.has_followers.get());
            either(pause(last_len), submitting).await;
            if let Some((write, page)) = self.next_write(storage, now) {
                (carried, last_len) = (0, page.as_ref().len());
                self.write_page(&page, write.block).await?;
                let serial = write.serial;
                self.core.queue().complete(write);
                wake_together(|| turn.completed(serial));
                self.settle();
            } else if let Some(least) = self.first_waiting() {
                // Carry runs for at most one lap.
                carried += 1;
                if carried > self.core.label.shape.chunks {
                    self.core.queue().held.set_due(false);
                    self.refuse_waiting();
                } else if !self.carry(turn, least, storage, now).await? {
                    self.refuse_waiting();
                }
            }
        }
        Ok(())
    }

    /// Submits this shard's frames, and seals the first write of the queue.
    fn next_write(&self, storage: &Shared<D>, now: Timestamp) -> Option<(QueuedWrite, D::Page)> {
        let own = self.own_write();
        let unshown = own.as_ref().map_or(0, |write| write.runs.len());
        let mut write = own.or_else(|| {
            self.submit(&storage.disk);
            self.core.queue().start()
        })?;
        let origin = position(write.block);
        let starts = write.runs.iter().map(|(run, _)| run.frames.start);
        let run_at = starts.map(|start| (start - origin) as usize - HEADER_LEN);
        let header = JournalWrite::new(write.serial, write.tail, self.core.epoch, now);
        header.seal(&mut write.bytes, run_at, self.core.label.seed());
        let page = storage.page_of(&write.bytes);
        self.show(unshown, &storage.disk, &page, 0);
        Some((write, page))
    }

    /// Starts a write with only this shard's waiting frames, if nothing else is queued. Readers can
    /// share its page, which saves a copy.
    fn own_write(&self) -> Option<QueuedWrite> {
        let least = self.first_waiting()?;
        let mut queue = self.core.queue();
        let next = queue.is_empty().then(|| queue.ring.serial())?;
        let write = queue.with_room(least).ok()?;
        if write.serial == next {
            self.fill(write);
        }
        queue.start()
    }

    /// Performs and counts a write.
    pub(super) async fn write_page(&self, page: &D::Page, block: u32) -> Result<(), DiskError> {
        self.file.write_at(page, position(block)).await?;
        let mut done = self.done.borrow_mut();
        done.writes += 1;
        done.written_bytes += page.as_ref().len() as u64;
        Ok(())
    }

    /// See [`Storage::close_journal`](crate::Storage::close_journal).
    pub(super) async fn close(
        &self,
        storage: &Shared<D>,
        now: Timestamp,
    ) -> Result<bool, DiskError> {
        let _alone = self.gate.enter().await;
        if self.core.queue().held.oldest().is_some() {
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
            let (serial, place) = {
                let mut queue = self.core.queue();
                if !queue.is_empty() || queue.held.oldest().is_some() {
                    return Ok(false);
                }
                queue.is_suspended = true;
                (queue.ring.serial(), queue.ring.closing_place())
            };
            let (block, closes) = match place {
                Next::Runs { block, .. } => (block, true),
                Next::Statement { block } => (block, false),
                Next::Full => return Ok(false),
            };
            let header = JournalWrite {
                closes,
                ..JournalWrite::new(serial, (serial, block), self.core.epoch, now)
            };
            let page = storage.page_of(&header.alone(self.core.label.seed()));
            self.write_page(&page, block).await?;
            if closes {
                self.core.queue().ring.closed(block);
                return Ok(true);
            }
            self.core.queue().advance(block, 1, serial);
        }
    }
}

fn report_failure(error: &DiskError) {
    tracing::error!(%error, "the journal failed, and is not used until the broker restarts");
}
