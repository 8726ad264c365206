//! Logs the certificates that have expired or soon will, once a day and when they expire.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_latency::CertificateExpiry;

const DAY_SECONDS: i64 = 86_400;

/// The whole days that each certificate had left at the last check.
#[derive(Default)]
pub(super) struct ExpiryLog(BTreeMap<String, i64>);

impl ExpiryLog {
    /// Logs what is due, and returns the time until the next check. Times are Unix seconds.
    pub(super) fn check(&mut self, expiries: Vec<(String, i64)>, now: i64) -> Duration {
        let mut next = DAY_SECONDS;
        for (name, expires_at) in expiries {
            let (seconds, days) = (expires_at - now, (expires_at - now).div_euclid(DAY_SECONDS));
            next = next.min(seconds.rem_euclid(DAY_SECONDS) + 1);
            let is_due = self.0.insert(name.clone(), days) != Some(days);
            match CertificateExpiry::new(name, seconds).filter(|_| is_due) {
                Some(expiry) if expiry.has_expired() => tracing::error!("{expiry}"),
                Some(expiry) => tracing::warn!("{expiry}"),
                None => {}
            }
        }
        Duration::from_secs(next.unsigned_abs())
    }
}
