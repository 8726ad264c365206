//! A per-connection cache of authorization decisions. With it, a batch costs one version comparison
//! and one lookup by topic id.

use std::collections::HashMap;

use millrace_model::TopicId;
use millrace_replication::cluster::Operation;

use super::{Resource, Rules, RulesVersion, Subject};

/// Maximum topics cached per connection. Clients that use more, such as mirrors, fall back to the
/// rules.
const MAX_TOPICS: usize = 1_000;

/// A connection's cached topic permissions, valid while the rules are unchanged. It belongs to one
/// principal and address.
#[derive(Debug, Default)]
pub struct PermissionCache {
    version: Option<RulesVersion>,
    topics: HashMap<TopicId, CachedOperations>,
}

/// Bit sets of the operations that were checked and of those that are allowed.
#[derive(Clone, Copy, Debug, Default)]
struct CachedOperations {
    checked: u16,
    allowed: u16,
}

impl PermissionCache {
    /// Like [`Rules::allows`] for an existing topic, but cached.
    pub fn allows(
        &mut self,
        rules: &Rules,
        subject: Subject<'_>,
        operation: Operation,
        id: TopicId,
        name: &str,
    ) -> bool {
        if self.version != Some(rules.version()) {
            self.version = Some(rules.version());
            self.topics.clear();
        }
        let bit = 1 << operation.number();
        if let Some(cached) = self
            .topics
            .get(&id)
            .filter(|cached| cached.checked & bit != 0)
        {
            return cached.allowed & bit != 0;
        }
        if self.topics.len() >= MAX_TOPICS {
            self.topics.clear();
        }
        let is_allowed = rules.allows(subject, operation, Resource::topic(name));
        let cached = self.topics.entry(id).or_default();
        cached.checked |= bit;
        cached.allowed |= if is_allowed { bit } else { 0 };
        is_allowed
    }
}
