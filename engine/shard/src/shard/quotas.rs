//! Client quotas on this broker and their current usage.
//!
//! If no quotas are configured, a shard needs a single check. Otherwise, a client's connections on
//! a shard spend from one [`Meter`], which synchronizes ten times per second with an account shared
//! by all shards of the broker.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::{Rc, Weak};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use millrace_replication::cluster::{Changed, Cluster};
use millrace_security::quota::{Account, Allowance, Bursts, Limit, Quota, QuotaScope, Quotas};

use super::Shard;
use crate::notice::{Notified, Notify};

/// The number of accounts at which unused ones are first swept.
const INITIAL_SWEEP_THRESHOLD: usize = 1_000;

/// The user name of unauthenticated clients in quotas, as in Kafka.
const ANONYMOUS_USER: &str = "ANONYMOUS";

/// The quota accounts of a broker. The quota determines which clients share an account.
#[derive(Debug, Default)]
pub struct Accounts {
    started_at: OnceLock<Instant>,
    open: Mutex<OpenAccounts>,
    /// When the last delay by each kind of quota ends, or zero if there was none.
    throttled_until_ms: [AtomicU64; Quota::ALL.len()],
    /// The clients that each kind of quota delayed last.
    throttled_clients: Mutex<BTreeMap<Quota, Arc<QuotaScope>>>,
}

type Key = (Quota, QuotaScope);

#[derive(Debug, Default)]
struct OpenAccounts {
    accounts: BTreeMap<Key, Arc<Mutex<Account>>>,
    /// The number of accounts that triggers the next sweep.
    sweep_at: usize,
}

/// A handle to an account.
#[derive(Clone, Debug)]
pub struct SharedAccount {
    accounts: Arc<Accounts>,
    account: Arc<Mutex<Account>>,
}

/// A shard's local allowance from an account, shared by its connections.
#[derive(Debug)]
pub struct Meter {
    quota: Quota,
    clients: Arc<QuotaScope>,
    account: SharedAccount,
    allowance: RefCell<Allowance>,
}

/// The quotas that apply to one client.
#[derive(Debug)]
pub struct ClientQuotas {
    /// The quota set that these were resolved from.
    quota_set: Rc<Quotas>,
    /// Produced bytes.
    pub produced: Option<Rc<Meter>>,
    /// Consumed bytes, and the rate in bytes per second.
    pub consumed: Option<(Rc<Meter>, f64)>,
    /// Shard time, in seconds multiplied by 100, because the quota is a percentage.
    pub time: Option<Rc<Meter>>,
    /// Partitions created and deleted.
    pub mutations: Option<SharedAccount>,
}

/// A shard's view of the quotas and its meters.
pub struct ShardQuotas {
    accounts: Arc<Accounts>,
    /// `None` if no quotas are configured.
    quota_set: RefCell<Option<Rc<Quotas>>>,
    bursts: Cell<Bursts>,
    meters: RefCell<BTreeMap<Key, Weak<Meter>>>,
    changed: Notify,
}

impl Accounts {
    /// Returns milliseconds on a clock shared by all shards.
    fn now_ms(&self) -> u64 {
        let started_at = *self.started_at.get_or_init(millrace_runtime::now);
        let elapsed = millrace_runtime::now().saturating_duration_since(started_at);
        u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
    }

    fn open(self: &Arc<Self>, quota: Quota, limit: &Limit, bursts: Bursts) -> SharedAccount {
        let (now, burst_ms) = (self.now_ms(), bursts.of(quota));
        let mut open = lock(&self.open);
        let key = (quota, limit.shared_by.clone());
        let account = match open.accounts.get(&key) {
            Some(existing) => {
                lock(existing).set_limit(now, limit.amount, burst_ms);
                Arc::clone(existing)
            }
            None => {
                open.sweep(now);
                let account = Arc::new(Mutex::new(Account::new(now, limit.amount, burst_ms)));
                open.accounts.insert(key, Arc::clone(&account));
                account
            }
        };
        SharedAccount {
            accounts: Arc::clone(self),
            account,
        }
    }
}

impl OpenAccounts {
    /// Occasionally removes accounts that are unused and have no debt. Clients choose their ids, so
    /// the map would otherwise grow without bound.
    fn sweep(&mut self, now_ms: u64) {
        if self.accounts.len() < self.sweep_at.max(INITIAL_SWEEP_THRESHOLD) {
            return;
        }
        self.accounts
            .retain(|_, account| Arc::strong_count(account) > 1 || !lock(account).is_full(now_ms));
        self.sweep_at = 2 * self.accounts.len();
    }
}

/// Ignores poisoning: these locks guard only arithmetic, which does not panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SharedAccount {
    /// Returns how long it takes to get back within the quota.
    pub fn throttle_time(&self) -> Duration {
        let now = self.accounts.now_ms();
        Duration::from_millis(lock(&self.account).owed_ms(now))
    }

    pub fn spend(&self, amount: f64) {
        let now = self.accounts.now_ms();
        lock(&self.account).spend(now, amount);
    }
}

impl Meter {
    /// Returns how long a client must wait before it spends more.
    pub fn throttle_time(&self) -> Duration {
        let now = self.account.accounts.now_ms();
        let mut allowance = self.allowance.borrow_mut();
        let Some(renewal) = allowance.due(now) else {
            return Duration::ZERO;
        };
        let grant = lock(&self.account.account).grant(now, renewal);
        allowance.renew(now, grant);
        if grant.wait_ms > 0 {
            let until = &self.account.accounts.throttled_until_ms[self.quota as usize];
            until.fetch_max(now.saturating_add(grant.wait_ms), Ordering::Relaxed);
            lock(&self.account.accounts.throttled_clients)
                .insert(self.quota, Arc::clone(&self.clients));
        }
        Duration::from_millis(grant.wait_ms)
    }

    /// Spends `amount`, even if that exceeds the allowance.
    pub fn spend(&self, amount: f64) {
        self.allowance.borrow_mut().spend(amount);
    }
}

impl ClientQuotas {
    /// Returns whether any quota applies to the client.
    pub fn has_any(&self) -> bool {
        let is_measured = self.produced.is_some() || self.consumed.is_some() || self.time.is_some();
        is_measured || self.mutations.is_some()
    }
}

impl ShardQuotas {
    pub(super) fn new(accounts: Arc<Accounts>, bursts: Bursts) -> Self {
        Self {
            accounts,
            bursts: Cell::new(bursts),
            quota_set: RefCell::default(),
            meters: RefCell::default(),
            changed: Notify::default(),
        }
    }

    /// Returns whether any quotas are configured.
    pub fn is_configured(&self) -> bool {
        self.quota_set.borrow().is_some()
    }

    /// Returns the kinds of quota that have delayed a client of this broker since the quotas last
    /// changed, each with the milliseconds since its last delay ended.
    pub fn throttled_ms_ago(&self) -> BTreeMap<String, u64> {
        let now = self.accounts.now_ms();
        let throttled = Quota::ALL.into_iter().filter_map(|quota| {
            let until = self.accounts.throttled_until_ms[quota as usize].load(Ordering::Relaxed);
            (until > 0).then(|| (quota.name().to_owned(), now.saturating_sub(until)))
        });
        throttled.collect()
    }

    /// Describes the clients that each kind of quota delayed last.
    pub fn throttled_clients(&self) -> BTreeMap<String, String> {
        let describe = |clients: &QuotaScope| match clients {
            QuotaScope::User(user) => format!("user {user:?}"),
            QuotaScope::Client(client) => format!("client {client:?}"),
            QuotaScope::UserClient(user, client) => format!("client {client:?} of user {user:?}"),
            QuotaScope::Address(address) => format!("address {address}"),
        };
        let by_quota = lock(&self.accounts.throttled_clients);
        by_quota
            .iter()
            .map(|(quota, it)| (quota.name().to_owned(), describe(it)))
            .collect()
    }

    /// Resolves when the quotas change.
    pub fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Returns whether a client's cached quotas are still current.
    pub fn are_current(&self, quotas: &ClientQuotas) -> bool {
        let quota_set = self.quota_set.borrow();
        quota_set
            .as_ref()
            .is_some_and(|quota_set| Rc::ptr_eq(quota_set, &quotas.quota_set))
    }

    /// Resolves a client's quotas, which may be cached while they are current. Returns `None` if no
    /// quotas are configured.
    pub fn of_client(&self, user: Option<&str>, client_id: &str) -> Option<ClientQuotas> {
        let quota_set = self.quota_set.borrow().clone()?;
        let user = user.unwrap_or(ANONYMOUS_USER);
        let limit = |quota| quota_set.client_limit(quota, user, client_id);
        let meter = |quota| limit(quota).map(|limit| (self.meter(quota, &limit), limit.amount));
        let mutations = limit(Quota::ControllerMutations);
        Some(ClientQuotas {
            produced: meter(Quota::ProducerBytes).map(|(meter, _)| meter),
            consumed: meter(Quota::ConsumerBytes),
            time: meter(Quota::RequestTime).map(|(meter, _)| meter),
            mutations: mutations.map(|limit| self.open(Quota::ControllerMutations, &limit)),
            quota_set,
        })
    }

    /// Returns the connection rate account for an address.
    pub fn of_address(&self, address: IpAddr) -> Option<SharedAccount> {
        let limit = self.quota_set.borrow().as_ref()?.address_limit(address)?;
        Some(self.open(Quota::ConnectionRate, &limit))
    }

    /// Returns how many seconds of a connection rate may arrive at once.
    pub fn connection_burst(&self) -> Duration {
        Duration::from_millis(self.bursts.get().of(Quota::ConnectionRate))
    }

    fn open(&self, quota: Quota, limit: &Limit) -> SharedAccount {
        self.accounts.open(quota, limit, self.bursts.get())
    }

    fn meter(&self, quota: Quota, limit: &Limit) -> Rc<Meter> {
        // Open the account even if a meter exists, because the limit may have changed.
        let account = self.open(quota, limit);
        let mut meters = self.meters.borrow_mut();
        let key = (quota, limit.shared_by.clone());
        if let Some(existing) = meters.get(&key).and_then(Weak::upgrade) {
            return existing;
        }
        if meters.len().is_power_of_two() {
            meters.retain(|_, meter| meter.strong_count() > 0);
        }
        let meter = Rc::new(Meter {
            quota,
            account,
            clients: Arc::new(limit.shared_by.clone()),
            allowance: RefCell::default(),
        });
        meters.insert(key, Rc::downgrade(&meter));
        meter
    }

    fn reload(&self, cluster: &Cluster) {
        // A change ends all delays.
        for until in &self.accounts.throttled_until_ms {
            until.store(0, Ordering::Relaxed);
        }
        let has_any = cluster.quotas().len() > 0;
        self.quota_set
            .replace(has_any.then(|| Rc::new(Quotas::new(cluster))));
        self.changed.notify();
    }
}

/// Reloads the quotas from the current metadata and configuration.
pub(super) fn reload(shard: &Shard) {
    shard.quotas.bursts.set(shard.config().quota_bursts());
    shard.quotas.reload(&shard.metadata.cluster());
}

/// Returns whether a change affects quotas.
pub(super) fn affects_quotas(change: &Changed) -> bool {
    matches!(change, Changed::Quotas(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(user: usize, amount: f64) -> Limit {
        Limit {
            amount,
            shared_by: QuotaScope::User(user.to_string()),
        }
    }

    #[test]
    fn shards_share_a_quota_and_debt_survives_disconnects() {
        let accounts = Arc::<Accounts>::default();
        let bursts = Bursts {
            usage_ms: 10_000,
            mutations_ms: 11_000,
        };
        let shards = [0, 1].map(|_| ShardQuotas::new(Arc::clone(&accounts), bursts));
        let meters = || {
            shards
                .each_ref()
                .map(|shard| shard.meter(Quota::ProducerBytes, &limit(0, 10.0)))
        };
        let [first, other] = meters();
        assert!(Rc::ptr_eq(&first, &meters()[0]));
        assert_eq!(other.throttle_time(), Duration::ZERO);
        first.spend(1e6);
        assert!(first.throttle_time() > Duration::from_secs(90_000));
        drop((first, other));
        for user in 1..=2 * INITIAL_SWEEP_THRESHOLD {
            accounts.open(Quota::ProducerBytes, &limit(user, 10.0), bursts);
        }
        assert!(lock(&accounts.open).accounts.len() <= INITIAL_SWEEP_THRESHOLD + 1);
        let [_, other] = meters();
        assert!(other.throttle_time() > Duration::from_secs(90_000));
    }
}
