//! The `store` object, which names the only cluster that may write below a prefix.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use millrace_macros::boxed;
use millrace_model::TopicId;
use millrace_replication::cluster::FoundingId;
use millrace_runtime::{elapsed, now, random};
use millrace_shard::notice::Notify;
use millrace_tier::{Bucket, BucketError, Condition, Owner, Priority, keys};
use serde::{Deserialize, Serialize};

use super::Tiering;
use super::descriptor::TopicRecord;
use super::document::{self, Document, StoreError};

/// How long a successful check of the owner is reused. Fencing does not depend on it, because
/// heads and descriptors name their owner too.
const OWNER_LIFETIME: Duration = Duration::from_secs(5);

/// How long a failure is reused, so that waiting partitions do not each repeat the request.
const FAILURE_LIFETIME: Duration = Duration::from_millis(500);

/// The contents of the `store` object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreRecord {
    /// The owner's founding ID.
    pub founding: String,
    /// The owner's cluster ID, for messages.
    pub cluster_id: String,
    /// Starts at 1 and increases with each change of owner.
    pub generation: u64,
    /// The generation whose snapshots an unfinished restore loads.
    pub restoring: Option<u64>,
    /// A random number that distinguishes stores with the same owner.
    #[serde(default)]
    pub id: u32,
}

impl Document for StoreRecord {}

/// A shard's knowledge of its store's owner and topic descriptors.
#[derive(Default)]
pub(super) struct Ownership {
    store: SharedCheck<StoreRecord>,
    /// Whether `store` has existed. If it disappears, it is not created again.
    has_seen_store: Cell<bool>,
    rejection: RefCell<Option<String>>,
    backup_failure: RefCell<Option<String>>,
    pub(super) descriptors: RefCell<BTreeMap<TopicId, Rc<SharedCheck<TopicRecord>>>>,
}

impl Tiering<'_> {
    /// Returns the cluster's own store, or an error that names the missing setting.
    pub fn require_bucket(self) -> Result<Rc<dyn Bucket>, StoreError> {
        let missing = || {
            format!(
                "remote.storage.url is not set on broker {}",
                self.shard.broker()
            )
        };
        self.bucket().ok_or_else(|| StoreError::Rejected(missing()))
    }

    /// Returns the cluster's founding ID.
    pub fn founding_id(self) -> Result<FoundingId, StoreError> {
        let founding_id = self.shard.metadata().cluster().founding_id();
        founding_id
            .ok_or_else(|| StoreError::Unavailable("the cluster has no founding ID yet".to_owned()))
    }

    /// Returns the identity under which this cluster owns its store, from a recent check.
    #[boxed]
    pub async fn store_owner(&self) -> Result<Owner, StoreError> {
        self.owner_in(&self.recent_store().await?)
    }

    /// Returns the [ID](StoreRecord::id) of this broker's store, from a recent check.
    #[boxed]
    pub async fn store_id(&self) -> Result<u32, StoreError> {
        Ok(self.recent_store().await?.id)
    }

    /// Returns this cluster's identity in a store that it owns.
    pub fn owner_in(self, store: &StoreRecord) -> Result<Owner, StoreError> {
        Ok(Owner {
            founding_id: self.founding_id()?.to_bytes(),
            generation: store.generation,
        })
    }

    /// Reads `store` and checks that it names this cluster. An unused prefix becomes this cluster's,
    /// and so does the store of a quorum that it has lost.
    #[boxed]
    pub async fn verify_store(&self) -> Result<StoreRecord, StoreError> {
        let verified = Box::pin(self.read_own_store()).await;
        let rejection = match &verified {
            Ok(_) => None,
            Err(StoreError::Rejected(reason)) => Some(reason.clone()),
            Err(StoreError::Unavailable(_)) => return verified,
        };
        self.state().ownership.rejection.replace(rejection);
        verified
    }

    /// Returns why this shard's last check rejected the store.
    pub fn store_rejection(self) -> Option<String> {
        self.state().ownership.rejection.borrow().clone()
    }

    /// Returns why snapshots or purges currently fail. Only shard 0 knows.
    pub fn backup_failure(self) -> Option<String> {
        self.state().ownership.backup_failure.borrow().clone()
    }

    /// Sets the result of [`Self::backup_failure`].
    pub fn set_backup_failure(self, failure: Option<String>) {
        self.state().ownership.backup_failure.replace(failure);
    }

    async fn recent_store(self) -> Result<StoreRecord, StoreError> {
        let is_recent = |_: &StoreRecord, age| age < OWNER_LIFETIME;
        self.state()
            .ownership
            .store
            .run(is_recent, self.verify_store())
            .await
    }

    async fn read_own_store(self) -> Result<StoreRecord, StoreError> {
        let (bucket, founding_id) = (self.require_bucket()?, self.founding_id()?.to_string());
        let mut stored = document::read(&*bucket, keys::STORE).await?;
        if stored.is_none() {
            let directories = bucket.list("").await?.directories;
            let is_used = self.state().ownership.has_seen_store.get()
                || directories
                    .iter()
                    .any(|it| it == keys::TOPICS || it == "cluster");
            let create = |stored: Option<&StoreRecord>| {
                Ok((stored.is_none() && !is_used).then(|| StoreRecord {
                    founding: founding_id.clone(),
                    cluster_id: self.shard.cluster_id().to_owned(),
                    generation: 1,
                    restoring: None,
                    id: random() as u32,
                }))
            };
            stored = document::update(&*bucket, keys::STORE, create).await?;
        }
        let Some(mut store) = stored else {
            let reason =
                "the store has been used, but the object `store` that names its owner is missing";
            return Err(StoreError::Rejected(reason.to_owned()));
        };
        self.state().ownership.has_seen_store.set(true);
        let former_ids = self.shard.metadata().cluster().former_founding_ids();
        if former_ids.iter().any(|it| it.to_string() == store.founding) {
            store = take_over_store(&*bucket, store, &founding_id).await?;
        }
        if store.founding != founding_id {
            return Err(StoreError::Rejected(format!(
                "the store belongs to another cluster (ID {}, founding ID {}); use another prefix in \
                 remote.storage.url, or restore that cluster with `millctl storage restore-cluster`",
                store.cluster_id.escape_debug(),
                store.founding.escape_debug()
            )));
        }
        Ok(store)
    }
}

/// Takes the store over from the quorum that this cluster has lost. Returns `store` as it is then.
async fn take_over_store(
    bucket: &dyn Bucket,
    previous_record: StoreRecord,
    founding_id: &str,
) -> Result<StoreRecord, StoreError> {
    let next = StoreRecord {
        founding: founding_id.to_owned(),
        generation: previous_record.generation.saturating_add(1),
        ..previous_record.clone()
    };
    let change =
        |stored: Option<&StoreRecord>| Ok((stored == Some(&previous_record)).then(|| next.clone()));
    let stored = document::update(bucket, keys::STORE, change).await?;
    let stored = stored.ok_or(BucketError::NotFound)?;
    if stored == next
        && next.restoring.is_none()
        && let Err(error) =
            copy_snapshots(bucket, previous_record.generation, next.generation).await
    {
        millrace_log::warn!(%error, "cannot copy the snapshots of the former quorum in remote storage");
    }
    Ok(stored)
}

/// Copies the snapshots that a generation lacks, because its coordinators may be offline for long.
async fn copy_snapshots(bucket: &dyn Bucket, from: u64, to: u64) -> Result<(), BucketError> {
    let (from, to) = (keys::cluster(from), keys::cluster(to));
    let offsets = bucket.list(&format!("{from}/offsets")).await?.objects;
    let offsets = offsets.iter().map(|name| format!("offsets/{name}"));
    for name in offsets.chain(["metadata".to_owned()]) {
        let (source, target) = (format!("{from}/{name}"), format!("{to}/{name}"));
        let copy = async {
            let bytes = bucket.get(&source, None, Priority::Upload).await?.bytes;
            bucket.put(&target, vec![bytes], Condition::Absent).await
        };
        match copy.await {
            Ok(_) | Err(BucketError::NotFound | BucketError::ConditionFailed) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// A check that one task runs at a time, and whose result the others reuse.
pub(super) struct SharedCheck<T> {
    last: RefCell<Option<(Result<T, StoreError>, Instant)>>,
    is_running: Cell<bool>,
    finished: Notify,
}

impl<T> Default for SharedCheck<T> {
    fn default() -> Self {
        Self {
            last: RefCell::new(None),
            is_running: Cell::new(false),
            finished: Notify::default(),
        }
    }
}

impl<T: Clone> SharedCheck<T> {
    /// Returns the last result if `is_valid` accepts it at its age, and otherwise runs `check`.
    pub(super) async fn run(
        &self,
        is_valid: impl Fn(&T, Duration) -> bool,
        check: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        while self.is_running.get() {
            self.finished.notified().await;
        }
        match &*self.last.borrow() {
            Some((Ok(value), at)) if is_valid(value, elapsed(*at)) => return Ok(value.clone()),
            Some((Err(error), at)) if elapsed(*at) < FAILURE_LIFETIME => return Err(error.clone()),
            _ => {}
        }
        self.is_running.set(true);
        let _guard = RunGuard(self);
        let result = check.await;
        self.last.replace(Some((result.clone(), now())));
        result
    }
}

/// Wakes the waiting tasks when a check ends or is cancelled.
struct RunGuard<'a, T>(&'a SharedCheck<T>);

impl<T> Drop for RunGuard<'_, T> {
    fn drop(&mut self) {
        self.0.is_running.set(false);
        self.0.finished.notify();
    }
}
