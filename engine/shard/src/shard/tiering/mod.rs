//! Tiered storage on a shard.

pub mod descriptor;
pub mod document;
pub mod ownership;
