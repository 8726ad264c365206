//! The fuzz bodies of the crates, each with valid inputs to start from.

mod console;
mod coordinators;
mod kafka;
mod model;
mod net;
mod queues;
mod security;
mod storage;
mod tier;
mod wire;
mod wire_groups;

use super::Target;

/// Returns all targets.
#[must_use]
pub fn targets() -> Vec<Target> {
    [
        model::targets(),
        wire::targets(),
        storage::targets(),
        tier::targets(),
        queues::targets(),
        kafka::targets(),
        coordinators::targets(),
        net::targets(),
        security::targets(),
        console::targets(),
    ]
    .concat()
}
