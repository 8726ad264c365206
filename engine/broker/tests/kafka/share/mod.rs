//! Tests share groups with raw requests.

mod acknowledgements;
mod cluster;
pub(crate) mod consumer;
mod dead_letters;
mod fetch;
mod min_bytes;
mod sessions;
