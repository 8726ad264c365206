//! Forwards streams that arrive on a shard which does not own their partition.
//!
//! For clients, this path is slower and is counted in the metrics; a well-behaved one connects to
//! the owner.
//! The frames of all streams travel together in the rounds of the shard's exchange. Each stream has
//! its own flow control, so a slow partition or client delays no other stream.

mod consume;
mod produce;
pub(crate) mod replica;

pub(super) use consume::ConsumeLink;
pub(super) use produce::ProduceLink;
