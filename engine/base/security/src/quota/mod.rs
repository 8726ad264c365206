//! Client quotas and throttling (KIP-13, KIP-124, KIP-219, KIP-546, KIP-599, KIP-612).
//!
//! A quota applies to a user, a client id, both, or an address; [`Quotas`] resolves which one.
//! Usage is charged to an [`Account`] that refills at the quota's rate. A client that overspends is
//! throttled until the debt is repaid.
//!
//! One user's connections can be on several shards. To avoid a shared counter on the data path,
//! each shard spends a 100 ms [`Allowance`] granted by the account.
//!
//! The module is pure arithmetic. The time is an argument, in monotonic milliseconds.

mod account;
mod entity;
mod filter;
mod limits;

pub use account::{ALLOWANCE_MS, Account, Allowance, Grant, Renewal};
pub use entity::{altered_quotas, entity_to_wire, quota_entity};
pub use filter::QuotaFilter;
pub use limits::{Bursts, Limit, Quota, QuotaScope, Quotas};
