//! How much clients may use, and how long they wait who use more (KIP-13, KIP-124, KIP-219, KIP-546, KIP-599, KIP-612).
//!
//! A quota is for a user, a client id, both, or an address ([`Quotas`] finds which counts). What is used is paid from an [`Account`]
//! that earns as much a second; whoever has spent more waits until it is paid.
//!
//! The connections of one user are on several shards. No shard looks at a shared counter on the way of a batch: each spends an
//! [`Allowance`] of 100 ms, which it gets from the account.
//!
//! All of it is arithmetic; the time is an argument, in milliseconds of a clock that only goes forward.

mod account;
mod entity;
mod filter;
mod limits;

pub use account::{ALLOWANCE_MS, Account, Allowance, Grant, Renewal};
pub use entity::{altered_quotas, quota_entity, told_entity};
pub use filter::QuotaFilter;
pub use limits::{Limit, Quota, Quotas, SharedBy};
