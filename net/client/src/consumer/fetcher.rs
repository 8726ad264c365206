//! The reading side of one partition: its position, and what to do when its channel ends.
//!
//! A session drives it. Between sessions, a task of its own looks for the leader, or for a replica in
//! the consumer's rack (`nearby`), and the next channel continues at the position.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_model::{ErrorCode, LogId, Offset};
use millrace_wire::{ChannelRecord, ConsumeOpen, ConsumeOpened, OffsetSpec};
use tokio::sync::{Semaphore, oneshot};

use super::credit::HeldCredit;
use super::feed::{BufferedFrame, FeedSource, Item, Numbered};
use super::nearby::{self, Nearby};
use super::{OffsetReset, session};
use crate::ClientError;
use crate::channels::{Departure, Member, Route};
use crate::link::Link;
use crate::retry::RetryOn;
use crate::runtime::race;

/// Delay before reopening a stream that the broker rejected or ended. Kafka's `retry.backoff.ms`.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The partition fails after this many storage errors at the same position (two seconds), because
/// corruption on the broker's disk is permanent and must be reported.
const STORAGE_ATTEMPTS: u32 = 20;

/// The delays between the attempts of an interrupted partition, which double from the first to the
/// last. Someone must remove the cause, and the broker logs each failure.
const FIRST_INTERRUPTED_DELAY: Duration = Duration::from_millis(500);
const MAX_INTERRUPTED_DELAY: Duration = Duration::from_secs(10);

/// Attempts to open the initial stream when the connection breaks. Reopening is retried without
/// limit.
const OPEN_ATTEMPTS: u32 = 3;

/// Attempts to open the initial stream that may time out while other partitions fill their windows
/// over a slow connection.
const CONGESTED_ATTEMPTS: u32 = 10;

/// The retry policy for opening the initial stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpenPolicy {
    /// Report the error to the caller.
    Once,
    /// Retry unless the topic has been deleted. Used for an added partition, which no caller awaits.
    WhileTopicExists,
    /// Retry until the stream opens or the partition is revoked. Used by group members, because the
    /// coordinator revokes deleted partitions. No other member can read the partition, so it is also
    /// retried after an error that has been reported.
    Retry,
}

/// Reads one partition for the consumer.
#[derive(Debug)]
pub(super) struct Fetcher {
    feed: Arc<FeedSource>,
    log: LogId,
    /// Identifies this fetcher's items to the consumer.
    number: usize,
    open_policy: OpenPolicy,
    stop: Arc<StopSignal>,
    /// Where the next channel starts.
    from: OffsetSpec,
    /// The offset after the delivered frames, once a channel has been open.
    position: Option<Offset>,
    /// Set while the frames come from a replica in the rack.
    nearby: Option<Nearby>,
    /// Signals such a replica while the frames come from the leader.
    rack_watch: Option<oneshot::Receiver<()>>,
    follows_corruption: bool,
    started_at: Instant,
    /// The attempts to read from the leader.
    attempt: u32,
    /// The position at the start of the last attempt.
    attempted_at: Option<Offset>,
    storage_errors: u32,
    /// The last delay between attempts, while the partition is [interrupted](Item::Interrupted).
    interrupted_delay: Option<Duration>,
}

/// Stops a fetcher when it is dropped.
#[derive(Debug)]
pub(crate) struct Stop(Arc<StopSignal>);

#[derive(Debug)]
struct StopSignal {
    /// Closed to stop the fetcher.
    running: Semaphore,
    /// The fetcher's latest session.
    route: Mutex<Option<Route>>,
}

impl Fetcher {
    pub(super) fn start(
        feed: Arc<FeedSource>,
        log: LogId,
        number: usize,
        from: OffsetSpec,
        open_policy: OpenPolicy,
    ) -> Stop {
        let stop = Arc::new(StopSignal {
            running: Semaphore::new(0),
            route: Mutex::default(),
        });
        let fetcher = Box::new(Self {
            started_at: feed.client.shared().runtime.now(),
            feed,
            log,
            number,
            open_policy,
            stop: Arc::clone(&stop),
            from,
            position: None,
            nearby: None,
            rack_watch: None,
            follows_corruption: false,
            attempt: 0,
            attempted_at: None,
            storage_errors: 0,
            interrupted_delay: None,
        });
        match fetcher.feed.rack {
            None => fetcher.attach_to_leader(),
            Some(_) => fetcher.depart(Departure::Moved),
        }
        Stop(stop)
    }

    /// Joins a session. Returns the record that opens the channel, or `None` if the fetcher has been
    /// stopped.
    pub(super) fn enter(&self, route: Route) -> Option<ChannelRecord> {
        *self.stop.route() = Some(route);
        let from = self.nearby.map_or(self.from, |it| OffsetSpec::At(it.start));
        (!self.stop.running.is_closed()).then_some(ChannelRecord::OpenConsume {
            open: ConsumeOpen {
                log: self.log,
                from,
            },
            from_replica: self.nearby.is_some(),
        })
    }

    /// Returns whether the fetcher has been stopped, or has found a replica in its rack.
    pub(super) fn wants_to_leave(&mut self) -> bool {
        let has_nearby = self
            .rack_watch
            .as_mut()
            .is_some_and(|it| it.try_recv().is_ok());
        has_nearby || self.stop.running.is_closed()
    }

    pub(super) fn on_opened(&mut self, mut opened: ConsumeOpened) -> Option<Numbered> {
        if let (Some(rack), None) = (&self.feed.rack, self.nearby) {
            let stop = Arc::clone(&self.stop);
            let wake = move || stop.ring();
            self.rack_watch = Some(nearby::watch(&self.feed.client, rack, self.log, wake));
        }
        if let Some(end) = self.nearby.and_then(|it| it.end) {
            opened.high_watermark = opened.high_watermark.max(end);
        }
        if self.storage_errors == 0 {
            // A partition with a damaged batch opens, and fails again when it reads.
            self.interrupted_delay = None;
        }
        self.from = OffsetSpec::At(opened.start);
        let is_first = self.position.replace(opened.start).is_none();
        is_first.then_some((self.number, Item::Opened(opened)))
    }

    /// Returns the item for a frame that ends before `next`, unless the consumer has it already.
    pub(super) fn on_frame(
        &mut self,
        next: Offset,
        bytes: Bytes,
        credit: HeldCredit,
    ) -> Option<Numbered> {
        if self.position >= Some(next) {
            return None;
        }
        (self.position, self.from) = (Some(next), OffsetSpec::At(next));
        self.interrupted_delay = None;
        let frame = BufferedFrame {
            bytes,
            follows_corruption: std::mem::take(&mut self.follows_corruption),
            credit,
        };
        Some((self.number, Item::Frame(frame)))
    }

    /// Finds the next session after a departure, unless the partition fails.
    async fn resume(mut self: Box<Self>, error: Option<ClientError>) {
        let was_nearby = self.nearby.take().is_some();
        if let Some(error) = error {
            tracing::debug!(log = %self.log, %error, was_nearby, "the consume channel has ended");
            self.follows_corruption |= error.code() == ErrorCode::CorruptMessage;
            if was_nearby {
                return self.attach_to_leader();
            }
            if let Err(error) = self.recover(error).await {
                let error = Box::new(self.feed.client.with_topic_name(self.log, error));
                // Only the application can choose another offset.
                if self.open_policy != OpenPolicy::Retry
                    || error.code() == ErrorCode::OffsetOutOfRange
                {
                    return self.feed.push([(self.number, Item::Failed(error))]);
                }
                self.interrupt(error).await;
            }
        }
        if let Some(rack) = &self.feed.rack {
            let (open, needs_end) = ((self.log, self.from), self.position.is_none());
            // After an error, the leader is asked the same.
            if let Ok(Some((link, nearby))) =
                nearby::find(&self.feed.client, rack, open, needs_end).await
            {
                self.nearby = Some(nearby);
                return self.attach(link);
            }
        }
        self.attach_to_leader();
    }

    /// Reports the first error of an interruption, and waits until the next attempt.
    async fn interrupt(&mut self, error: Box<ClientError>) {
        let delay = match self.interrupted_delay {
            Some(delay) => MAX_INTERRUPTED_DELAY.min(2 * delay),
            None => {
                self.feed.push([(self.number, Item::Interrupted(error))]);
                FIRST_INTERRUPTED_DELAY
            }
        };
        self.interrupted_delay = Some(delay);
        self.feed.client.shared().runtime.sleep(delay).await;
        // The broker of a failed disk repeats its error after the leadership has moved.
        let _ = self.feed.client.find_leader(self.log).await;
    }

    /// Prepares the next attempt after an error of the leader.
    ///
    /// # Errors
    /// The partition fails.
    async fn recover(&mut self, error: ClientError) -> Result<(), ClientError> {
        let is_storage_error = matches!(
            error.code(),
            ErrorCode::CorruptMessage | ErrorCode::KafkaStorageError
        );
        self.storage_errors = match is_storage_error && self.position == self.attempted_at {
            true => self.storage_errors + 1,
            false => 0,
        };
        if self.storage_errors > STORAGE_ATTEMPTS {
            return Err(self.with_reason(error).await);
        }
        match self.recovery_action(&error) {
            RecoveryAction::Retry => {}
            RecoveryAction::Reset(spec) => self.from = spec,
            RecoveryAction::Fail => return Err(error),
        }
        let client = &self.feed.client;
        let moved = client.find_leader(self.log).await;
        if moved != Ok(true) && !matches!(error, ClientError::Connect { .. }) {
            client.shared().runtime.sleep(RETRY_BACKOFF).await;
        }
        Ok(())
    }

    fn attach_to_leader(mut self: Box<Self>) {
        (self.attempt, self.attempted_at) = (self.attempt.saturating_add(1), self.position);
        let link = self.feed.client.link(self.log);
        self.attach(link);
    }

    fn attach(self: Box<Self>, link: Arc<Link>) {
        let feed = Arc::clone(&self.feed);
        if let Some(entrance) = feed.sessions.attach(link, self) {
            let runtime = feed.client.shared().runtime.clone();
            runtime.spawn(session::run(feed, entrance));
        }
    }

    fn recovery_action(&self, error: &ClientError) -> RecoveryAction {
        let (position, attempt) = (self.position, self.attempt);
        let retries = self
            .feed
            .client
            .retries_since(RetryOn::Failover, self.started_at);
        match (error.code(), self.feed.reset) {
            (ErrorCode::OffsetOutOfRange, OffsetReset::Earliest) => {
                tracing::warn!(log = %self.log, ?position, "offset out of range, resetting to the earliest offset");
                RecoveryAction::Reset(OffsetSpec::Earliest)
            }
            (ErrorCode::OffsetOutOfRange, OffsetReset::Latest) => {
                tracing::warn!(log = %self.log, ?position, "offset out of range, resetting to the latest offset");
                RecoveryAction::Reset(OffsetSpec::Latest)
            }
            // An error during the initial open is reported; an established consumer retries.
            _ if position.is_some() && error.is_retriable() && !error.is_gone() => {
                RecoveryAction::Retry
            }
            _ if self.open_policy == OpenPolicy::Retry && error.is_retriable() => {
                RecoveryAction::Retry
            }
            (code, _)
                if self.open_policy == OpenPolicy::WhileTopicExists
                    && error.is_retriable()
                    && code != ErrorCode::UnknownTopicId =>
            {
                RecoveryAction::Retry
            }
            // The leader may not have learned of an added partition yet.
            (ErrorCode::UnknownTopicOrPartition, _) if attempt < OPEN_ATTEMPTS => {
                RecoveryAction::Retry
            }
            _ if attempt < OPEN_ATTEMPTS && matches!(error, ClientError::Disconnected { .. }) => {
                RecoveryAction::Retry
            }
            _ if retries.should_retry(error) => RecoveryAction::Retry,
            _ if attempt < CONGESTED_ATTEMPTS && self.is_delayed_by_records(error) => {
                RecoveryAction::Retry
            }
            _ => RecoveryAction::Fail,
        }
    }

    /// Returns whether the response may have been delayed by the records of other partitions.
    fn is_delayed_by_records(&self, error: &ClientError) -> bool {
        matches!(error, ClientError::TimedOut { .. })
            && self.feed.has_frames.load(Ordering::Relaxed)
    }

    /// Adds the broker's explanation to the error, if there is one.
    async fn with_reason(&self, error: ClientError) -> ClientError {
        let ClientError::Broker { code, .. } = error else {
            return error;
        };
        match self.feed.client.reason(self.log).await {
            Some(reason) => ClientError::Broker {
                code,
                message: format!("cannot continue reading {}: {reason}", self.log),
            },
            None => error,
        }
    }
}

impl Member for Box<Fetcher> {
    fn log(&self) -> LogId {
        self.log
    }

    fn follows_leader(&self) -> bool {
        self.nearby.is_none()
    }

    fn depart(mut self, departure: Departure) {
        if self.stop.running.is_closed() {
            return;
        }
        self.rack_watch = None;
        let error = match departure {
            Departure::NotOpened(error) | Departure::Broken(error) => Some(error),
            Departure::Moved => None,
        };
        let (runtime, stop) = (
            self.feed.client.shared().runtime.clone(),
            Arc::clone(&self.stop),
        );
        runtime.spawn(async move {
            race(stop.running.acquire(), self.resume(error)).await;
        });
    }
}

impl StopSignal {
    fn ring(&self) {
        self.route().iter().for_each(Route::ring);
    }

    /// No code can panic while holding this lock.
    fn route(&self) -> MutexGuard<'_, Option<Route>> {
        self.route.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Stop {
    fn drop(&mut self) {
        self.0.running.close();
        self.0.ring();
    }
}

/// The action to take after a channel has ended.
enum RecoveryAction {
    Retry,
    Reset(OffsetSpec),
    Fail,
}
