//! A quota shared by connections on several shards.
//!
//! The broker keeps one [`Account`] per quota. Each shard with such connections spends from a local
//! [`Allowance`] without synchronization, and settles with the account when the allowance is used
//! up or 100 ms old. Overspending becomes a debt of the account. Over time the shards therefore
//! stay within the quota, however the connections are distributed.
//!
//! Rare events, such as a new topic or connection, are charged to the account directly.

/// How long an allowance is valid.
pub const ALLOWANCE_MS: u64 = 100;

/// Older debt beyond this much of the quota is dropped when more is spent. The first request of a connection is always served, so
/// a client that reconnects instead of waiting would otherwise build up a debt that outlasts it by hours.
const MAX_CARRIED_DEBT_MS: u64 = 300_000;

/// An allowance granted to a shard.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Grant {
    /// The amount that the shard may spend.
    pub amount: f64,
    /// If the amount is zero, how long the shard must wait before it asks again.
    pub wait_ms: u64,
}

/// A token bucket shared by all shards of a broker.
#[derive(Clone, Copy, Debug)]
pub struct Account {
    rate: f64,
    /// The burst capacity, in milliseconds of the quota.
    burst_ms: u64,
    balance: f64,
    at_ms: u64,
}

/// The part of a quota that one shard may currently spend.
#[derive(Clone, Copy, Debug, Default)]
pub struct Allowance {
    remaining: f64,
    spent: f64,
    expires_ms: u64,
}

/// A shard's request to renew its allowance.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Renewal {
    /// The unused part of the last allowance, or the overspent amount if negative.
    pub returned: f64,
    /// The shard's estimate of what it will need.
    pub requested: f64,
}

impl Account {
    /// Creates a full account that earns `rate` per second, and holds the earnings of `burst_ms`.
    #[must_use]
    pub fn new(now_ms: u64, rate: f64, burst_ms: u64) -> Self {
        Self {
            rate,
            burst_ms,
            balance: rate * seconds(burst_ms),
            at_ms: now_ms,
        }
    }

    /// Changes the quota. What has been spent stays spent, so a client that is within a raised quota
    /// is not throttled.
    pub fn set_limit(&mut self, now_ms: u64, rate: f64, burst_ms: u64) {
        self.refill(now_ms);
        let previous_max = self.max_balance();
        (self.rate, self.burst_ms) = (rate, burst_ms);
        let added = (self.max_balance() - previous_max).max(0.0);
        self.balance = (self.balance + added).min(self.max_balance());
    }

    /// Settles a shard's last allowance and grants a new one. A grant is at most 100 ms of the
    /// quota, so that one shard cannot starve the others.
    pub fn grant(&mut self, now_ms: u64, renewal: Renewal) -> Grant {
        self.refill(now_ms);
        if renewal.returned < 0.0 {
            self.balance = self.balance.max(-self.rate * seconds(MAX_CARRIED_DEBT_MS));
        }
        self.balance += renewal.returned;
        let share = self.rate * seconds(ALLOWANCE_MS);
        let amount = self.balance.min(share).min(renewal.requested.max(0.0));
        if amount > 0.0 {
            self.balance -= amount;
            return Grant { amount, wait_ms: 0 };
        }
        Grant {
            amount: 0.0,
            // A balance of exactly zero grants nothing.
            wait_ms: self.debt_ms().saturating_add(1),
        }
    }

    /// Returns the time until the debt is repaid.
    pub fn owed_ms(&mut self, now_ms: u64) -> u64 {
        self.refill(now_ms);
        self.debt_ms()
    }

    /// Charges `amount`, even beyond the balance. The operation completes as a whole, and the next
    /// one waits for the debt.
    pub fn spend(&mut self, now_ms: u64, amount: f64) {
        self.refill(now_ms);
        self.balance -= amount;
    }

    /// Returns whether the account is full, and so equivalent to a new one.
    pub fn is_full(&mut self, now_ms: u64) -> bool {
        self.refill(now_ms);
        self.balance >= self.max_balance()
    }

    fn debt_ms(&self) -> u64 {
        whole_ms((-self.balance).max(0.0) / self.rate * 1_000.0)
    }

    fn max_balance(&self) -> f64 {
        self.rate * seconds(self.burst_ms)
    }

    fn refill(&mut self, now_ms: u64) {
        let accrued = self.rate * seconds(now_ms.saturating_sub(self.at_ms));
        self.balance = (self.balance + accrued).min(self.max_balance());
        self.at_ms = self.at_ms.max(now_ms);
    }
}

impl Allowance {
    /// Replaces the allowance with a new grant.
    pub fn renew(&mut self, now_ms: u64, grant: Grant) {
        *self = Self {
            remaining: grant.amount,
            spent: 0.0,
            expires_ms: now_ms + ALLOWANCE_MS,
        };
    }

    /// Charges `amount`, even beyond the allowance, because the records are already stored or sent.
    /// A renewal may be due afterwards.
    pub fn spend(&mut self, amount: f64) {
        self.remaining -= amount;
        self.spent += amount;
    }

    /// Returns a renewal request if the allowance is used up or has expired.
    #[must_use]
    pub fn due(&self, now_ms: u64) -> Option<Renewal> {
        let is_due = self.remaining <= 0.0 || now_ms >= self.expires_ms;
        is_due.then_some(Renewal {
            returned: self.remaining,
            // Request 50 % more than was spent, so that a growing load is not throttled, and at
            // least 1.
            requested: (self.spent * 1.5).max(1.0),
        })
    }
}

#[allow(clippy::cast_precision_loss, reason = "2^53 ms are 300,000 years")]
fn seconds(ms: u64) -> f64 {
    ms as f64 / 1_000.0
}

/// Rounds milliseconds up, because a client that returns slightly early would have to wait again.
#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "it is a time above zero, and a float that is too large becomes the largest integer"
)]
fn whole_ms(ms: f64) -> u64 {
    ms.ceil() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates shards with different batch sizes that share 1 MiB/s for a minute. Returns the
    /// fraction of the quota used.
    fn used(demands: &[f64]) -> f64 {
        const QUOTA: f64 = 1_048_576.0;
        let mut account = Account::new(0, QUOTA, 1_000);
        let mut shards = vec![(Allowance::default(), 0_u64); demands.len()];
        let mut used = 0.0;
        for now in 0..60_000 {
            for ((allowance, muted_until), demand) in shards.iter_mut().zip(demands) {
                // A batch every 7 ms, unless the connection is muted.
                if now < *muted_until || now % 7 != 0 {
                    continue;
                }
                if let Some(renewal) = allowance.due(now) {
                    let grant = account.grant(now, renewal);
                    allowance.renew(now, grant);
                    *muted_until = now + grant.wait_ms;
                    if grant.wait_ms > 0 {
                        continue;
                    }
                }
                allowance.spend(*demand);
                used += *demand;
            }
        }
        used / 60.0 / QUOTA
    }

    #[test]
    fn shards_use_the_quota_together_within_a_tenth_however_the_load_is_spread() {
        for demands in [
            &[100_000.0][..],
            &[100_000.0; 8],
            &[2_000_000.0, 10.0, 10.0],
            &[4_000.0, 4_000.0, 9_000.0],
        ] {
            let share = used(demands);
            assert!((0.9..=1.1).contains(&share), "{demands:?}: {share}");
        }
    }

    #[test]
    fn a_client_within_its_quota_is_never_throttled() {
        // 8 shards, 7 ms: 8 * 500 / 0.007 = 571,000 bytes a second.
        let share = used(&[500.0; 8]);
        assert!((0.54..0.55).contains(&share), "{share}");
    }

    #[test]
    fn the_reported_wait_is_enough_and_old_debt_is_bounded() {
        let mut account = Account::new(0, 1_000.0, 1_000);
        let mut wait_ms = |now, spent: f64| {
            let (returned, requested) = (-spent, 1.0);
            account
                .grant(
                    now,
                    Renewal {
                        returned,
                        requested,
                    },
                )
                .wait_ms
        };
        assert_eq!(wait_ms(0, 501_000.0), 500_001);
        assert_eq!(wait_ms(0, 0.0), 500_001);
        assert_eq!(wait_ms(500_001, 0.0), 0);
        let waits = [(); 9].map(|()| wait_ms(500_001, 100_000.0));
        assert_eq!(waits[8], 400_001);
    }

    /// With `controller_mutation_rate=1` (KIP-599).
    #[test]
    fn the_mutation_quota_paces_topic_creation() {
        let mut account = Account::new(0, 1.0, 11_000);
        let (mut now, mut rejected) = (0, 0);
        for _ in 0..50 {
            while let wait @ 1.. = account.owed_ms(now) {
                now += wait;
                rejected += 1;
            }
            account.spend(now, 1.0);
        }
        // The account started with 11, and one more topic may overdraw it.
        assert_eq!((now, rejected), (38_000, 38));
    }

    #[test]
    fn debt_is_repaid_at_the_current_quota() {
        let mut account = Account::new(0, 100.0, 1_000);
        assert!(account.is_full(0));
        account.spend(0, 1_100.0);
        assert_eq!(account.owed_ms(0), 10_000);
        account.set_limit(5_000, 500.0, 1_000);
        assert_eq!(account.owed_ms(5_000), 200);
        assert!(!account.is_full(6_199) && account.is_full(6_200));
    }

    #[test]
    fn a_burst_is_free_up_to_the_window() {
        let mut account = Account::new(0, 100.0, 10_000);
        account.spend(0, 1_000.0);
        assert_eq!(account.owed_ms(0), 0);
        // A long pause does not allow a larger burst.
        account.spend(60_000, 1_100.0);
        assert_eq!(account.owed_ms(60_000), 1_000);
    }
}
