//! The state that the controller core holds for each of its duties.
//!
//! The logic of a duty is in the top-level module of the same name, and only that module accesses
//! the fields of its state.
//!
//! **Invariant:** nothing here imports the core or the modules that extend it.

pub(crate) mod balancing;
pub(crate) mod condition;
pub(crate) mod foundings;
pub(crate) mod leader;
pub(crate) mod leader_discovery;
pub(crate) mod lifecycle;
pub(crate) mod overload;
pub(crate) mod pending_changes;
pub(crate) mod port_probes;
pub(crate) mod replies;

use millrace_model::Timestamp;

/// Returns `now` plus `ms` milliseconds, saturating.
pub(crate) fn add_ms(now: Timestamp, ms: u64) -> Timestamp {
    Timestamp(now.0.saturating_add(i64::try_from(ms).unwrap_or(i64::MAX)))
}
