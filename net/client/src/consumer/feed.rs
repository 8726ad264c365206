//! The queue through which a consumer receives the frames of all its partitions.
//!
//! Sessions add everything that they have read at once, and the consumer takes all of it at once. A
//! frame holds credit of its stream and of its channel until it is dropped, which bounds the queue.

use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

use bytes::Bytes;
use millrace_model::LogId;
use millrace_wire::{ConsumeOpened, OffsetSpec};
use tokio::sync::Semaphore;

use super::OffsetReset;
use super::credit::HeldCredit;
use super::fetcher::{Fetcher, OpenPolicy, Stop};
use crate::channels::Sessions;
use crate::{Client, ClientError};

/// A message to the consumer, with the number of its fetcher.
pub(crate) type Numbered = (usize, Item);

/// The number of an item that the consumer only drops.
const NO_FETCHER: usize = usize::MAX;

/// A message from a fetcher to the consumer.
#[derive(Debug)]
pub(crate) enum Item {
    /// The channel was opened for the first time.
    Opened(ConsumeOpened),
    Frame(BufferedFrame),
    /// The partition failed; no more items follow.
    Failed(Box<ClientError>),
    /// A group member's partition cannot be read now. Its fetcher keeps trying, and reports no
    /// further error until it has succeeded.
    Interrupted(Box<ClientError>),
    /// The topic now has this many partitions. The item belongs to no fetcher.
    PartitionCount(u32),
}

/// A frame that the consumer has not decoded yet.
#[derive(Debug)]
pub(crate) struct BufferedFrame {
    pub(crate) bytes: Bytes,
    /// Whether the channel ended with `CORRUPT_MESSAGE` just before this frame. If so, an empty
    /// frame marks lost records.
    pub(crate) follows_corruption: bool,
    pub(crate) credit: HeldCredit,
}

/// Selects the partitions to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Until {
    Forever,
    /// Only partitions that have not reached the end offset recorded when they were opened.
    End,
}

/// The consumer's end. Fetcher numbers are never reused, so the items of a stopped fetcher can be
/// recognized.
#[derive(Debug)]
pub(crate) struct Feed {
    source: Arc<FeedSource>,
    next_number: usize,
    taken: VecDeque<Numbered>,
    /// Frames that were passed over in the search for another item.
    parked: VecDeque<Numbered>,
    /// Frames that [`Until::End`] does not select, by fetcher.
    beyond_end: BTreeMap<usize, VecDeque<BufferedFrame>>,
}

/// The end of the fetchers and sessions.
#[derive(Debug)]
pub(crate) struct FeedSource {
    pub(super) client: Client,
    pub(super) reset: OffsetReset,
    /// The consumer's rack.
    pub(super) rack: Option<Arc<str>>,
    pub(super) buffer_bytes: usize,
    pub(super) sessions: Sessions<Box<Fetcher>>,
    /// Whether any frame has arrived.
    pub(super) has_frames: AtomicBool,
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    items: VecDeque<Numbered>,
    waker: Option<Waker>,
}

impl Feed {
    pub(crate) fn new(
        client: Client,
        reset: OffsetReset,
        rack: Option<&str>,
        buffer_bytes: usize,
    ) -> Result<Self, ClientError> {
        if buffer_bytes == 0 || buffer_bytes > Semaphore::MAX_PERMITS {
            return Err(ClientError::Options {
                name: "buffer_bytes",
                reason: "must be at least 1 and fit in memory".to_owned(),
            });
        }
        Ok(Self {
            source: Arc::new(FeedSource {
                client,
                reset,
                rack: rack.map(Arc::from),
                buffer_bytes,
                sessions: Sessions::default(),
                has_frames: AtomicBool::new(false),
                queue: Mutex::default(),
            }),
            next_number: 0,
            taken: VecDeque::new(),
            parked: VecDeque::new(),
            beyond_end: BTreeMap::new(),
        })
    }

    pub(super) fn source(&self) -> &Arc<FeedSource> {
        &self.source
    }

    /// Starts a fetcher, and returns its number. It runs until the handle is dropped.
    pub(crate) fn start(
        &mut self,
        log: LogId,
        from: OffsetSpec,
        policy: OpenPolicy,
    ) -> (usize, Stop) {
        let number = self.next_number;
        self.next_number += 1;
        let source = Arc::clone(&self.source);
        (number, Fetcher::start(source, log, number, from, policy))
    }

    /// Returns the next item if one is buffered.
    pub(crate) fn try_receive(&mut self, until: Until) -> Option<Numbered> {
        self.skipped(until).or_else(|| self.pop(None))
    }

    /// Waits for the next item. Cancel safe.
    pub(crate) async fn receive(&mut self, until: Until) -> Numbered {
        poll_fn(|cx| {
            let item = self.skipped(until).or_else(|| self.pop(Some(cx.waker())));
            item.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Waits for the next item that is not a frame. Cancel safe.
    pub(crate) async fn receive_status(&mut self) -> Numbered {
        poll_fn(|cx| {
            loop {
                match self.pop(Some(cx.waker())) {
                    Some(frame @ (_, Item::Frame(_))) => self.parked.push_back(frame),
                    item => return item.map_or(Poll::Pending, Poll::Ready),
                }
            }
        })
        .await
    }

    /// Keeps a frame for [`Until::Forever`]. From now on it holds up only its own partition.
    pub(crate) fn postpone(&mut self, number: usize, mut frame: BufferedFrame) {
        frame.credit.release_stream();
        self.beyond_end.entry(number).or_default().push_back(frame);
    }

    /// Discards the postponed frames of a stopped fetcher.
    pub(crate) fn forget(&mut self, number: usize) {
        self.beyond_end.remove(&number);
    }

    fn skipped(&mut self, until: Until) -> Option<Numbered> {
        while until == Until::Forever
            && let Some(mut frames) = self.beyond_end.first_entry()
        {
            match frames.get_mut().pop_front() {
                Some(frame) => return Some((*frames.key(), Item::Frame(frame))),
                None => drop(frames.remove()),
            }
        }
        self.parked.pop_front()
    }

    fn pop(&mut self, waker: Option<&Waker>) -> Option<Numbered> {
        if self.taken.is_empty() {
            let mut queue = self.source.queue();
            std::mem::swap(&mut queue.items, &mut self.taken);
            if self.taken.is_empty() && waker.is_some() {
                queue.waker = waker.cloned();
            }
        }
        self.taken.pop_front()
    }
}

impl FeedSource {
    /// Releases a new session's window once the application has taken what is queued. Otherwise each
    /// reconnection would add a window to the frames of an application that does not read.
    pub(super) fn release_after_queued(&self, credit: HeldCredit) {
        let mut queue = self.queue();
        if queue
            .items
            .iter()
            .any(|(_, it)| matches!(it, Item::Frame(_)))
        {
            let frame = BufferedFrame {
                bytes: Bytes::new(),
                follows_corruption: false,
                credit,
            };
            queue.items.push_back((NO_FETCHER, Item::Frame(frame)));
        }
    }

    pub(super) fn push(&self, items: impl IntoIterator<Item = Numbered>) {
        let mut queue = self.queue();
        queue.items.extend(items);
        let waker = queue.waker.take();
        drop(queue);
        waker.into_iter().for_each(Waker::wake);
    }

    /// No code can panic while holding this lock.
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
