//! Scans a backlog for markers, aborted records and compacted offsets, which do not count as lag.
//!
//! Only a request for statistics starts a scan. It changes no delivery state and writes nothing.

use std::cell::{Cell, RefCell, RefMut};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{CoordinatorEpoch, Offset};
use millrace_net::TimeSlice;
use millrace_queues::HoleCounts;
use millrace_runtime::sleep;
use millrace_shard::budget::MemoryBudget;
use millrace_shard::notice::Notify;
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;

use super::batches::Portion;
use super::queue::Group;
use super::{Queue, Queues};

/// Maximum bytes scanned at the start of a backlog.
const MAX_SCAN_LEN: usize = 64 << 20;

/// The same for a partition without compaction or a known transactional producer. It finds the last
/// markers of expired producers.
const SHORT_SCAN_LEN: usize = 16 << 10;

/// Maximum bytes of one read.
const READ_LEN: usize = 256 << 10;

/// Maximum concurrent reads on a shard.
const MAX_READS: usize = 2;

/// How long a request waits for its scan, which continues afterwards.
const SCAN_WAIT: Duration = Duration::from_millis(200);

/// Admits [`MAX_READS`] reads at a time.
pub(super) struct Readers(MemoryBudget);

impl Default for Readers {
    fn default() -> Self {
        Self(MemoryBudget::new(MAX_READS, usize::MAX))
    }
}

/// The scan of one share-partition.
#[derive(Default)]
pub(super) struct Backlog {
    pub(super) counts: RefCell<HoleCounts>,
    /// The isolation level to which the counts apply.
    read_committed: Cell<bool>,
    is_scanning: Cell<bool>,
    scan_ended: Notify,
}

impl Backlog {
    /// Returns the counts for an isolation level.
    pub(super) fn holes(&self, read_committed: bool) -> RefMut<'_, HoleCounts> {
        let mut counts = self.counts.borrow_mut();
        if self.read_committed.replace(read_committed) != read_committed {
            counts.clear();
        }
        counts
    }

    async fn wait_for_scan(&self) {
        if self.is_scanning.get() {
            self.scan_ended.notified().await;
        }
    }
}

/// Scans the current backlog, and waits up to [`SCAN_WAIT`] for the result.
pub(super) async fn scan_briefly(shard: &Shard, queue: &Rc<Queue>, group: &Rc<Group>) {
    let scanned = async {
        // A scan in progress may not include the latest records.
        group.backlog.wait_for_scan().await;
        start_scan(shard, queue, group);
        group.backlog.wait_for_scan().await;
    };
    or(scanned, sleep(SCAN_WAIT)).await;
}

/// Starts a scan, unless one is in progress or there is no backlog.
pub(super) fn start_scan(shard: &Shard, queue: &Rc<Queue>, group: &Rc<Group>) {
    if unread_range(shard, queue, group).is_none() || group.backlog.is_scanning.replace(true) {
        return;
    }
    let (queue, group) = (Rc::clone(queue), Rc::clone(group));
    shard.service::<Queues>().defer(Box::new(move |shard| {
        let task = Rc::clone(shard);
        shard.spawn_catch_up_detached(async move {
            let ended = or(queue.ended(), task.draining().wait());
            or(ended, scan(&task, &queue, &group)).await;
            group.backlog.is_scanning.set(false);
            group.backlog.scan_ended.notify();
        });
    }));
}

fn unread_range(shard: &Shard, queue: &Queue, group: &Group) -> Option<Range<Offset>> {
    let start = queue.apply(shard, group, |it, _| it.first_unread())?;
    queue.finish_update(shard, group);
    Some(start..queue.readable_end(shard, group)).filter(|it| !it.is_empty())
}

async fn scan(shard: &Shard, queue: &Queue, group: &Group) {
    // The range is fixed, so that the scan ends even while producers and consumers advance.
    let Some(backlog) = unread_range(shard, queue, group) else {
        return;
    };
    let (partition, settings) = (queue.partition(), group.settings(shard));
    let (max_len, mut time_slice) = (scan_len(partition), TimeSlice::default());
    let holes = || group.backlog.holes(settings.read_committed);
    loop {
        let Some(wanted) = holes().next_read(&backlog, max_len) else {
            return;
        };
        // Monitoring must not download records, so remote offsets count as lag.
        if partition.reads_remotely(wanted.start) {
            return;
        }
        let _permit = shard.service::<Queues>().lag_readers.0.acquire(1).await;
        let (range, limit) = (wanted.start..backlog.end, READ_LEN.min(max_len));
        // The rest counts as lag, and a fetch reports the error.
        let Ok(Some(portion)) = Portion::read(shard, partition, range, limit, &settings).await
        else {
            return;
        };
        holes().add(
            wanted.start..wanted.end.min(portion.end),
            &portion.holes,
            portion.len,
        );
        time_slice.proceed().await;
    }
}

fn scan_len(partition: &Partition) -> usize {
    let log = partition.log();
    let has_markers = || {
        log.producers()
            .iter()
            .any(|it| it.coordinator_epoch != CoordinatorEpoch::NONE)
    };
    match log.settings().cleanup_policy.compacts() || has_markers() {
        true => MAX_SCAN_LEN,
        false => SHORT_SCAN_LEN,
    }
}
