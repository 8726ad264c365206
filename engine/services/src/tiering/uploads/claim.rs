//! Starts a leader's term in the bucket, and sweeps the orphans of earlier terms.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use millrace_model::LeaderEpoch;
use millrace_runtime::{elapsed, random, sleep};
use millrace_shard::partition::{Comparison, Partition};
use millrace_shard::shard::Shard;
use millrace_shard::{clock, tasks};
use millrace_tier::{
    Bucket, Claim, Head, KnownState, Priority, ReadCache, TierError, Writer, load_head, sweep,
};

use super::compaction::Compaction;
use super::replacement::Replacement;
use super::verification::compare;
use crate::ShardServices;
use crate::tiering::document::StoreError;
use crate::tiering::leader_recovery::rebuild;
use crate::tiering::status::{BacklogCause, StoreRepair};

/// An active partition starts a new term this often, so that the last term's orphans are swept.
const TERM_LENGTH: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// The pause between two sweeps of a shard.
const SWEEP_PAUSE: Duration = Duration::from_millis(100);

/// The pause after a failed sweep.
const SWEEP_RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// A leader's right to change a partition in the bucket.
pub(super) struct Term {
    pub(super) writer: Writer,
    pub(super) replacement: Option<Replacement>,
    pub(super) compaction: Compaction,
    started_at: Instant,
    /// The confirmed head, shared with the sweep.
    confirmed: Rc<RefCell<Rc<Head>>>,
}

impl Term {
    /// Claims the head, which it rebuilds if necessary, and checks that the log continues it.
    /// `first_serial` is that of the head that the replica knew when it was opened.
    pub(super) async fn claim(
        shard: &Rc<Shard>,
        bucket: &Rc<dyn Bucket>,
        partition: &Partition,
        leader_epoch: LeaderEpoch,
        repair: Option<StoreRepair>,
        first_serial: u64,
    ) -> Result<Self, BacklogCause> {
        let (log, known) = (partition.log(), partition.log().tier());
        let owner = shard.tiering().prepare_upload(partition.id().topic).await;
        let claim = Claim {
            log: partition.id(),
            owner: owner.map_err(|error| match error {
                StoreError::Unavailable(reason) => BacklogCause::Store(reason),
                StoreError::Rejected(reason) => BacklogCause::Stopped(reason),
            })?,
            leader_epoch,
            nonce: random(),
            may_create: known.serial == 0,
        };
        let cache = ReadCache::new(&**bucket, claim.log);
        // An outdated head is rebuilt before the claim, which would raise its serial number.
        let (mut stored, is_suspect) = match load_head(&cache, claim.log, Priority::Upload).await {
            Ok(Some(head)) => {
                // If the disk is as old as the head, only the objects show later records.
                let is_suspect = head.serial < known.serial || known.serial == first_serial;
                (Some(head), is_suspect)
            }
            Ok(None) => (None, known.serial > 0 || leader_epoch > LeaderEpoch(0)),
            Err(TierError::Damaged { .. }) => (None, true),
            Err(error) => return Err(error.into()),
        };
        if is_suspect || repair == Some(StoreRepair::Head) {
            let known = KnownState {
                leader_epoch: Some(leader_epoch),
                tier: known,
                evicted: Some(log.log_start()..log.local_start()),
            };
            stored = match rebuild(&cache, partition, claim.owner, &known).await? {
                None => load_head(&cache, claim.log, Priority::Upload).await?,
                rebuilt => rebuilt,
            };
        }
        let comparison = compare(shard, &**bucket, partition, stored, Some(leader_epoch)).await?;
        if comparison == Comparison::Differs && log.settings().tiers() {
            let reason = "the log does not match the records in the store, so it accepts no writes; copy its local records, then run `millctl storage restore-cluster` on a new cluster";
            return Err(BacklogCause::Stopped(reason.to_owned()));
        }
        let mut writer = Writer::claim(&cache, claim, clock::timestamp()).await?;
        let head = Rc::clone(writer.head());
        if head.serial <= known.serial {
            let reason = "the head in the store was replaced by an older version";
            return Err(BacklogCause::Stopped(reason.to_owned()));
        }
        let is_expired = head.tiered_end <= log.log_start();
        let differs = !is_expired
            && (comparison == Comparison::Differs
                || !head.is_prefix_of(&log.leader_epochs(), log.accepted_end()));
        if differs && !log.settings().tiers() && head.log_start <= log.log_start() {
            // Switching off deletes these records, and replicas must not learn of them first.
            writer.restart_at(log.log_start());
            writer.commit(&**bucket, clock::timestamp()).await?;
        } else if differs {
            return Err(BacklogCause::Stopped(format!(
                "the log does not match the records that the store has before offset {}",
                head.tiered_end
            )));
        }
        let term = Self {
            writer,
            replacement: Replacement::if_needed(log, &head),
            compaction: Compaction::default(),
            started_at: millrace_runtime::now(),
            confirmed: Rc::new(RefCell::new(head)),
        };
        term.publish(partition);
        // After a gap, objects that the head does not name may be the only copy of their records.
        let has_gap = term.writer.head().tiered_end.max(log.log_start()) < log.local_start();
        if term.writer.head().term > 1 && !has_gap {
            let head = Rc::downgrade(&term.confirmed);
            tasks::background(sweep_orphans(Rc::clone(shard), Rc::clone(bucket), head));
        }
        Ok(term)
    }

    /// Reports the confirmed head to the log and the followers, unless this leader was deposed.
    pub(super) fn publish(&self, partition: &Partition) {
        let head = self.writer.head();
        self.confirmed.replace(Rc::clone(head));
        if partition.leading_epoch() == Some(head.leader_epoch) {
            partition.tier().record_head(head.state());
        }
    }

    pub(super) fn is_renewal_due(&self) -> bool {
        elapsed(self.started_at) >= TERM_LENGTH && !self.writer.is_dirty()
    }
}

/// Sweeps a partition once. If the term ends first, the next one does it.
async fn sweep_orphans(shard: Rc<Shard>, bucket: Rc<dyn Bucket>, head: Weak<RefCell<Rc<Head>>>) {
    loop {
        let _permit = shard.uploads().state().sweeps.reserve(1).await;
        let Some(head) = head.upgrade().map(|head| Rc::clone(&head.borrow())) else {
            return;
        };
        match Box::pin(sweep(&*bucket, &head)).await {
            Ok(_) => return sleep(SWEEP_PAUSE).await,
            Err(TierError::Bucket(_)) => sleep(SWEEP_RETRY_BACKOFF).await,
            Err(error) => {
                millrace_log::warn!(log = %head.log, %error, "cannot sweep remote storage");
                return;
            }
        }
    }
}
