//! Random identifiers.

use std::io;

use millrace_model::{ClusterId, IncarnationId, TopicId};
use millrace_runtime::random_bits;

/// Generates a topic ID.
///
/// # Errors
/// The system's random number generator fails.
pub fn random_topic_id() -> io::Result<TopicId> {
    random_bits().map(TopicId)
}

/// Generates a cluster ID.
///
/// # Errors
/// The system's random number generator fails.
pub fn random_cluster_id() -> io::Result<ClusterId> {
    random_bits().map(ClusterId)
}

/// Generates an incarnation ID, which identifies one run of the process.
///
/// # Errors
/// The system's random number generator fails.
pub fn random_incarnation() -> io::Result<IncarnationId> {
    random_bits().map(IncarnationId)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn generated_values_differ() {
        assert_ne!(random_topic_id().unwrap(), random_topic_id().unwrap());
    }
}
