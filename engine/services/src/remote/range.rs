//! Downloads consecutive blocks of a data object, validates them and copies them into pages.

use std::cell::{Cell, OnceCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::Instant;

use millrace_model::Offset;
use millrace_net::TimeSlice;
use millrace_runtime::{elapsed, now};
use millrace_shard::metrics::Stage;
use millrace_shard::pages::Run;
use millrace_shard::partition::nanos;
use millrace_storage::AbortedTransaction;
use millrace_tier::{
    BucketError, Entry, FormatError, ObjectId, ObjectIndex, Priority, Seek, Span, TierError,
};

use super::RemoteLog;
use super::memory::Charge;

/// The size of a load that a reader waits for, and the minimum for read-ahead.
pub(super) const MIN_RANGE: usize = 512 << 10;

/// A block's page is rounded up to this size.
const PAGE_LEN: usize = 4 << 10;

/// The minimum size of all blocks but an object's last.
const BLOCK_LEN: usize = 128 << 10;

/// The request for a range.
pub(super) struct Plan {
    pub(super) entry: Entry,
    /// The serial of the head that lists the entry.
    pub(super) serial: u64,
    from: Offset,
    span: Span,
    /// `None` if the request covers the whole object, including its index.
    index: Option<Rc<ObjectIndex>>,
}

/// A range that is cached or being loaded.
pub(super) struct CachedRange {
    pub(super) object: ObjectId,
    /// The latest head for which the range is known to be current.
    pub(super) serial: Cell<u64>,
    planned: Range<Offset>,
    pub(super) contents: OnceCell<Contents>,
    pub(super) used_at: Cell<Instant>,
    /// The number of ranges to keep ahead of a consumer of this one.
    pub(super) window: Cell<usize>,
    /// The offset up to which the latest consumer has read it.
    pub(super) consumed: Cell<Option<Offset>>,
    /// Whether a consumer is expected to read it.
    pub(super) has_consumer: Cell<bool>,
    pub(super) is_evictable: Cell<bool>,
    _charge: Charge,
}

pub(super) struct Contents {
    /// Not empty. They end before the first damaged block.
    pub(super) blocks: Vec<Run>,
    /// Sorted by first offset.
    pub(super) aborted: Vec<AbortedTransaction>,
    pub(super) loaded_at: Instant,
}

impl Plan {
    /// Returns the memory that the range needs.
    pub(super) fn bytes(&self) -> usize {
        let len = len_of(&self.span.bytes);
        let aborted = self
            .index
            .as_ref()
            .map_or(0, |it| it.aborted_in(self.span.offsets.clone()).count());
        len + (len / BLOCK_LEN + 1) * PAGE_LEN + aborted * size_of::<AbortedTransaction>()
    }
}

impl CachedRange {
    pub(super) fn offsets(&self) -> Range<Offset> {
        match self.contents.get() {
            Some(Contents { blocks, .. }) => blocks[0].base..blocks[blocks.len() - 1].next,
            None => self.planned.clone(),
        }
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.contents.get().is_some()
    }
}

impl RemoteLog {
    /// Returns a range that contains `offset`, preferably a current and loaded one.
    pub(super) fn range_at(&self, offset: Offset) -> Option<Rc<CachedRange>> {
        let ranges = self.ranges.borrow();
        let matching = ranges.iter().filter(|it| it.offsets().contains(&offset));
        matching
            .max_by_key(|it| (it.is_loaded(), it.serial.get(), it.offsets().end))
            .cloned()
    }

    pub(super) fn remove(&self, range: &Rc<CachedRange>) {
        self.ranges.borrow_mut().retain(|it| !Rc::ptr_eq(it, range));
    }

    /// Plans a range of about `max_bytes`, or one block, starting with the block of `from`.
    pub(super) async fn plan(&self, from: Offset, max_bytes: usize) -> Result<Plan, TierError> {
        let head = self.head(from.plus(1)).await?;
        let (entry, serial) = (self.object_at(&head, from).await?, head.serial);
        drop(head);
        if entry.bytes <= max_bytes as u64 {
            let span = Span {
                bytes: 0..entry.bytes,
                offsets: from..entry.end,
            };
            return Ok(Plan {
                entry,
                serial,
                from,
                span,
                index: None,
            });
        }
        let index = self.index(entry).await?;
        let span = index.span(Seek::Offset(from), max_bytes as u64);
        let mut span = span.expect("an index covers the offsets of its entry");
        // A short rest of the object is not worth a request of its own.
        if entry.bytes - span.bytes.end <= max_bytes as u64 / 4 {
            (span.bytes.end, span.offsets.end) = (entry.bytes, entry.end);
        }
        Ok(Plan {
            entry,
            serial,
            from,
            span,
            index: Some(index),
        })
    }

    /// Lists a range as being loaded. The caller must pass it to [`Self::load`].
    pub(super) fn insert(&self, plan: &Plan, charge: Charge) -> Rc<CachedRange> {
        let range = Rc::new(CachedRange {
            object: plan.entry.id,
            serial: Cell::new(plan.serial),
            planned: plan.span.offsets.clone(),
            contents: OnceCell::new(),
            used_at: Cell::new(now()),
            window: Cell::new(1),
            consumed: Cell::new(None),
            has_consumer: Cell::new(false),
            is_evictable: Cell::new(false),
            _charge: charge,
        });
        self.ranges.borrow_mut().push(Rc::clone(&range));
        range
    }

    /// Fills a range, or removes it after an error.
    pub(super) async fn load(&self, plan: Plan, range: &Rc<CachedRange>) -> Result<(), TierError> {
        let contents = self
            .download(&plan)
            .await
            .inspect_err(|_| self.remove(range))?;
        range.used_at.set(contents.loaded_at);
        range.contents.get_or_init(|| contents);
        Ok(())
    }

    async fn download(&self, plan: &Plan) -> Result<Contents, TierError> {
        let (started_at, key, positions) =
            (now(), plan.entry.key(self.id), plan.span.bytes.clone());
        self.shard.quota(positions.end - positions.start).await;
        let bytes = match self
            .bucket()?
            .get(&key, Some(positions), Priority::Read)
            .await
        {
            Err(BucketError::NotFound) => return Err(TierError::Missing { key }),
            object => object?.bytes,
        };
        let damaged = |reason| TierError::Damaged {
            key: key.clone(),
            reason,
        };
        let index = match &plan.index {
            Some(index) => Rc::clone(index),
            None => Rc::new(ObjectIndex::decode(&bytes, self.id, &plan.entry).map_err(damaged)?),
        };
        let partition = self.partition()?;
        let (mut blocks, mut next, mut time_slice) =
            (Vec::<Run>::new(), plan.from, TimeSlice::default());
        while next < plan.span.offsets.end {
            time_slice.proceed().await;
            let block = index
                .span(Seek::Offset(next), 0)
                .expect("an index covers the offsets of its entry");
            let at = len_of(&(plan.span.bytes.start..block.bytes.start));
            let frames = bytes
                .get(at..at + len_of(&block.bytes))
                .ok_or(FormatError::Truncated);
            match frames.and_then(|frames| block.check(frames, self.id).map(|()| frames)) {
                Ok(frames) => {
                    blocks.push(partition.log().copy_frames(frames, block.offsets.clone()))
                }
                Err(reason) if blocks.is_empty() => return Err(damaged(reason)),
                Err(_) => break,
            }
            next = block.offsets.end;
        }
        let aborted = index.aborted_in(blocks[0].base..next);
        let mut aborted: Vec<_> = aborted
            .map(|it| AbortedTransaction {
                producer: it.producer,
                first: it.first,
                marker: it.marker,
            })
            .collect();
        aborted.sort_unstable_by_key(|it| it.first);
        partition
            .metrics()
            .record(Stage::Remote, self.id.topic, nanos(elapsed(started_at)));
        Ok(Contents {
            blocks,
            aborted,
            loaded_at: now(),
        })
    }
}

fn len_of(positions: &Range<u64>) -> usize {
    usize::try_from(positions.end - positions.start).expect("addresses have 64 bits")
}
