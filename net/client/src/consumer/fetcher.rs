//! The fetcher task of one partition.
//!
//! The task reads the consume stream while the consumer has buffer space, and reopens a broken
//! stream at the current position. If the consumer has a rack, the task prefers a replica in that
//! rack (`nearby`) and falls back to the leader.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use millrace_model::{ErrorCode, FrameHeader, LogId, Offset};
use millrace_wire::{ConsumeOpened, OffsetSpec};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::OffsetReset;
use crate::link::Link;
use crate::retry::{Retries, RetryOn};
use crate::runtime::{Either, race};
use crate::streams::{FrameReceiver, open_consume};
use crate::transport::KEEP_ALIVE_INTERVAL;
use crate::{Client, ClientError};

/// Delay before reopening a stream that the broker rejected or ended. Kafka's `retry.backoff.ms`.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The partition fails after this many storage errors at the same position (two seconds), because
/// corruption on the broker's disk is permanent and must be reported.
const STORAGE_ATTEMPTS: u32 = 20;

/// Attempts to open the initial stream when the connection breaks. Reopening is retried without
/// limit.
const OPEN_ATTEMPTS: u32 = 3;

/// Attempts to open the initial stream that may time out while other partitions fill their windows
/// over a slow connection.
const CONGESTED_ATTEMPTS: u32 = 10;

/// A broker in a cluster that sends nothing for this long may have failed, because a keep-alive was
/// sent in the meantime.
const SILENCE_TIMEOUT: Duration = KEEP_ALIVE_INTERVAL.saturating_mul(2);

/// A message from a fetcher to the consumer.
#[derive(Debug)]
pub(crate) enum Item {
    /// The stream was opened for the first time.
    Opened(ConsumeOpened),
    Frame(BufferedFrame),
    /// The partition failed; no more items follow.
    Failed(ClientError),
    /// The topic now has this many partitions. The item belongs to no fetcher.
    PartitionCount(u32),
}

/// A frame that the consumer has not decoded yet.
#[derive(Debug)]
pub(crate) struct BufferedFrame {
    pub(crate) bytes: Bytes,
    /// Whether the stream ended with `CORRUPT_MESSAGE` just before this frame. If so, an empty
    /// frame marks lost records.
    pub(crate) follows_corruption: bool,
    /// The frame's buffer permits, released on drop.
    pub(crate) permits: BufferPermits,
}

/// The permits that a frame holds until its records have been returned to the application.
#[derive(Debug)]
pub(crate) struct BufferPermits {
    _bytes: OwnedSemaphorePermit,
    _frame: OwnedSemaphorePermit,
}

/// The retry policy for opening the initial stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpenPolicy {
    /// Report the error to the caller.
    Once,
    /// Retry unless the topic has been deleted. Used for an added partition, which no caller awaits.
    WhileTopicExists,
    /// Retry until the stream opens or the partition is revoked. Used by group members, because the
    /// coordinator revokes deleted partitions.
    Retry,
}

/// The task that reads one partition and sends its frames to the consumer.
pub(crate) struct Fetcher {
    pub(crate) client: Client,
    pub(crate) log: LogId,
    /// Identifies this task's items to the consumer.
    pub(crate) index: usize,
    pub(crate) reset: OffsetReset,
    pub(crate) open_policy: OpenPolicy,
    pub(crate) items: flume::Sender<(usize, Item)>,
    /// The consumer's buffer budget in bytes, shared by all partitions.
    pub(crate) bytes: Arc<Semaphore>,
    pub(crate) buffer_bytes: usize,
    /// Limits the number of buffered frames of this partition.
    pub(crate) frame_permits: Arc<Semaphore>,
    /// The consumer's rack.
    pub(crate) rack: Option<Arc<str>>,
}

/// The replica that frames are read from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Leader,
    /// A replica in the consumer's rack.
    Nearby,
}

impl Fetcher {
    /// Runs until the partition fails, or the consumer closes `end`.
    pub(crate) async fn run(self, from: OffsetSpec, end: Arc<Semaphore>) {
        race(self.fetch(from), end.acquire()).await;
    }

    async fn fetch(&self, from: OffsetSpec) {
        let mut from = from;
        let mut position = None;
        let mut attempt = 0_u32;
        let retries = self.client.retries(RetryOn::Failover);
        let mut storage_errors = 0_u32;
        let mut follows_corruption = false;
        loop {
            (from, position) = self
                .read_nearby(from, position, &mut follows_corruption)
                .await;
            let before = position;
            attempt = attempt.saturating_add(1);
            let link = self.client.link(self.log);
            let opening = open_consume(&link, self.log, from, self.client.isolation_level());
            let error = match race(opening, self.client.leader_changed(self.log, &link)).await {
                Either::Left(Ok((mut frames, opened))) => {
                    if position.is_none() {
                        self.notify(Item::Opened(opened));
                    }
                    let mut at = opened.start;
                    let (source, damage) = (Source::Leader, &mut follows_corruption);
                    let forwarding = self.forward(&link, &mut frames, &mut at, source, damage);
                    let ended = race(forwarding, self.rack_replica_available()).await;
                    position = Some(at);
                    from = OffsetSpec::At(at);
                    match ended {
                        Either::Left(error) => error,
                        Either::Right(()) => continue,
                    }
                }
                Either::Left(Err(error)) => error,
                Either::Right(()) => link
                    .remote()
                    .disconnected("the partition leader has changed"),
            };
            let is_corruption = error.code() == ErrorCode::CorruptMessage;
            follows_corruption |= is_corruption;
            storage_errors = match is_corruption || error.code() == ErrorCode::KafkaStorageError {
                true if position == before => storage_errors + 1,
                _ => 0,
            };
            if storage_errors > STORAGE_ATTEMPTS {
                return self.fail(self.with_reason(error).await);
            }
            match self.recovery_action(&error, position, attempt, &retries) {
                RecoveryAction::Retry => {}
                RecoveryAction::Reset(spec) => from = spec,
                RecoveryAction::Fail => return self.fail(error),
            }
            tracing::debug!(log = %self.log, %error, "reopening the consume stream");
            let moved = self.client.find_leader(self.log).await;
            if moved != Ok(true) && !matches!(error, ClientError::Connect { .. }) {
                self.client.shared().runtime.sleep(RETRY_BACKOFF).await;
            }
        }
    }

    /// Forwards frames until the stream ends, and returns the reason. Cancel safe: `position`
    /// covers exactly the forwarded frames.
    pub(super) async fn forward(
        &self,
        link: &Arc<Link>,
        frames: &mut FrameReceiver,
        position: &mut Offset,
        source: Source,
        follows_corruption: &mut bool,
    ) -> ClientError {
        loop {
            let forward = self.forward_one(link, frames, position, source, follows_corruption);
            match forward.await {
                Ok(true) => {}
                Ok(false) => return frames.ended(),
                Err(error) => return error,
            }
        }
    }

    /// Waits for the next frame header. If the whole connection is silent, checks for a leader
    /// change, or gives up on a follower.
    async fn next_header(
        &self,
        link: &Arc<Link>,
        frames: &mut FrameReceiver,
        source: Source,
    ) -> Result<Option<FrameHeader>, ClientError> {
        let mut last_datagrams = frames.datagrams();
        loop {
            let silent = async {
                match self.client.has_other_brokers() {
                    true => self.client.shared().runtime.sleep(SILENCE_TIMEOUT).await,
                    false => pending().await,
                }
            };
            if let Either::Left(header) = race(frames.next_header(), silent).await {
                return header;
            }
            let now = frames.datagrams();
            if now != last_datagrams {
                last_datagrams = now;
                continue;
            }
            if source == Source::Nearby {
                return Err(link.remote().disconnected("the replica stopped responding"));
            }
            self.client.check_leader(self.log).await;
            if !Arc::ptr_eq(&self.client.link(self.log), link) {
                return Err(link
                    .remote()
                    .disconnected("the partition leader has changed"));
            }
        }
    }

    /// Forwards one frame. Buffer space is acquired before reading, so a full buffer applies
    /// backpressure to the broker.
    async fn forward_one(
        &self,
        link: &Arc<Link>,
        frames: &mut FrameReceiver,
        position: &mut Offset,
        source: Source,
        follows_corruption: &mut bool,
    ) -> Result<bool, ClientError> {
        let frame_permit = Arc::clone(&self.frame_permits).acquire_owned().await;
        let frame_permit = frame_permit.map_err(|_| ClientError::Closed)?;
        let Some(header) = self.next_header(link, frames, source).await? else {
            return Ok(false);
        };
        // A frame larger than the whole buffer takes all of it.
        let share = u32::try_from(header.len().min(self.buffer_bytes)).unwrap_or(u32::MAX);
        let bytes = Arc::clone(&self.bytes).acquire_many_owned(share).await;
        let bytes = bytes.map_err(|_| ClientError::Closed)?;
        let Some(frame) = frames.next().await? else {
            return Ok(false);
        };
        let next = header.next_offset();
        if next > *position {
            *position = next;
            let permits = BufferPermits {
                _bytes: bytes,
                _frame: frame_permit,
            };
            self.notify(Item::Frame(BufferedFrame {
                bytes: frame.into_bytes(),
                follows_corruption: std::mem::take(follows_corruption),
                permits,
            }));
        }
        Ok(true)
    }

    fn recovery_action(
        &self,
        error: &ClientError,
        position: Option<Offset>,
        attempt: u32,
        retries: &Retries<'_>,
    ) -> RecoveryAction {
        match (error.code(), self.reset) {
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
            && self.bytes.available_permits() < self.buffer_bytes
    }

    /// Adds the broker's explanation to the error, if there is one.
    async fn with_reason(&self, error: ClientError) -> ClientError {
        let ClientError::Broker { code, .. } = error else {
            return error;
        };
        match self.client.reason(self.log).await {
            Some(reason) => ClientError::Broker {
                code,
                message: format!("cannot continue reading {}: {reason}", self.log),
            },
            None => error,
        }
    }

    fn fail(&self, error: ClientError) {
        self.notify(Item::Failed(self.client.with_topic_name(self.log, error)));
    }

    pub(super) fn notify(&self, item: Item) {
        // A send fails only if the consumer was dropped, which also ends this task.
        let _ = self.items.send((self.index, item));
    }
}

/// The action to take after a stream has ended.
enum RecoveryAction {
    Retry,
    Reset(OffsetSpec),
    Fail,
}
