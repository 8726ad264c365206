//! The tiered storage state of a topic, which its overrides determine.

use millrace_model::{TIERING_ACTIVATED, TIERING_ENABLE, TIERING_SOURCE};

use super::ClusterTopic;

impl ClusterTopic {
    /// Returns whether the topic keeps records in the cluster's own store.
    #[must_use]
    pub fn is_tiered(&self) -> bool {
        self.was_tiered() && self.override_of(TIERING_ENABLE) == Some("true")
    }

    /// Returns whether the topic is tiered or has been.
    #[must_use]
    pub fn was_tiered(&self) -> bool {
        self.override_of(TIERING_ACTIVATED).is_some() && self.remote_source().is_none()
    }

    /// Returns the name of the store that a read-only topic is read from.
    #[must_use]
    pub fn remote_source(&self) -> Option<&str> {
        self.override_of(TIERING_SOURCE)
    }

    pub(super) fn override_of(&self, name: &str) -> Option<&str> {
        let entry = self.overrides.iter().find(|entry| entry.name == name);
        entry.map(|entry| entry.value.as_str())
    }
}
