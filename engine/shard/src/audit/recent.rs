//! An in-memory list of the most recent changes. Older changes are only in the audit file.

use std::collections::VecDeque;
use std::sync::Mutex;

use millrace_model::Timestamp;
use serde::{Deserialize, Serialize};

use super::trail::lock;
use super::{ChangeKind, Origin, truncate};

/// Number of changes retained.
const MAX_CHANGES: usize = 50;

/// A change and the principal that made it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub at_ms: i64,
    /// For example `User:alice`. `None` if the change was not made by a client.
    pub principal: Option<String>,
    pub address: Option<String>,
    /// A description of the change, without the resource name.
    #[serde(rename = "told")]
    pub message: String,
    pub operation: String,
    pub resource: String,
    pub name: String,
}

/// The most recent changes, shared by all shards of a broker.
#[derive(Debug, Default)]
pub(super) struct RecentChanges(Mutex<VecDeque<Change>>);

impl RecentChanges {
    pub(super) fn record(
        &self,
        at: Timestamp,
        origin: &Origin<'_>,
        kind: ChangeKind,
        description: &str,
    ) {
        let change = Change {
            at_ms: at.0,
            principal: origin.principal.as_deref().map(str::to_owned),
            address: origin.address.map(|address| address.to_string()),
            message: kind.message.to_owned(),
            operation: kind.operation.to_owned(),
            resource: kind.resource.to_owned(),
            name: truncate(description).into_owned(),
        };
        let mut changes = lock(&self.0);
        if changes.len() == MAX_CHANGES {
            changes.pop_front();
        }
        changes.push_back(change);
    }

    /// Returns all retained changes, newest first.
    pub(super) fn all(&self) -> Vec<Change> {
        lock(&self.0).iter().rev().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_changes_are_kept() {
        let recent = RecentChanges::default();
        let kind = ChangeKind {
            message: "topic deleted",
            operation: "Delete",
            resource: "topic",
        };
        for at in 0..100 {
            recent.record(Timestamp(at), &Origin::default(), kind, &at.to_string());
        }
        let names: Vec<String> = recent.all().into_iter().map(|it| it.name).collect();
        assert_eq!((names.len(), names[0].as_str()), (MAX_CHANGES, "99"));
    }
}
