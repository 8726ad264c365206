//! Serves remote records from the cache, and starts the loads of those that are missing.

use std::ops::Range;
use std::rc::Rc;

use futures_lite::future::or;
use millrace_model::Offset;
use millrace_shard::partition::LogRead;
use millrace_storage::{AbortedTransaction, ReadError};

use super::range::MIN_RANGE;
use super::{CachedRange, RemoteLog, RemoteReader};

/// The expected pattern of reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The following records are read ahead.
    Sequential,
    /// Only the requested blocks are loaded.
    Random,
}

/// The place of the records at an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordLocation {
    /// A read does not have to wait for the store.
    Available,
    /// Watchers are notified when the load ends.
    Loading,
}

impl RemoteReader<'_> {
    /// Records a consumer's position, and starts to load the records there if they are remote.
    ///
    /// # Errors
    /// The store cannot be read at this offset.
    pub fn prepare_read(self, from: Offset) -> Result<RecordLocation, ReadError> {
        if let Some(remote) = self.existing_state() {
            remote.release_ranges_before(from);
        }
        match self.partition.is_remote(from)
            && self
                .state()
                .find(from, MIN_RANGE, Access::Sequential)?
                .is_none()
        {
            true => Ok(RecordLocation::Loading),
            false => Ok(RecordLocation::Available),
        }
    }

    /// Like [`Self::prepare_read`], but starts no load. An error counts as the end of the load.
    pub fn is_loading(self, from: Offset) -> bool {
        self.existing_state().is_some_and(|remote| {
            remote.release_ranges_before(from);
            self.partition.is_remote(from)
                && remote.current(from).is_none()
                && remote.renew_demand(from).unwrap_or(false)
        })
    }

    /// Reads remote frames from the cache. Returns `None` while they are being loaded.
    ///
    /// # Errors
    /// The offset is below the log start offset, or the store cannot be read there.
    pub fn try_read(
        self,
        range: Range<Offset>,
        max_bytes: usize,
        access: Access,
    ) -> Result<Option<LogRead>, ReadError> {
        let (from, start) = (range.start, self.partition.log_start());
        if from < start {
            return Err(ReadError::OutOfRange {
                offset: from,
                start,
                end: self.partition.log_end(),
            });
        }
        let (remote, end) = (self.state(), range.end.min(self.partition.local_start()));
        if from >= end {
            return Ok(Some(LogRead::default()));
        }
        remote.release_ranges_before(from);
        let mut cached = remote.find(from, max_bytes, access)?;
        if cached.is_none() {
            return Ok(None);
        }
        let (mut runs, mut aborted, mut next, mut remaining) =
            (Vec::new(), Vec::new(), from, max_bytes);
        while let Some(cached_range) = cached.take() {
            let contents = cached_range
                .contents
                .get()
                .expect("a current range is loaded");
            let mut new_runs =
                self.partition
                    .log()
                    .select_frames(&contents.blocks, next..end, remaining);
            if new_runs.is_empty() && runs.is_empty() {
                // Compaction has merged frames across the local start offset.
                new_runs = self
                    .partition
                    .log()
                    .select_frames(&contents.blocks, range.clone(), 0);
            }
            let len: usize = new_runs.iter().map(|run| run.range.len()).sum();
            let Some(last) = new_runs
                .last()
                .filter(|_| runs.is_empty() || len <= remaining)
            else {
                break;
            };
            let overlaps =
                |it: &&AbortedTransaction| it.first < last.next && it.marker >= new_runs[0].base;
            aborted.extend(contents.aborted.iter().filter(overlaps));
            (next, remaining) = (last.next, remaining.saturating_sub(len));
            runs.extend(new_runs);
            if next == cached_range.offsets().end && next < end && remaining > 0 {
                cached = remote.current(next);
            }
            remote.record_read(cached_range, next, access);
        }
        if runs.is_empty() {
            return Err(ReadError::Remote(format!(
                "this replica does not know yet that the batch at offset {from} is committed"
            )));
        }
        aborted.sort_unstable_by_key(|it: &AbortedTransaction| (it.first, it.marker));
        aborted.dedup();
        remote.shard.hits.update(|it| it + 1);
        Ok(Some(LogRead {
            runs,
            remote_aborted: Some(aborted),
        }))
    }

    /// Waits until a reader of remote records should try again.
    ///
    /// # Errors
    /// The partition is closed.
    pub async fn changed(self) -> Result<(), ReadError> {
        let changed = self.state().changed.notified();
        self.unless_closed(changed).await
    }

    pub(super) async fn unless_closed<T>(
        self,
        work: impl Future<Output = T>,
    ) -> Result<T, ReadError> {
        let closed = async {
            self.partition.closed().await;
            Err(ReadError::Remote("the partition is closed".to_owned()))
        };
        or(closed, async { Ok(work.await) }).await
    }
}

impl RemoteLog {
    /// Returns the range from which `offset` can be served now.
    fn current(&self, offset: Offset) -> Option<Rc<CachedRange>> {
        self.range_at(offset)
            .filter(|it| it.is_loaded() && it.serial.get() >= self.required_serial())
    }

    /// Like [`Self::current`], but protects the range or starts its load.
    fn find(
        self: &Rc<Self>,
        from: Offset,
        max_bytes: usize,
        access: Access,
    ) -> Result<Option<Rc<CachedRange>>, ReadError> {
        let Some(range) = self.current(from) else {
            let len = match access {
                Access::Sequential => MIN_RANGE,
                Access::Random => max_bytes.clamp(MIN_RANGE / 4, MIN_RANGE),
            };
            return self.demand(from, len).map(|()| None);
        };
        range.used_at.set(millrace_runtime::now());
        if access == Access::Sequential {
            range.has_consumer.set(true);
            range.is_evictable.set(false);
        }
        Ok(Some(range))
    }

    fn record_read(self: &Rc<Self>, range: Rc<CachedRange>, to: Offset, access: Access) {
        match access {
            Access::Random if range.has_consumer.get() => {}
            Access::Random => self.shard.memory.mark_evictable(self, range),
            Access::Sequential => {
                let before = range.consumed.replace(Some(to));
                if before.is_none_or(|before| before < to && to == range.offsets().end) {
                    self.read_ahead(&range);
                }
            }
        }
    }

    /// A range is released only when its consumer asks for a later offset, because a response may
    /// omit records that were read for it.
    fn release_ranges_before(self: &Rc<Self>, position: Offset) {
        let local_start = self.partition().map_or(position, |it| it.local_start());
        let is_behind = |range: &&Rc<CachedRange>| {
            let end = range.offsets().end.min(local_start);
            range
                .consumed
                .get()
                .is_some_and(|to| (end..=position).contains(&to))
        };
        let consumed: Vec<_> = self
            .ranges
            .borrow()
            .iter()
            .filter(is_behind)
            .cloned()
            .collect();
        for range in consumed {
            range.consumed.set(None);
            self.shard.memory.mark_evictable(self, range);
        }
    }
}
