//! A shard's access to object stores, with the settings and quotas of tiered storage.

use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use millrace_runtime::{now, sleep};
use millrace_tier::{Bucket, StoreStatus};

use super::Tiering;

const COPY_RATE: &str = "remote.log.manager.copy.max.bytes.per.second";
const FETCH_RATE: &str = "remote.log.manager.fetch.max.bytes.per.second";

/// The interval at which a task that waits for a quota checks whether the rate has changed.
const QUOTA_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The object stores of a shard.
pub struct Stores {
    /// The cluster's own store.
    pub own: Option<Rc<dyn Bucket>>,
    /// The read-only stores, by name.
    pub sources: Vec<(String, Rc<dyn Bucket>)>,
    /// Returns the status of each store.
    pub statuses: Box<dyn Fn() -> Vec<StoreStatus>>,
    pub quotas: Arc<StoreQuotas>,
}

/// The usage of the upload and read quotas (KIP-956), shared by all shards.
#[derive(Debug, Default)]
pub struct StoreQuotas {
    copy: Mutex<Debt>,
    fetch: Mutex<Debt>,
}

/// The current broker settings of tiered storage.
#[derive(Clone, Copy, Debug)]
pub struct TierSettings {
    /// `remote.storage.upload.interval.ms`
    pub upload_interval: Duration,
    /// `remote.storage.object.bytes`
    pub object_bytes: usize,
    /// `remote.storage.commit.interval.ms`
    pub commit_interval: Duration,
    /// `remote.storage.delete.delay.ms`
    pub trash_grace: Duration,
    /// `remote.storage.deleted.topic.retention.ms`
    pub deleted_topic_grace: Duration,
    /// `remote.storage.snapshot.interval.ms`
    pub snapshot_interval: Duration,
    /// `remote.storage.poll.interval.ms`
    pub poll_interval: Duration,
    /// `remote.storage.read.timeout.ms`
    pub read_timeout: Duration,
    /// `remote.fetch.max.wait.ms`
    pub fetch_max_wait: Duration,
    /// `remote.list.offsets.request.timeout.ms`
    pub list_offsets_timeout: Duration,
}

impl Tiering<'_> {
    /// Returns the cluster's own store, if this broker has one.
    pub fn bucket(self) -> Option<Rc<dyn Bucket>> {
        self.state().stores.own.clone()
    }

    /// Returns the read-only store with this name in `remote.storage.sources`.
    pub fn source_bucket(self, name: &str) -> Option<Rc<dyn Bucket>> {
        let source = self
            .state()
            .stores
            .sources
            .iter()
            .find(|(it, _)| it == name);
        source.map(|(_, bucket)| Rc::clone(bucket))
    }

    /// Returns the broker-wide status of each store, the cluster's own first.
    pub fn store_statuses(self) -> Vec<StoreStatus> {
        (self.state().stores.statuses)()
    }

    /// Returns the settings of tiered storage, which can change while the broker runs.
    pub fn settings(self) -> TierSettings {
        let config = self.shard.config();
        let dynamic = |name| {
            self.shard
                .metadata()
                .broker_setting(name)
                .map(Duration::from_millis)
        };
        TierSettings {
            upload_interval: config.remote_upload_interval.0,
            object_bytes: config.remote_object_bytes.as_usize(),
            commit_interval: config.remote_commit_interval.0,
            trash_grace: config.remote_delete_delay.0,
            deleted_topic_grace: config.remote_deleted_topic_retention.0,
            snapshot_interval: config.remote_snapshot_interval.0,
            poll_interval: config.remote_poll_interval.0,
            read_timeout: config.remote_read_timeout.0,
            fetch_max_wait: dynamic("remote.fetch.max.wait.ms")
                .unwrap_or(config.remote_fetch_max_wait.0),
            list_offsets_timeout: dynamic("remote.list.offsets.request.timeout.ms")
                .unwrap_or(config.remote_list_offsets_timeout.0),
        }
    }

    /// Waits until the broker's quota allows an upload, and charges it.
    pub async fn copy_quota(self, bytes: u64) {
        self.charge_store_quota(&self.state().stores.quotas.copy, COPY_RATE, bytes)
            .await;
    }

    /// Waits until the broker's quota allows a read from a store, and charges it.
    pub async fn fetch_quota(self, bytes: u64) {
        self.charge_store_quota(&self.state().stores.quotas.fetch, FETCH_RATE, bytes)
            .await;
    }

    async fn charge_store_quota(self, debt: &Mutex<Debt>, setting: &str, bytes: u64) {
        let Some(mut rate) = self.store_rate(setting) else {
            return;
        };
        let debt = || debt.lock().unwrap_or_else(PoisonError::into_inner);
        let turn = debt().charge(now(), rate, bytes);
        loop {
            let Some(wait) = debt().wait(now(), rate, turn) else {
                return;
            };
            sleep(wait.min(QUOTA_CHECK_INTERVAL)).await;
            match self.store_rate(setting) {
                Some(current) => rate = current,
                None => return debt().clear(),
            }
        }
    }

    /// Returns a quota in bytes per second, or `None` if it is unlimited.
    fn store_rate(self, setting: &str) -> Option<u64> {
        let configured = || {
            self.shard
                .config()
                .settings_of_kafka
                .get(setting)?
                .parse()
                .ok()
        };
        let rate = self
            .shard
            .metadata()
            .broker_setting(setting)
            .or_else(configured);
        rate.filter(|rate| (1..i64::MAX as u64).contains(rate))
    }
}

/// Admits requests in order, each when the rate has paid for all earlier ones.
#[derive(Debug, Default)]
struct Debt {
    /// Both totals are in billionths of a byte, so that no interval is rounded away.
    charged: u128,
    paid: u128,
    updated_at: Option<Instant>,
}

impl Debt {
    /// Adds a request, and returns the value of `paid` at which it may start.
    fn charge(&mut self, now: Instant, rate: u64, bytes: u64) -> u128 {
        self.pay(now, rate);
        let turn = self.charged;
        self.charged += u128::from(bytes) * 1_000_000_000;
        turn
    }

    fn wait(&mut self, now: Instant, rate: u64, turn: u128) -> Option<Duration> {
        self.pay(now, rate);
        let nanos = turn.saturating_sub(self.paid).div_ceil(rate.into());
        (nanos > 0).then(|| Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)))
    }

    fn clear(&mut self) {
        self.paid = self.charged;
    }

    fn pay(&mut self, now: Instant, rate: u64) {
        let elapsed = now.saturating_duration_since(self.updated_at.unwrap_or(now));
        self.updated_at = self.updated_at.max(Some(now));
        self.paid = self
            .charged
            .min(self.paid + elapsed.as_nanos() * u128::from(rate));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_start_in_order_at_the_current_rate() {
        let (mut debt, start, second) = (Debt::default(), now(), Duration::from_secs(1));
        let turns = [200, 100, 100].map(|bytes| debt.charge(start, 100, bytes));
        let waits = turns.map(|turn| debt.wait(start, 100, turn));
        assert_eq!(waits, [None, Some(2 * second), Some(3 * second)]);
        assert_eq!(debt.wait(start + second, 300, turns[2]), None);

        let idle = start + 1000 * second;
        let turns = [100, 100].map(|bytes| debt.charge(idle, 100, bytes));
        assert_eq!(debt.wait(idle, 100, turns[1]), Some(second));
    }
}
