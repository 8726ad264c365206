//! Tiered storage on a shard.

pub mod descriptor;
pub mod document;
pub(super) mod leader_recovery;
mod local_starts;
pub mod ownership;
pub(super) mod uploads;
