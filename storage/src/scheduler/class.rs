//! The kinds of work that share a device.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;

/// The purpose of a read or write, which determines its share of the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoClass {
    /// Reads of consumers that are behind, and of any other reader without a class.
    Read,
    /// Reads for followers that are catching up, and the writes of such a follower.
    CatchUp,
    /// Writes of journaled batches to their logs.
    Destage,
    /// Reads and writes of compaction.
    Compaction,
    /// Reads and writes of a move between directories.
    Move,
    /// Reads for uploads to an object store.
    Upload,
    /// Reads of the scrubber.
    Scrub,
    /// Work that producers wait for. It is never delayed.
    Urgent,
}

thread_local! {
    static OF_READS: Cell<IoClass> = const { Cell::new(IoClass::Read) };
}

impl IoClass {
    /// The classes that can be delayed, in the order of their discriminants.
    pub const BACKGROUND: [Self; 7] = [
        Self::Read,
        Self::CatchUp,
        Self::Destage,
        Self::Compaction,
        Self::Move,
        Self::Upload,
        Self::Scrub,
    ];

    /// Returns the name used in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::CatchUp => "catch_up",
            Self::Destage => "destage",
            Self::Compaction => "compaction",
            Self::Move => "move",
            Self::Upload => "upload",
            Self::Scrub => "scrub",
            Self::Urgent => "urgent",
        }
    }

    /// Gives this class to the reads of logs that `work` makes, and to their read-ahead.
    pub async fn for_reads<T>(self, work: impl Future<Output = T>) -> T {
        struct Restore(IoClass);
        impl Drop for Restore {
            fn drop(&mut self) {
                OF_READS.set(self.0);
            }
        }
        let mut work = pin!(work);
        poll_fn(|cx| {
            let _restore = Restore(OF_READS.replace(self));
            work.as_mut().poll(cx)
        })
        .await
    }

    /// Returns the class of the innermost [`IoClass::for_reads`] that is being polled.
    pub(crate) fn of_reads() -> Self {
        OF_READS.get()
    }
}
