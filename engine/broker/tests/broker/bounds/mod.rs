//! Tests that memory stays within its budgets and that large requests do not block a shard.

mod listings;
mod pressure;
mod receive_buffer;
