//! A member of a Streams group and its tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::Client;
use crate::record::MemberState;

/// The unit of assignment: one partition number of all source topics of a subtopology.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Task {
    /// The subtopology's id.
    pub subtopology: Arc<str>,
    /// The partition.
    pub partition: u32,
}

impl Task {
    /// Groups the partitions of tasks by subtopology.
    #[must_use]
    pub fn by_subtopology(tasks: &BTreeSet<Self>) -> BTreeMap<&Arc<str>, Vec<u32>> {
        let mut grouped = BTreeMap::<_, Vec<_>>::new();
        for task in tasks {
            grouped
                .entry(&task.subtopology)
                .or_default()
                .push(task.partition);
        }
        grouped
    }
}

/// Tasks by role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// The tasks whose records the member processes.
    pub active: BTreeSet<Task>,
    /// The tasks whose state the member replicates.
    pub standby: BTreeSet<Task>,
}

impl Assignment {
    /// Returns the tasks of both roles.
    pub fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.active.iter().chain(&self.standby)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.active.is_empty() && self.standby.is_empty()
    }

    pub(super) fn is_disjoint(&self, other: &Self) -> bool {
        self.active.is_disjoint(&other.active) && self.standby.is_disjoint(&other.standby)
    }

    pub(super) fn without(&self, other: &Self) -> Self {
        Self {
            active: &self.active - &other.active,
            standby: &self.standby - &other.standby,
        }
    }
}

/// The address at which an instance serves interactive queries, its `application.server`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    /// The host.
    pub host: String,
    /// The port.
    pub port: u16,
}

/// A member's metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberMetadata {
    /// `client.rack`.
    pub rack: Option<String>,
    /// The client's id and host.
    pub client: Client,
    /// The time within which the member must revoke tasks.
    pub rebalance_timeout_ms: i32,
    /// The epoch of the member's topology.
    pub topology_epoch: i32,
    /// The id of the application instance.
    pub process: String,
    /// The endpoint for interactive queries.
    pub endpoint: Option<Endpoint>,
    /// The `client.tag.*` settings.
    pub tags: Vec<(String, String)>,
}

/// A member's progress towards its target assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CurrentAssignment {
    /// The member epoch.
    pub epoch: i32,
    /// The previous epoch, which the member may still send after a lost response.
    pub previous_epoch: i32,
    /// The reconciliation state.
    pub state: MemberState,
    /// The assigned tasks.
    pub assigned: Assignment,
    /// The tasks that the member must revoke.
    pub revoking: Assignment,
    /// The epoch in which the member received each active task of `assigned` and `revoking`.
    pub active_since: BTreeMap<Task, i32>,
}

impl CurrentAssignment {
    /// Returns all tasks that the member may still be running.
    pub(super) fn tasks(&self) -> impl Iterator<Item = &Task> {
        self.assigned.tasks().chain(self.revoking.tasks())
    }

    pub(super) fn is_reconciled_to(&self, epoch: i32) -> bool {
        self.state == MemberState::Stable && self.epoch == epoch
    }
}

impl Default for CurrentAssignment {
    fn default() -> Self {
        Self {
            epoch: 0,
            previous_epoch: 0,
            state: MemberState::Stable,
            assigned: Assignment::default(),
            revoking: Assignment::default(),
            active_since: BTreeMap::new(),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Member {
    pub(super) metadata: MemberMetadata,
    pub(super) target: Assignment,
    pub(super) current: CurrentAssignment,
    /// Whether the member has reported exactly its assigned tasks. Until then, every response
    /// repeats them, because a response may be lost. Not durable.
    pub(super) has_acknowledged: bool,
}
