//! Records logins, denied operations and changes in the log, the metrics and the audit file.
//!
//! Rejected clients retry immediately, some indefinitely. The log therefore gets one line per
//! minute for a repeated rejection, with a count, while the audit file (`trail`) gets a line for
//! each. The most recent changes are also kept in memory (`recent`).
//!
//! **Invariant:** no event contains a secret.

mod event;
mod recent;
mod trail;

use std::cell::RefCell;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_runtime::collections::HashMap;

use crate::clock;
use crate::metrics::{self, ShardMetrics, SourceRef, attribution};
use event::{Event, Kind, decision};

pub use event::{Origin, truncate};
pub use recent::Change;
pub use trail::AuditFile;

/// Minimum interval between two log lines for the same rejection.
const MIN_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum number of distinct rejections tracked. Above it, some are logged again early.
const MAX_TRACKED: usize = 1_000;

/// A shard's recorder of audit events.
#[derive(Debug)]
pub struct Audit {
    metrics: ShardMetrics,
    audit_file: Arc<AuditFile>,
    rejections: RefCell<RepeatedRejections>,
}

/// A login attempt.
#[derive(Clone, Copy, Debug)]
pub struct Attempt<'a> {
    /// The user name, if the client gave one.
    pub user: Option<&'a str>,
    pub address: IpAddr,
    pub protocol: &'static str,
    pub mechanism: &'static str,
}

/// An operation that was denied.
#[derive(Clone, Copy, Debug)]
pub struct DeniedOperation<'a> {
    pub operation: &'static str,
    pub resource: &'static str,
    pub name: &'a str,
}

/// The description of a change.
#[derive(Clone, Copy, Debug)]
pub struct ChangeKind {
    /// The log message.
    pub message: &'static str,
    pub operation: &'static str,
    pub resource: &'static str,
}

impl Audit {
    pub fn new(metrics: ShardMetrics, audit_file: Arc<AuditFile>) -> Self {
        Self {
            metrics,
            audit_file,
            rejections: RefCell::default(),
        }
    }

    /// Returns the number of events missing from the audit file, or `None` if no file is
    /// configured.
    pub fn lost(&self) -> Option<u64> {
        self.audit_file.lost()
    }

    /// Returns the recent changes made through this broker, newest first.
    pub fn recent_changes(&self) -> Vec<Change> {
        self.audit_file.recent.all()
    }

    /// Records a successful login.
    pub fn record_login(&self, attempt: Attempt<'_>) {
        let Attempt {
            user,
            address,
            mechanism,
            ..
        } = attempt;
        let (user, address) = (user.unwrap_or_default(), address.to_canonical());
        millrace_log::debug!(?user, %address, mechanism, "user authenticated");
        self.record_attempt(attempt, None);
    }

    /// Records a failed login.
    pub fn record_failed_login(&self, attempt: Attempt<'_>, reason: &dyn fmt::Display) {
        let (user, address) = (
            truncate(attempt.user.unwrap_or_default()),
            attempt.address.to_canonical(),
        );
        if let Some(times) = self.count_rejection(format!("{address} {user}")) {
            millrace_log::info!(?user, %address, %reason, times, "login refused");
        }
        // The user name is left out, because a mistyped one can be a password.
        let detail = attribution::failed_logins(attempt.mechanism);
        let source = SourceRef::client(None, address);
        self.metrics
            .attribute(metrics::Event::Rejection, &detail, source, 1);
        self.record_attempt(attempt, Some(reason));
    }

    fn record_attempt(&self, attempt: Attempt<'_>, rejected: Option<&dyn fmt::Display>) {
        let is_allowed = rejected.is_none();
        self.metrics.login(attempt.mechanism, is_allowed);
        if !self.audit_file.is_enabled() {
            return;
        }
        let name = attempt.user.map(|user| format!("User:{}", truncate(user)));
        let origin = Origin {
            principal: name.map(Into::into),
            address: Some(attempt.address.to_canonical()),
            protocol: Some(attempt.protocol),
            client_id: None,
        };
        self.audit_file.record(&Event {
            mechanism: Some(attempt.mechanism),
            decision: Some(decision(is_allowed)),
            reason: rejected.map(ToString::to_string),
            ..Event::new(Kind::Login, origin)
        });
    }

    /// Records a denied operation. `reason` is for the log, and `rule` describes the
    /// deciding access rule.
    pub fn record_denial(
        &self,
        by: &(impl fmt::Display + ?Sized),
        origin: Origin<'_>,
        denied: DeniedOperation<'_>,
        reason: &str,
        rule: impl FnOnce() -> String,
    ) {
        self.metrics.denied_operation(denied.resource);
        let name_of = |kind| {
            denied
                .resource
                .eq_ignore_ascii_case(kind)
                .then_some(denied.name)
        };
        let source = SourceRef {
            client_id: origin.client_id.as_deref(),
            address: origin.address,
            group: name_of("group"),
            topic: name_of("topic"),
            topic_id: None,
        };
        let detail = attribution::denied_operations(denied.resource);
        self.metrics
            .attribute(metrics::Event::Rejection, &detail, source, 1);
        let cause = truncate(reason);
        let from = origin.address;
        if let Some(times) = self.count_rejection(format!("{from:?} {cause}")) {
            millrace_log::info!(why = %cause, %by, times, "operation refused");
        }
        if self.audit_file.is_enabled() {
            self.audit_file.record(&Event {
                operation: Some(denied.operation),
                resource: Some(denied.resource),
                name: Some(truncate(denied.name)),
                decision: Some(decision(false)),
                rule: Some(rule()),
                ..Event::new(Kind::Refusal, origin)
            });
        }
    }

    /// Records a change.
    pub fn record_change(
        &self,
        by: &(impl fmt::Display + ?Sized),
        origin: Origin<'_>,
        kind: ChangeKind,
        what: &dyn fmt::Display,
    ) {
        millrace_log::info!(%what, %by, "{}", kind.message);
        self.audit_file.record_change(origin, kind, what);
    }

    /// Records changes in the audit file, but not in the log or among the recent changes. A slow
    /// file drops them before other changes.
    pub fn record_routine_changes(
        &self,
        origin: &Origin<'_>,
        kind: ChangeKind,
        descriptions: impl Iterator<Item = String>,
    ) {
        if self.audit_file.is_enabled() {
            for description in descriptions {
                self.audit_file.record(&Event {
                    has_priority: false,
                    ..change_event(origin.clone(), kind, description)
                });
            }
        }
    }

    fn count_rejection(&self, key: String) -> Option<u64> {
        let now = millrace_runtime::now();
        self.rejections.borrow_mut().count_occurrence(key, now)
    }
}

impl AuditFile {
    /// Records a change without logging it. Can be called outside a shard.
    pub fn record_change(
        &self,
        origin: Origin<'_>,
        kind: ChangeKind,
        description: &dyn fmt::Display,
    ) {
        let description = description.to_string();
        self.recent
            .record(clock::timestamp(), &origin, kind, &description);
        self.record(&change_event(origin, kind, description));
    }
}

fn change_event(origin: Origin<'_>, kind: ChangeKind, description: String) -> Event<'_> {
    Event {
        operation: Some(kind.operation),
        resource: Some(kind.resource),
        name: Some(description.into()),
        decision: Some(decision(true)),
        ..Event::new(Kind::Change, origin)
    }
}

/// An audit without a file and with metrics of its own, for tests.
impl Default for Audit {
    fn default() -> Self {
        let metrics = ShardMetrics::new(millrace_model::ShardId(0));
        Self::new(metrics, Arc::default())
    }
}

/// For each rejection, the time it was last logged and the number of occurrences since.
#[derive(Debug, Default)]
struct RepeatedRejections(HashMap<String, (Instant, u64)>);

impl RepeatedRejections {
    /// Counts an occurrence. If a log line is due, returns the number of occurrences since the last
    /// one.
    fn count_occurrence(&mut self, key: String, now: Instant) -> Option<u64> {
        if self.0.len() >= MAX_TRACKED {
            self.0.clear();
        }
        match self.0.get_mut(&key) {
            Some((logged_at, times))
                if now.saturating_duration_since(*logged_at) < MIN_LOG_INTERVAL =>
            {
                *times += 1;
                None
            }
            Some((logged_at, times)) => {
                *logged_at = now;
                Some(std::mem::take(times) + 1)
            }
            None => {
                self.0.insert(key, (now, 0));
                Some(1)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_events_are_logged_once_a_minute_with_a_count() {
        let (mut rejections, started_at) = (RepeatedRejections::default(), Instant::now());
        let mut count = |key: &str, seconds| {
            let now = started_at + Duration::from_secs(seconds);
            rejections.count_occurrence(key.to_owned(), now)
        };
        assert_eq!(count("a", 0), Some(1));
        assert_eq!(count("a", 1), None);
        assert_eq!(count("a", 59), None);
        assert_eq!(count("b", 59), Some(1));
        assert_eq!(count("a", 60), Some(3));
        assert_eq!(count("a", 61), None);
    }
}
