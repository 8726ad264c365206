//! The application side of a group member.

mod callbacks;
mod position;
mod requests;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::{Duration, Instant};

use millrace_model::text::hex;
use millrace_model::{ErrorCode, LogId, Offset};
use millrace_wire::{CommitOffset, TopicPartitions};
use rustls::crypto::ring;
use tokio::sync::watch;

use super::commit::{CommitRetries, Committer, processed_offset, to_commit};
use super::driver::{Activity, Command, Driver, Event};
use super::initial_partitions::InitialPartitions;
use super::membership::Membership;
use super::reader::{Reader, Slot, Until};
use super::{CommitMode, GroupOptions, GroupPartition, GroupRecord, RebalanceListener};
use crate::producer::TransactionState;
use crate::runtime::{Alarm, Either, FOREVER, race};
use crate::{Client, ClientError, OffsetReset};
use callbacks::Callbacks;
use requests::{Requests, Resumable};

/// Delay before retrying a failed fetch of committed offsets.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Maximum wait for the response to a leave request. If the request is lost, the member is removed
/// when its session expires.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// A member of a consumer group. Records are ordered within a partition; partitions are interleaved
/// in arrival order.
///
/// The application must request records (or call [`GroupConsumer::close`]) within the rebalance
/// timeout, because assignment changes and automatic commits run inside those calls. A member that
/// is dropped without being closed leaves the group and commits nothing.
pub struct GroupConsumer {
    client: Client,
    options: GroupOptions,
    /// Never locked. The mutex makes the consumer `Sync` even if the listener is not.
    listener: Mutex<Option<Box<dyn RebalanceListener>>>,
    callbacks: Callbacks,
    committer: Committer,
    reader: Reader,
    events: flume::Receiver<Event>,
    commands: flume::Sender<Command>,
    activity: Arc<Activity>,
    steps: VecDeque<Step>,
    /// Reset when partitions are lost and before an explicit commit, which they must not overwrite.
    requests: Requests,
    joined: bool,
    is_closed: bool,
    commit_at: Instant,
    /// Never locked either.
    commit_alarm: Mutex<Alarm>,
}

/// A pending assignment change. Steps run in order, and each can be cancelled and resumed.
#[derive(Debug)]
enum Step {
    Start(Vec<GroupPartition>),
    /// Like [`Step::Start`], but does not notify the listener.
    Rewind(Vec<GroupPartition>),
    Release {
        partitions: Vec<GroupPartition>,
        /// The offsets that the listener returned; `None` until it has been called.
        offsets: Option<Vec<CommitOffset>>,
    },
}

impl Client {
    /// Creates a group member and waits until it has joined. Partitions are assigned while the
    /// application requests records.
    ///
    /// # Errors
    /// [`ClientError::Options`], `INVALID_REGULAR_EXPRESSION`, `UNSUPPORTED_ASSIGNOR`,
    /// `GROUP_MAX_SIZE_REACHED`, `UNRELEASED_INSTANCE_ID` while another member has the same
    /// instance id, and [`ClientError::TimedOut`].
    pub async fn group_consumer(
        &self,
        options: GroupOptions,
    ) -> Result<GroupConsumer, ClientError> {
        GroupConsumer::open(self.clone(), options).await
    }
}

impl GroupConsumer {
    async fn open(client: Client, mut options: GroupOptions) -> Result<Self, ClientError> {
        options.check()?;
        let shared = Arc::clone(client.shared());
        let names: Vec<_> = options.topics.iter().map(String::as_str).collect();
        let names = options.pattern.is_none().then_some(names.as_slice());
        let initial_partitions = match options.offset_reset {
            OffsetReset::Latest => InitialPartitions::fetch(&client, names).await?,
            OffsetReset::Earliest | OffsetReset::None => InitialPartitions::default(),
        };
        let reader = Reader::new(
            client.clone(),
            options.offset_reset,
            initial_partitions,
            options.buffer_bytes,
            options.decompressed_bytes_max,
            options.rack.as_deref(),
        )?;
        let member = member_id();
        let now = shared.runtime.now();
        let (commands, command_receiver) = flume::unbounded();
        let (events, event_receiver) = flume::unbounded();
        let (epoch, known_epoch) = watch::channel(None);
        let activity = Arc::new(Activity::default());
        let driver = Driver {
            client: client.clone(),
            membership: Membership::new(now, options.heartbeat(member.clone())),
            commands: command_receiver,
            events,
            epoch,
            activity: Arc::clone(&activity),
            processing_timeout: options.rebalance_timeout.min(FOREVER),
        };
        shared.runtime.spawn(driver.run());
        let committer = Committer {
            client: client.clone(),
            group: options.group.clone(),
            member,
            instance: options.instance.clone(),
            epoch: known_epoch,
        };
        let mut consumer = Self {
            commit_at: now + commit_interval(&options),
            commit_alarm: Mutex::new(Alarm::new(&shared.runtime)),
            client,
            listener: Mutex::new(options.listener.take()),
            options,
            callbacks: Callbacks::default(),
            committer,
            reader,
            events: event_receiver,
            commands,
            activity,
            steps: VecDeque::new(),
            requests: Requests::default(),
            joined: false,
            is_closed: false,
        };
        let after = shared.options.request_timeout;
        let joined = shared.runtime.timeout(after, consumer.join()).await;
        joined.unwrap_or(Err(ClientError::TimedOut {
            what: "joining the group",
            after,
        }))?;
        Ok(consumer)
    }

    async fn join(&mut self) -> Result<(), ClientError> {
        while !self.joined {
            let event = self.events.recv_async().await;
            self.handle_event(event.map_err(|_| ClientError::Closed)?)?;
        }
        Ok(())
    }

    /// Waits for the next record, and marks all previously returned records as processed.
    ///
    /// Cancelling the call loses no record, and does not interrupt a callback of an
    /// [`crate::AsyncRebalanceListener`].
    ///
    /// # Errors
    /// Each failed partition reports one error: `OFFSET_OUT_OF_RANGE` (unless a reset policy is
    /// set) or [`ClientError::Damaged`]. The other partitions continue. An error that ends the
    /// membership is followed by [`ClientError::Closed`]. The member recovers from broken
    /// connections and from fencing without an error. After [`ClientError::Callback`] it continues,
    /// unless the callback has panicked.
    pub async fn next(&mut self) -> Result<GroupRecord, ClientError> {
        loop {
            if let Some(record) = self.next_until(Until::Forever).await? {
                return Ok(record);
            }
        }
    }

    /// Returns the next record, or `None` once every assigned partition has reached the end offset
    /// it had when it was assigned.
    ///
    /// # Errors
    /// Same as [`GroupConsumer::next`].
    pub async fn next_before_end(&mut self) -> Result<Option<GroupRecord>, ClientError> {
        self.next_until(Until::End).await
    }

    /// Returns the remaining records of the next batch, all from one partition: at least one and at
    /// most `max`, which must be at least 1.
    ///
    /// # Errors
    /// Same as [`GroupConsumer::next`].
    pub async fn next_batch(&mut self, max: usize) -> Result<Vec<GroupRecord>, ClientError> {
        let first = self.next().await?;
        Ok(self.batch(first, max))
    }

    /// Like [`GroupConsumer::next_batch`], but returns no records where
    /// [`GroupConsumer::next_before_end`] would return `None`.
    ///
    /// # Errors
    /// Same as [`GroupConsumer::next`].
    pub async fn next_batch_before_end(
        &mut self,
        max: usize,
    ) -> Result<Vec<GroupRecord>, ClientError> {
        let first = self.next_before_end().await?;
        Ok(first.map_or_else(Vec::new, |first| self.batch(first, max)))
    }

    /// Marks all returned records as processed and commits the position of every partition.
    ///
    /// # Errors
    /// The first error of any offset. `FENCED_MEMBER_EPOCH` and `UNKNOWN_MEMBER_ID` mean that the
    /// partitions have been reassigned.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        let _call = self.begin_call();
        self.reader.mark_processed();
        self.commit_processed().await
    }

    /// Commits these offsets. Each is the next offset to read in its partition.
    ///
    /// # Errors
    /// Same as [`GroupConsumer::commit`].
    pub async fn commit_offsets(
        &mut self,
        offsets: &[(GroupPartition, Offset)],
    ) -> Result<(), ClientError> {
        let _call = self.begin_call();
        self.requests = Requests::default();
        let commits = to_commit(offsets);
        self.committer.commit(&commits, CommitRetries::Long).await?;
        let offsets: Vec<_> = offsets
            .iter()
            .map(|(partition, offset)| (partition.log, *offset))
            .collect();
        self.reader.mark_committed(&offsets);
        Ok(())
    }

    /// Commits the position of every partition as part of a transaction.
    pub(crate) async fn commit_in_transaction(
        &mut self,
        transaction: &TransactionState,
    ) -> Result<(), ClientError> {
        if self.options.commit != CommitMode::Manual {
            return Err(ClientError::Options {
                name: "commit",
                reason: "must be CommitMode::Manual when offsets are committed in transactions"
                    .to_owned(),
            });
        }
        let _call = self.begin_call();
        self.reader.mark_processed();
        let (offsets, logs) = self.processed_offsets();
        if !offsets.is_empty() {
            let committer = &self.committer;
            committer
                .commit_in_transaction(&offsets, transaction)
                .await?;
            self.reader.mark_committed(&logs);
        }
        Ok(())
    }

    /// Rewinds all assigned partitions to their committed offsets. Call this after aborting a
    /// transaction that covered their records. [`GroupConsumer::assignment`] omits the partitions
    /// until records are next requested.
    pub fn rewind(&mut self) {
        let partitions: Vec<_> = self.assignment().cloned().collect();
        self.reader.remove(&partitions);
        self.steps.push_back(Step::Rewind(partitions));
    }

    /// Returns the member id, as shown in group descriptions.
    #[must_use]
    pub fn member(&self) -> &str {
        &self.committer.member
    }

    /// Commits, unless commits are manual, and leaves the group. All returned records are marked as
    /// processed.
    ///
    /// The partitions are reassigned immediately, except that a static member's partitions are
    /// reserved for its return. An [`crate::AsyncRebalanceListener`] is called for them first, and is
    /// cancelled after the rebalance timeout.
    ///
    /// # Errors
    /// The error of a callback or of the commit. The member leaves the group regardless.
    pub async fn close(mut self) -> Result<(), ClientError> {
        self.reader.mark_processed();
        let revoked = self.revoke_on_close().await;
        let partitions: Vec<_> = self.assignment().cloned().collect();
        self.reader.stop(&partitions);
        let committed = match self.options.commit {
            CommitMode::Every(_) if !self.is_closed => self.commit_processed().await,
            _ => Ok(()),
        };
        // If the driver has ended, the member has already left.
        let _ = self.commands.send(Command::Leave);
        let wait_for_leave = async {
            while let Ok(event) = self.events.recv_async().await {
                if matches!(event, Event::Left | Event::Failed(_)) {
                    return;
                }
            }
        };
        let runtime = self.client.shared().runtime.clone();
        runtime.timeout(LEAVE_TIMEOUT, wait_for_leave).await;
        revoked.and(committed)
    }

    async fn next_until(&mut self, until: Until) -> Result<Option<GroupRecord>, ClientError> {
        let _call = self.begin_call();
        self.reader.mark_processed();
        loop {
            self.drain_events()?;
            if self.callbacks.are_pending() {
                self.finish_callbacks().await?;
                continue;
            }
            if !self.steps.is_empty() {
                Box::pin(self.execute()).await?;
                continue;
            }
            if let Some(record) = self.reader.next_of_current() {
                return Ok(Some(record));
            }
            if until == Until::End && self.joined && self.reader.is_at_end() {
                return Ok(None);
            }
            let may_skip_wait = !self.is_closed && !self.is_commit_due();
            if !(may_skip_wait && self.reader.try_load(until)?) {
                self.wait(until).await?;
            }
        }
    }

    fn batch(&mut self, first: GroupRecord, max: usize) -> Vec<GroupRecord> {
        let mut batch = Vec::with_capacity(max.min(1 + self.reader.current_len()));
        let rest = std::iter::from_fn(|| self.reader.next_of_current());
        batch.extend(std::iter::once(first).chain(rest).take(max));
        batch
    }

    fn is_commit_due(&self) -> bool {
        matches!(self.options.commit, CommitMode::Every(_))
            && self.client.shared().runtime.now() >= self.commit_at
            && self.reader.uncommitted().next().is_some()
    }

    /// Waits for a frame, an event or the next commit time.
    async fn wait(&mut self, until: Until) -> Result<(), ClientError> {
        if self.is_closed {
            return Err(ClientError::Closed);
        }
        let is_due = matches!(self.options.commit, CommitMode::Every(_))
            && self.reader.uncommitted().next().is_some();
        let now = || self.client.shared().runtime.now();
        if is_due && now() >= self.commit_at {
            // A failed commit is retried in the next interval and before partitions are released.
            Box::pin(self.auto_commit()).await;
            self.commit_at = self.client.shared().runtime.now() + commit_interval(&self.options);
            return Ok(());
        }
        let commit_at = is_due.then_some(self.commit_at);
        let alarm = self.commit_alarm.get_mut();
        let alarm = alarm.unwrap_or_else(PoisonError::into_inner);
        let time = poll_fn(|cx| match alarm.poll_until(commit_at, cx) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        });
        let arrived = race(self.events.recv_async(), self.reader.load(until));
        match race(arrived, time).await {
            Either::Left(Either::Left(event)) => {
                self.handle_event(event.map_err(|_| ClientError::Closed)?)
            }
            Either::Left(Either::Right(loaded)) => loaded,
            Either::Right(()) => Ok(()),
        }
    }

    async fn auto_commit(&mut self) {
        let commit = self.commit_request(CommitRetries::Short);
        match self.requests.auto_commit.run(&self.client, commit).await {
            Ok(offsets) => self.reader.mark_committed(&offsets),
            Err(error) => tracing::debug!(group = %self.options.group, %error, "a commit failed"),
        }
    }

    fn drain_events(&mut self) -> Result<(), ClientError> {
        while let Ok(event) = self.events.try_recv() {
            self.handle_event(event)?;
        }
        Ok(())
    }

    fn handle_event(&mut self, event: Event) -> Result<(), ClientError> {
        match event {
            Event::Start(partitions) => self.steps.push_back(Step::Start(partitions)),
            Event::Release(partitions) => self.steps.push_back(Step::Release {
                partitions,
                offsets: None,
            }),
            Event::Lose(partitions) => self.on_partitions_lost(&partitions),
            Event::Joined => self.joined = true,
            Event::Failed(error) => {
                self.is_closed = true;
                return Err(error);
            }
            Event::Left => self.is_closed = true,
        }
        Ok(())
    }

    /// Stops reading lost partitions and discards the pending steps.
    fn on_partitions_lost(&mut self, partitions: &[GroupPartition]) {
        self.joined = false;
        self.steps.clear();
        self.requests = Requests::default();
        self.reader.remove(partitions);
        if let Some(listener) = self.listener() {
            listener.lost(partitions);
        }
        self.callbacks.lost(partitions);
    }

    async fn execute(&mut self) -> Result<(), ClientError> {
        self.requests.auto_commit = Resumable::default();
        match self.steps.front() {
            Some(Step::Start(partitions)) => {
                let partitions = partitions.clone();
                self.start(partitions, true).await
            }
            Some(Step::Rewind(partitions)) => {
                let partitions = partitions.clone();
                self.start(partitions, false).await
            }
            Some(Step::Release {
                partitions,
                offsets,
            }) => {
                let (partitions, offsets) = (partitions.clone(), offsets.clone());
                self.release(partitions, offsets).await;
                Ok(())
            }
            None => Ok(()),
        }
    }

    async fn start(
        &mut self,
        partitions: Vec<GroupPartition>,
        are_new: bool,
    ) -> Result<(), ClientError> {
        let topics = group_by_topic(&partitions);
        let runtime = self.client.shared().runtime.clone();
        let (client, group) = (self.client.clone(), self.options.group.clone());
        let fetch = async move { client.group_offsets(&group, Some(topics)).await };
        let offsets = match self.requests.offsets.run(&self.client, fetch).await {
            Ok(offsets) => offsets,
            Err(error) if error.is_retriable() => {
                tracing::debug!(group = %self.options.group, %error, "retrying the fetch of committed offsets");
                // This delays an event, such as the loss of these partitions, by one backoff at
                // most.
                runtime.sleep(RETRY_BACKOFF).await;
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        self.steps.pop_front();
        let mut missing = None;
        for partition in &partitions {
            let found = offsets.iter().find(|offset| {
                offset.topic == *partition.topic && offset.partition == partition.log.partition.0
            });
            let committed = found.and_then(|offset| offset.committed.as_ref());
            if committed.is_none() && self.options.offset_reset == OffsetReset::None {
                missing = Some(partition.clone());
                continue;
            }
            self.reader
                .start(partition.clone(), committed.map(|entry| entry.offset));
        }
        if let Some(listener) = self.listener()
            && are_new
        {
            listener.assigned(&partitions);
        }
        if are_new {
            self.callbacks.assigned(&partitions);
        }
        match missing {
            None => Ok(()),
            Some(partition) => Err(ClientError::rejected(
                ErrorCode::OffsetOutOfRange,
                format!(
                    "group {} has no committed offset for partition {} of {}",
                    self.options.group, partition.log.partition, partition.topic
                ),
            )),
        }
    }

    /// Stops partitions, commits their processed offsets and releases them.
    async fn release(
        &mut self,
        partitions: Vec<GroupPartition>,
        listener_offsets: Option<Vec<CommitOffset>>,
    ) {
        self.reader.stop(&partitions);
        let mut offsets = match listener_offsets {
            Some(listener_offsets) => listener_offsets,
            None => self.notify_revoked(&partitions),
        };
        if self.callbacks.are_pending() {
            // The step is resumed when the callback has ended.
            return;
        }
        if matches!(self.options.commit, CommitMode::Every(_)) {
            let is_listed = |slot: &Slot| {
                offsets.iter().any(|listener_offsets| {
                    listener_offsets.topic == *slot.partition.topic
                        && listener_offsets.partition == slot.partition.log.partition.0
                })
            };
            let uncommitted = self.reader.uncommitted();
            let processed: Vec<_> = uncommitted
                .filter(|slot| partitions.contains(&slot.partition) && !is_listed(slot))
                .map(processed_offset)
                .collect();
            offsets.extend(processed);
        }
        let (committer, has_offsets) = (self.committer.clone(), !offsets.is_empty());
        let revoked = partitions.clone();
        let commit = async move { committer.commit_revoked(&revoked, offsets).await };
        if has_offsets && let Err(error) = self.requests.release.run(&self.client, commit).await {
            // The next owner will reread some records, as after a crash.
            tracing::warn!(group = %self.options.group, %error, "partitions were revoked without a commit");
        }
        self.requests = Requests::default();
        self.steps.pop_front();
        self.reader.remove(&partitions);
        let logs = partitions.iter().map(|partition| partition.log).collect();
        // If the driver has ended, the membership is already over.
        let _ = self.commands.send(Command::Released(logs));
    }

    /// Notifies the listener and saves the offsets it returns, so that it is called only once.
    fn notify_revoked(&mut self, partitions: &[GroupPartition]) -> Vec<CommitOffset> {
        let commits = match self.listener() {
            Some(listener) => to_commit(&listener.revoked(partitions)),
            None => Vec::new(),
        };
        if let Some(Step::Release { offsets, .. }) = self.steps.front_mut() {
            *offsets = Some(commits.clone());
        }
        self.start_revoked_callback(partitions);
        commits
    }

    fn listener(&mut self) -> Option<&mut Box<dyn RebalanceListener>> {
        let listener = self.listener.get_mut();
        listener.unwrap_or_else(PoisonError::into_inner).as_mut()
    }

    async fn commit_processed(&mut self) -> Result<(), ClientError> {
        self.requests = Requests::default();
        let offsets = self.commit_request(CommitRetries::Long).await?;
        self.reader.mark_committed(&offsets);
        Ok(())
    }

    /// Returns a request that commits the offsets processed so far, and returns them.
    fn commit_request(
        &self,
        retries: CommitRetries,
    ) -> impl Future<Output = Result<Vec<(LogId, Offset)>, ClientError>> + use<> {
        let (offsets, logs) = self.processed_offsets();
        let committer = self.committer.clone();
        async move {
            if !offsets.is_empty() {
                committer.commit(&offsets, retries).await?;
            }
            Ok(logs)
        }
    }

    /// Returns the offsets to commit, by topic name and by log.
    fn processed_offsets(&self) -> (Vec<CommitOffset>, Vec<(LogId, Offset)>) {
        let slots = self.reader.committable().into_iter();
        slots
            .map(|slot| (processed_offset(slot), (slot.partition.log, slot.processed)))
            .unzip()
    }

    fn begin_call(&self) -> CallGuard {
        if self.activity.begin() {
            // If the driver has ended, the membership is already over.
            let _ = self.commands.send(Command::Resumed);
        }
        CallGuard(Arc::clone(&self.activity))
    }
}

impl std::fmt::Debug for GroupConsumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GroupConsumer")
            .field("options", &self.options)
            .field("member", &self.committer.member)
            .field("joined", &self.joined)
            .finish_non_exhaustive()
    }
}

/// A guard that marks an application call as in progress.
struct CallGuard(Arc<Activity>);

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// Generates a unique member id from 128 random bits.
pub(crate) fn member_id() -> String {
    let mut id = [0; 16];
    let source = ring::default_provider().secure_random;
    if source.fill(&mut id).is_err() {
        // The id must be unique, but it need not be unpredictable.
        id = fastrand::u128(..).to_le_bytes();
    }
    hex(&id)
}

fn commit_interval(options: &GroupOptions) -> Duration {
    match options.commit {
        CommitMode::Every(interval) => interval.min(FOREVER),
        CommitMode::Manual => Duration::ZERO,
    }
}

/// Groups partitions by topic name.
fn group_by_topic(partitions: &[GroupPartition]) -> Vec<TopicPartitions> {
    let mut topics: Vec<TopicPartitions> = Vec::new();
    for partition in partitions {
        let number = partition.log.partition.0;
        match topics.last_mut() {
            Some(last) if last.topic == *partition.topic => last.partitions.push(number),
            _ => topics.push(TopicPartitions {
                topic: partition.topic.to_string(),
                partitions: vec![number],
            }),
        }
    }
    topics
}
