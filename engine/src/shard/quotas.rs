//! The quotas that count for clients on this broker, and what is left of them.
//!
//! Where nobody has a quota, a shard knows that by one look. Where somebody has, his connections on a shard spend from one [`Meter`],
//! which settles ten times a second with the account that all shards of the broker have in common.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::{Rc, Weak};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use millrace_replication::cluster::{Changed, Cluster};
use millrace_security::quota::{Account, Allowance, Limit, Quota, Quotas, SharedBy};

use super::Shard;
use crate::notice::{Notice, Notified};

/// Accounts that there may be before the first look for those that nobody needs any more.
const FIRST_SWEEP: usize = 1_000;

/// What quotas call a client that has not logged in, as in Kafka.
const NOBODY: &str = "ANONYMOUS";

/// The accounts of a broker. Who shares one is told by the quota.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    begun: OnceLock<Instant>,
    open: Mutex<Open>,
}

type Key = (Quota, SharedBy);

#[derive(Debug, Default)]
struct Open {
    accounts: BTreeMap<Key, Arc<Mutex<Account>>>,
    /// How many there may be before the next sweep.
    sweep_at: usize,
}

/// An account as who spends from it has it.
#[derive(Clone, Debug)]
pub(crate) struct SharedAccount {
    all: Arc<Accounts>,
    account: Arc<Mutex<Account>>,
}

/// What the connections of a shard spend together.
#[derive(Debug)]
pub(crate) struct Meter {
    account: SharedAccount,
    allowance: RefCell<Allowance>,
}

/// The quotas that count for one client.
#[derive(Debug)]
pub(crate) struct ClientQuotas {
    /// What they were found in.
    all: Rc<Quotas>,
    /// Bytes that it produces.
    pub(crate) produced: Option<Rc<Meter>>,
    /// Bytes that it consumes, and how many a second.
    pub(crate) consumed: Option<(Rc<Meter>, f64)>,
    /// Percents of a shard's time, in seconds.
    pub(crate) time: Option<Rc<Meter>>,
    /// Partitions that it creates and deletes.
    pub(crate) mutations: Option<SharedAccount>,
}

/// See the module's documentation.
pub(crate) struct ShardQuotas {
    accounts: Arc<Accounts>,
    /// None where nobody has any.
    all: RefCell<Option<Rc<Quotas>>>,
    meters: RefCell<BTreeMap<Key, Weak<Meter>>>,
    changed: Notice,
}

impl Accounts {
    /// Milliseconds of a clock that all shards have in common.
    fn now_ms(&self) -> u64 {
        let begun = *self.begun.get_or_init(millrace_runtime::now);
        let passed = millrace_runtime::now().saturating_duration_since(begun);
        u64::try_from(passed.as_millis()).unwrap_or(u64::MAX)
    }

    fn open(self: &Arc<Self>, quota: Quota, limit: &Limit) -> SharedAccount {
        let now = self.now_ms();
        let mut open = lock(&self.open);
        let key = (quota, limit.shared_by.clone());
        let account = match open.accounts.get(&key) {
            Some(known) => {
                lock(known).change(now, limit.amount);
                Arc::clone(known)
            }
            None => {
                open.sweep(now);
                let account = Arc::new(Mutex::new(Account::new(now, quota, limit.amount)));
                open.accounts.insert(key, Arc::clone(&account));
                account
            }
        };
        SharedAccount {
            all: Arc::clone(self),
            account,
        }
    }
}

impl Open {
    /// Forgets accounts that nobody has and that owe nothing, now and then: clients choose their names.
    fn sweep(&mut self, now_ms: u64) {
        if self.accounts.len() < self.sweep_at.max(FIRST_SWEEP) {
            return;
        }
        self.accounts
            .retain(|_, account| Arc::strong_count(account) > 1 || !lock(account).is_full(now_ms));
        self.sweep_at = 2 * self.accounts.len();
    }
}

/// Nobody panics while holding one: they guard arithmetic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SharedAccount {
    /// How long it takes until the quota has paid for what was spent beyond it.
    pub(crate) fn owed(&self) -> Duration {
        let now = self.all.now_ms();
        Duration::from_millis(lock(&self.account).owed_ms(now))
    }

    pub(crate) fn spend(&self, amount: f64) {
        let now = self.all.now_ms();
        lock(&self.account).spend(now, amount);
    }
}

impl Meter {
    /// How long whoever spends from it waits before more is spent.
    pub(crate) fn owed(&self) -> Duration {
        let now = self.account.all.now_ms();
        let mut allowance = self.allowance.borrow_mut();
        let Some(renewal) = allowance.due(now) else {
            return Duration::ZERO;
        };
        let grant = lock(&self.account.account).grant(now, renewal);
        allowance.renew(now, grant);
        Duration::from_millis(grant.wait_ms)
    }

    /// Spends, also what is not there.
    pub(crate) fn spend(&self, amount: f64) {
        self.allowance.borrow_mut().spend(amount);
    }
}

impl ClientQuotas {
    /// Whether any quota counts for the client.
    pub(crate) fn has_any(&self) -> bool {
        let is_measured = self.produced.is_some() || self.consumed.is_some() || self.time.is_some();
        is_measured || self.mutations.is_some()
    }
}

impl ShardQuotas {
    pub(super) fn new(accounts: Arc<Accounts>) -> Self {
        Self {
            accounts,
            all: RefCell::default(),
            meters: RefCell::default(),
            changed: Notice::default(),
        }
    }

    /// Whether anybody has a quota.
    pub(crate) fn exist(&self) -> bool {
        self.all.borrow().is_some()
    }

    /// Resolves when somebody has other quotas.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Whether these are still the quotas of their client.
    pub(crate) fn are_current(&self, quotas: &ClientQuotas) -> bool {
        let all = self.all.borrow();
        all.as_ref().is_some_and(|all| Rc::ptr_eq(all, &quotas.all))
    }

    /// Those that count for a client, to be kept while they are current. None where nobody has any.
    pub(crate) fn of_client(&self, user: Option<&str>, client_id: &str) -> Option<ClientQuotas> {
        let all = self.all.borrow().clone()?;
        let user = user.unwrap_or(NOBODY);
        let limit = |quota| all.of_client(quota, user, client_id);
        let meter = |quota| limit(quota).map(|limit| (self.meter(quota, &limit), limit.amount));
        let mutations = limit(Quota::ControllerMutations);
        Some(ClientQuotas {
            produced: meter(Quota::ProducerBytes).map(|(meter, _)| meter),
            consumed: meter(Quota::ConsumerBytes),
            time: meter(Quota::RequestTime).map(|(meter, _)| meter),
            mutations: mutations
                .map(|limit| self.accounts.open(Quota::ControllerMutations, &limit)),
            all,
        })
    }

    /// What new connections from an address are counted on.
    pub(crate) fn of_address(&self, address: IpAddr) -> Option<SharedAccount> {
        let limit = self.all.borrow().as_ref()?.of_address(address)?;
        Some(self.accounts.open(Quota::ConnectionRate, &limit))
    }

    fn meter(&self, quota: Quota, limit: &Limit) -> Rc<Meter> {
        // Also where there is a meter: the quota may be another one by now.
        let account = self.accounts.open(quota, limit);
        let mut meters = self.meters.borrow_mut();
        let key = (quota, limit.shared_by.clone());
        if let Some(known) = meters.get(&key).and_then(Weak::upgrade) {
            return known;
        }
        if meters.len().is_power_of_two() {
            meters.retain(|_, meter| meter.strong_count() > 0);
        }
        let meter = Rc::new(Meter {
            account,
            allowance: RefCell::default(),
        });
        meters.insert(key, Rc::downgrade(&meter));
        meter
    }

    fn learn(&self, cluster: &Cluster) {
        let has_any = cluster.quotas().len() > 0;
        self.all
            .replace(has_any.then(|| Rc::new(Quotas::new(cluster))));
        self.changed.notify();
    }
}

impl Shard {
    /// How much clients may use.
    pub(crate) fn quotas(&self) -> &ShardQuotas {
        &self.quotas
    }

    /// Takes up the quotas that the cluster has now.
    pub(super) fn learn_quotas(&self) {
        self.quotas.learn(&self.metadata.cluster());
    }
}

/// Whether a change is one of quotas.
pub(super) fn is_about_quotas(change: &Changed) -> bool {
    matches!(change, Changed::Quotas(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(user: usize, amount: f64) -> Limit {
        Limit {
            amount,
            shared_by: SharedBy::User(user.to_string()),
        }
    }

    #[test]
    fn shards_spend_from_one_account_and_a_debt_outlives_its_connections() {
        let accounts = Arc::<Accounts>::default();
        let shards = [0, 1].map(|_| ShardQuotas::new(Arc::clone(&accounts)));
        let meters = || {
            shards
                .each_ref()
                .map(|shard| shard.meter(Quota::ProducerBytes, &limit(0, 10.0)))
        };
        let [one, other] = meters();
        assert!(Rc::ptr_eq(&one, &meters()[0]));
        assert_eq!(other.owed(), Duration::ZERO);
        one.spend(1e6);
        assert!(one.owed() > Duration::from_secs(90_000));
        drop((one, other));
        for user in 1..=2 * FIRST_SWEEP {
            accounts.open(Quota::ProducerBytes, &limit(user, 10.0));
        }
        assert!(lock(&accounts.open).accounts.len() <= FIRST_SWEEP + 1);
        let [_, other] = meters();
        assert!(other.owed() > Duration::from_secs(90_000));
    }
}
