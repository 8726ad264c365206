//! Finds a partition's data objects through its cached head, pages and indexes. Concurrent lookups
//! share one request, and errors are not cached.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use millrace_model::{Offset, Timestamp};
use millrace_shard::notice::Signal;
use millrace_shard::tasks;
use millrace_tier::{
    Bucket, Entry, Head, ObjectId, ObjectIndex, Priority, Seek, TierError, keys, load_head,
    load_index, load_page,
};

use super::source::apply_head;
use super::{RemoteLog, unavailable};
use crate::TieredPartition;
use crate::tiering::status::StoreRepair;

/// The memory that is charged for a cached item in addition to its lists.
const ITEM_OVERHEAD: usize = 1 << 10;

#[derive(Default)]
pub(super) struct Catalog {
    head: Table<(), Option<Rc<Head>>>,
    pages: Table<ObjectId, Rc<[Entry]>>,
    indexes: Table<ObjectId, Rc<ObjectIndex>>,
    /// The serial of the latest loaded head that shows a compaction.
    compacted_serial: Cell<u64>,
}

type Table<K, T> = RefCell<BTreeMap<K, Weak<Item<T>>>>;

pub(super) struct Item<T> {
    result: OnceCell<Result<T, TierError>>,
    done: Signal<()>,
}

/// The result of a lookup.
pub(super) struct LookupResult {
    pub(super) entry: Entry,
    /// The largest timestamp of the preceding entry.
    pub(super) previous_time: Timestamp,
}

impl Catalog {
    pub(super) fn clear(&self) {
        self.forget_head();
        self.pages.take();
        self.indexes.take();
    }

    /// Makes the next lookup read the head again, unless that is in progress.
    pub(super) fn forget_head(&self) {
        self.head
            .borrow_mut()
            .retain(|(), item| item.upgrade().is_some_and(|it| it.result.get().is_none()));
    }
}

impl<T: Clone> Item<T> {
    async fn value(self: Rc<Self>) -> Result<T, TierError> {
        self.done.wait().await;
        self.result.get().expect("the load has ended").clone()
    }
}

impl RemoteLog {
    /// Returns the serial of the oldest head whose objects may be served. After a compaction, an
    /// earlier object may hold a value whose tombstone no longer exists.
    pub(super) fn required_serial(&self) -> u64 {
        let tier = self.partition.upgrade().map(|it| it.log().tier());
        let compacted = tier.filter(|it| it.compacted_to > Offset::ZERO);
        compacted
            .map_or(0, |it| it.serial)
            .max(self.catalog.compacted_serial.get())
    }

    /// Returns a head whose objects reach `end`.
    pub(super) async fn head(&self, end: Offset) -> Result<Rc<Head>, TierError> {
        let required = self.required_serial();
        let mut head = self.any_head().await?;
        if head
            .as_ref()
            .is_none_or(|it| it.tiered_end < end || it.serial < required)
        {
            self.catalog.forget_head();
            head = self.any_head().await?;
        }
        // A store that is unmounted or misconfigured also reports a missing key.
        let head = head.filter(|it| it.tiered_end >= end);
        head.ok_or_else(|| {
            self.request_repair(StoreRepair::Head);
            unavailable(format!(
                "{} is missing or ends before offset {end}",
                keys::head(self.id)
            ))
        })
    }

    /// Returns the cached head or loads it, and adopts its log start offset.
    pub(super) async fn any_head(&self) -> Result<Option<Rc<Head>>, TierError> {
        let id = self.id;
        let item = self.item(&self.catalog.head, (), async move |bucket| {
            let head = load_head(&*bucket, id, Priority::Read).await?;
            let bytes = head.as_ref().map_or(0, |it| {
                size_of_val(&*it.entries)
                    + size_of_val(&*it.trash)
                    + size_of_val(it.epochs.starts())
            });
            Ok((head.map(Rc::new), bytes))
        });
        let head = item?.value().await.inspect_err(|error| {
            if matches!(error, TierError::Damaged { .. }) {
                self.request_repair(StoreRepair::Head);
            }
        })?;
        if let Some(head) = &head {
            self.adopt(head).await?;
        }
        Ok(head)
    }

    pub(super) async fn locate(
        &self,
        head: &Head,
        mut seek: Seek,
    ) -> Result<Option<LookupResult>, TierError> {
        let find_in = |seek: Seek, entries: &[Entry], before| {
            let entry = *seek.find_in(entries)?;
            let previous = entries[..entries.partition_point(|it| it.end < entry.end)].last();
            Some(LookupResult {
                entry,
                previous_time: previous.map_or(before, |it| it.max_timestamp),
            })
        };
        let mut found = find_in(seek, &head.entries, Timestamp::NONE);
        while let Some(page) = found.take_if(|it| it.entry.is_page()) {
            found = find_in(seek, &self.page(page.entry.id).await?, page.previous_time);
            // The page's largest timestamp may belong to a record before the start of the search.
            if let (None, Seek::Time { time, .. }) = (&found, seek) {
                seek = Seek::Time {
                    time,
                    from: page.entry.end,
                };
                found = find_in(seek, &head.entries, Timestamp::NONE);
            }
        }
        Ok(found)
    }

    /// Returns the data object that contains `offset`.
    pub(super) async fn object_at(&self, head: &Head, offset: Offset) -> Result<Entry, TierError> {
        let found = self.locate(head, Seek::Offset(offset)).await?;
        let entry = found.map(|it| it.entry).filter(|it| it.base() <= offset);
        entry.ok_or_else(|| {
            unavailable(format!(
                "{} does not list offset {offset}",
                keys::head(self.id)
            ))
        })
    }

    pub(super) async fn page(&self, page: ObjectId) -> Result<Rc<[Entry]>, TierError> {
        let id = self.id;
        let item = self.item(&self.catalog.pages, page, async move |bucket| {
            let entries = load_page(&*bucket, id, page, Priority::Read).await?;
            let bytes = size_of_val(&*entries);
            Ok((entries.into(), bytes))
        });
        item?.value().await.inspect_err(|error| {
            if !matches!(error, TierError::Bucket(_)) {
                self.request_repair(StoreRepair::Object(page.base));
            }
        })
    }

    pub(super) async fn index(&self, entry: Entry) -> Result<Rc<ObjectIndex>, TierError> {
        self.request_index(entry)?.value().await
    }

    pub(super) fn request_index(
        &self,
        entry: Entry,
    ) -> Result<Rc<Item<Rc<ObjectIndex>>>, TierError> {
        let id = self.id;
        self.item(&self.catalog.indexes, entry.id, async move |bucket| {
            let index = load_index(&*bucket, id, &entry, Priority::Read).await?;
            Ok((Rc::new(index), entry.index_len as usize))
        })
    }

    fn request_repair(&self, repair: StoreRepair) {
        if let Ok(partition) = self.partition() {
            partition.upload().request_store_repair(repair);
        }
    }

    /// Only the log start offset is taken from a head, and never beyond the evicted records,
    /// because another cluster may have taken over the partition.
    async fn adopt(&self, head: &Head) -> Result<(), TierError> {
        if head.compacted_to > Offset::ZERO {
            self.catalog
                .compacted_serial
                .update(|it| it.max(head.serial));
        }
        let partition = self.partition()?;
        if let Some(source) = partition.source() {
            return apply_head(source, head);
        }
        let start = head.log_start.min(partition.log().local_start());
        if start > partition.log().log_start() && head.deleted_at.is_none() {
            // A separate task, because the reader may be cancelled.
            let (done, raised) = futures_channel::oneshot::channel();
            tasks::catch_up_detached(async move {
                let result = partition.writer().set_log_start(start).await;
                let _ = done.send(result);
            });
            if let Ok(Err(error)) = raised.await {
                return Err(unavailable(format!(
                    "its log start offset cannot be stored: {error}"
                )));
            }
        }
        Ok(())
    }

    /// Returns a cached item, or starts `load`, which returns the value and its size.
    fn item<K: Ord, T: 'static>(
        &self,
        table: &Table<K, T>,
        key: K,
        load: impl AsyncFnOnce(Rc<dyn Bucket>) -> Result<(T, usize), TierError> + 'static,
    ) -> Result<Rc<Item<T>>, TierError> {
        let cached = table.borrow().get(&key).and_then(Weak::upgrade);
        if let Some(item) = cached.filter(|it| it.result.get().is_none_or(Result::is_ok)) {
            return Ok(item);
        }
        let (bucket, memory) = (self.bucket()?, Rc::clone(&self.shard.memory));
        let item = Rc::new(Item {
            result: OnceCell::new(),
            done: Signal::default(),
        });
        table.borrow_mut().retain(|_, it| it.strong_count() > 0);
        table.borrow_mut().insert(key, Rc::downgrade(&item));
        let loading = Rc::clone(&item);
        tasks::catch_up_detached(async move {
            let _permit = memory.catalog_requests.acquire(1).await;
            let result = load(bucket).await.map(|(value, bytes)| {
                memory.keep(Rc::<Item<T>>::clone(&loading), bytes + ITEM_OVERHEAD);
                value
            });
            loading.result.get_or_init(|| result);
            loading.done.raise(());
        });
        Ok(item)
    }
}
