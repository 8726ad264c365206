//! A partition's upload task: it waits until work is due, takes a turn, and backs off on failure.

use std::future::pending;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{LeaderEpoch, TierState, Timestamp};
use millrace_runtime::{random, sleep};
use millrace_shard::clock;
use millrace_shard::partition::{Comparison, Partition};
use millrace_shard::shard::Shard;

use super::claim::Term;
use super::policy::{self, IMMEDIATELY, after};
use crate::ShardServices;
use crate::tiering::status::{BacklogCause, UploadProgress};

/// The delay between a change of the log and its check, so that appends do not wake the task.
const CHECK_DELAY: Duration = Duration::from_secs(5);

/// The same delay after a recent upload. The records of a busy log are then still in memory.
const BUSY_CHECK_DELAY: Duration = Duration::from_millis(250);

/// The shortest delay, whatever the upload interval is.
const MIN_CHECK_DELAY: Duration = Duration::from_millis(10);

/// The longest timer, so that a change of the clock is noticed.
const MAX_SLEEP: Duration = Duration::from_secs(600);

/// The longest retry delay, in check pauses.
const MAX_BACKOFF_FACTOR: u32 = 6;

/// The state of a partition's upload task.
pub(super) struct Uploader {
    pub(super) shard: Rc<Shard>,
    pub(super) progress: Rc<UploadProgress>,
    /// The serial number of the known head when the task started.
    pub(super) first_serial: u64,
    /// The leadership that the following fields belong to.
    pub(super) epoch: Option<LeaderEpoch>,
    pub(super) term: Option<Box<Term>>,
    pub(super) last_upload: Timestamp,
    pub(super) last_commit: Timestamp,
    /// The earliest deletion of objects, which is in the future after a failed one.
    pub(super) next_deletion: Timestamp,
    /// Whether a retention check has found objects to expire.
    pub(super) has_expired_objects: bool,
    /// The delay before the current retry, or zero if the last turn succeeded.
    pub(super) backoff: Duration,
}

/// What the task does next.
enum Next {
    Continue,
    /// Waits for a change, or for this time.
    Wait(Option<Duration>),
    Retry(Duration),
}

impl Uploader {
    pub(super) fn new(shard: Rc<Shard>, progress: Rc<UploadProgress>, first_serial: u64) -> Self {
        Self {
            shard,
            progress,
            first_serial,
            epoch: None,
            term: None,
            last_upload: IMMEDIATELY,
            last_commit: IMMEDIATELY,
            next_deletion: IMMEDIATELY,
            has_expired_objects: false,
            backoff: Duration::ZERO,
        }
    }

    /// Runs until the partition is closed. A waiting task does not keep it open.
    pub(super) async fn run(mut self, weak: Weak<Partition>) {
        // The settings may be outdated until then.
        self.shard.joined().wait().await;
        let progress = Rc::clone(&self.progress);
        while let Some(partition) = weak.upgrade().filter(|it| it.close_reason().is_none()) {
            let (changed, woken) = (partition.changed(), progress.wake.notified());
            let ended = async {
                partition.closed().await;
                Next::Continue
            };
            let next = or(ended, Box::pin(self.step(&partition))).await;
            drop(partition);
            let changed = async {
                changed.await;
                sleep(self.check_delay()).await;
            };
            match next {
                Next::Continue => sleep(MIN_CHECK_DELAY).await,
                Next::Wait(None) => or(woken, changed).await,
                Next::Wait(Some(wait)) => or(or(woken, changed), sleep(wait)).await,
                Next::Retry(wait) => {
                    // A failure of one leadership must not keep the next from accepting records.
                    let replaced = async {
                        while weak
                            .upgrade()
                            .is_some_and(|it| it.leading_epoch() == self.epoch)
                        {
                            sleep(BUSY_CHECK_DELAY).await;
                        }
                    };
                    or(sleep(wait), replaced).await;
                }
            }
        }
    }

    /// Returns the head with this leader's uncommitted changes.
    pub(super) fn draft(&self, partition: &Partition) -> TierState {
        let draft = self.term.as_ref().map(|term| term.writer.draft().state());
        draft.unwrap_or_else(|| partition.log().tier())
    }

    /// Returns whether the head has to follow the log, or be emptied after switching off. An unclean
    /// leader may not know that the head has records.
    pub(super) fn is_head_outdated(&self, partition: &Partition) -> bool {
        let settings = partition.log().settings();
        let is_off = !settings.tiers() && settings.remote_storage_source.is_none();
        let is_unknown = self.term.is_none()
            && (partition.is_unclean_leader()
                || partition.tier().comparison() == Comparison::Differs);
        is_off && is_unknown && self.shard.tiering().bucket().is_some()
            || policy::is_outdated(partition.log(), &self.draft(partition))
    }

    async fn step(&mut self, partition: &Rc<Partition>) -> Next {
        if self.epoch != partition.leading_epoch() {
            if self.epoch.is_some() && partition.tier().comparison() == Comparison::Differs {
                // A deposed leader may have seen the uploads of its successor.
                partition.tier().set_comparison(Comparison::Pending);
            }
            let (shard, progress) = (Rc::clone(&self.shard), Rc::clone(&self.progress));
            *self = Self::new(shard, progress, self.first_serial);
            self.epoch = partition.leading_epoch();
            self.progress.oldest.set(None);
            self.progress.failure.take();
        }
        self.shard.uploads().start_verification(partition);
        let rejects = self.shard.uploads().guard_disk(partition, &self.progress);
        let Some(epoch) = self.epoch else {
            follow_switching_off(partition);
            return Next::Wait(None);
        };
        if partition.log().tier().has_records()
            && partition.log().settings().tiers()
            && !partition.tier().is_eviction_suspended()
            && let Some(reason) = self.shard.tiering().store_rejection()
        {
            // An idle partition makes no request of its own that could fail.
            return self.report(partition, Err(BacklogCause::Stopped(reason)));
        }
        let due = self.due(partition).await;
        if due.is_none() && !partition.log().settings().tiers() {
            // Switching off has made the failed work unnecessary.
            self.report(partition, Ok(()));
        }
        let now = clock::timestamp();
        if due.is_none_or(|due| due > now) && self.backoff.is_zero() {
            let wait = due.map(|due| Duration::from_millis(due.0.abs_diff(now.0)).min(MAX_SLEEP));
            let recheck = rejects.then(|| self.check_pause());
            return Next::Wait(wait.into_iter().chain(recheck).min());
        }
        let result = self.guarded_turn(partition, epoch).await;
        match partition.leading_epoch() == Some(epoch) {
            true => self.report(partition, result),
            // The next leader decides whether this replica evicts.
            false => Next::Continue,
        }
    }

    /// Takes a turn. The disk is checked meanwhile, because a turn can wait long for the store.
    async fn guarded_turn(
        &mut self,
        partition: &Rc<Partition>,
        epoch: LeaderEpoch,
    ) -> Result<(), BacklogCause> {
        let (shard, progress) = (Rc::clone(&self.shard), Rc::clone(&self.progress));
        let pause = self.check_pause();
        let guard = async {
            while partition.close_reason().is_none() {
                sleep(pause).await;
                shard.uploads().guard_disk(partition, &progress);
            }
            pending().await
        };
        let turn = async {
            let _permit = shard.uploads().state().turns.reserve(1).await;
            match partition.leading_epoch() == Some(epoch) {
                true => Box::pin(self.turn(partition, epoch)).await,
                false => Ok(()),
            }
        };
        or(turn, guard).await
    }

    /// Returns when the leader has work to do.
    async fn due(&mut self, partition: &Partition) -> Option<Timestamp> {
        let upload = self.upload_due(partition).await;
        let (log, draft) = (partition.log(), self.draft(partition));
        let clocks = self.shard.clock().now();
        let now = clocks.wall;
        // A clock that is set back must not delay the next upload or commit.
        self.last_upload = self.last_upload.min(now);
        self.last_commit = self.last_commit.min(now);
        self.next_deletion = self.next_deletion.min(after(now, self.deletion_backoff()));
        if self.progress.checks_retention.take() {
            self.has_expired_objects = policy::may_have_expired(log, clocks);
        }
        // A hold outlasts a restart or a change of leader, and ends with a successful turn.
        let is_suspended = partition.tier().is_eviction_suspended() && log.settings().tiers();
        let needs_repair = self.progress.repair.get().is_some();
        if is_suspended
            || needs_repair
            || self.has_expired_objects
            || self.is_head_outdated(partition)
        {
            return Some(IMMEDIATELY);
        }
        let grace = self.shard.tiering().settings().trash_grace;
        let head = match self
            .term
            .as_ref()
            .is_some_and(|term| term.writer.is_dirty())
        {
            true => Some(self.commit_due(partition)),
            false => draft.trash_since.map(|since| {
                policy::on_wall_clock(after(since, grace), clocks).max(self.next_deletion)
            }),
        };
        let compaction = self.compaction_due(partition, clocks);
        upload.into_iter().chain(head).chain(compaction).min()
    }

    /// Publishes the result of a turn.
    fn report(&mut self, partition: &Partition, result: Result<(), BacklogCause>) -> Next {
        self.progress.failure.replace(result.clone().err());
        let Err(cause) = result else {
            self.backoff = Duration::ZERO;
            partition.tier().set_eviction_suspended(false);
            return Next::Continue;
        };
        if matches!(cause, BacklogCause::Stopped(_)) {
            // The bucket may no longer have what the last known head names.
            partition.tier().set_eviction_suspended(true);
            self.term = None;
        }
        self.shard.uploads().state().warn(partition, &cause);
        let pause = self.check_pause();
        self.backoff = (self.backoff * 2).clamp(pause / 4, pause * MAX_BACKOFF_FACTOR);
        let percent = 50 + (random() % 50) as u32;
        Next::Retry(self.backoff * percent / 100)
    }

    /// Returns the delay after a failed deletion.
    pub(super) fn deletion_backoff(&self) -> Duration {
        self.check_pause() * MAX_BACKOFF_FACTOR / 2
    }

    fn check_delay(&self) -> Duration {
        match clock::timestamp() < after(self.last_upload, CHECK_DELAY) {
            true => self.check_pause().min(BUSY_CHECK_DELAY),
            false => self.check_pause(),
        }
    }

    fn check_pause(&self) -> Duration {
        self.shard
            .tiering()
            .settings()
            .upload_interval
            .clamp(MIN_CHECK_DELAY, CHECK_DELAY)
    }
}

/// Gives up a follower's evicted records once the leader has removed them from the bucket.
fn follow_switching_off(partition: &Partition) {
    let (log, head) = (partition.log(), partition.log().tier());
    let is_emptied = !log.settings().tiers() && head.serial > 0 && !head.has_records();
    if is_emptied && log.log_start() < log.local_start() {
        partition.truncator().advance_start(log.local_start());
    }
}
