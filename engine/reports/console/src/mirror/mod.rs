//! The requests and reports of `millctl mirror`. Every request is safe to repeat.

mod account;

use serde::{Deserialize, Serialize};

pub use account::{Account, Finding, Outcome, Subject, Tally};

/// The lag at which a running copy counts as incomplete, as in health.
const MAX_LAG_MS: u64 = 60_000;

/// A request about one mirror.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MirrorRequest {
    /// A name in `mirror.sources`, which is also the name of the mirror.
    pub mirror: String,
    /// A regular expression that restricts the request to some of the mirror's topics.
    pub topics: Option<String>,
    /// What to do.
    pub action: MirrorAction,
}

/// The operations on a mirror.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MirrorAction {
    /// Returns the names of all mirrors.
    List,
    /// Creates a mirror, or adds to it. Returns a [`MirrorPlan`].
    Define {
        /// What to copy.
        selection: Selection,
        /// Whether the mirror must exist.
        adds: bool,
        /// Whether local topics that were the origin of the source's become mirror topics.
        adopts: bool,
        /// Whether nothing is changed.
        dry_run: bool,
    },
    /// Returns a page of the [`MirrorStatus`].
    Status {
        /// The last topic of the previous page.
        after: Option<String>,
    },
    /// Copies the group offsets, and returns the current [`Account`].
    Account,
    /// Stops copying.
    Pause,
    /// Continues copying, and ends draining.
    Resume,
    /// Makes producers retry instead of fail.
    Drain,
    /// Drains, and returns the [`Promotion`].
    Promote {
        /// Seals the topics if they are complete and [`Promotion::source_ends`] still has this value.
        seal_at: Option<u64>,
    },
    /// Seals the topics without the source.
    Failover,
    /// Deletes the local topics, so that they are copied again.
    Resync,
    /// Copies the offsets of the groups with these names now. Returns a list of [`GroupCopy`].
    SyncGroups(Vec<String>),
    /// Compares ACLs and quotas with the source's. Returns the [`AccessChanges`].
    SyncAccess {
        /// Whether the differences are applied.
        applies: bool,
    },
    /// Compares a part of a partition with the source. Returns a [`Verification`].
    Verify {
        /// The topic.
        topic: String,
        /// The partition.
        partition: u32,
        /// The first offset.
        from: u64,
    },
    /// Removes a mirror whose topics are all promoted.
    Delete,
}

/// What a mirror copies. The patterns are regular expressions for whole names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Selection {
    /// The pattern of the topics.
    pub topics: String,
    /// The pattern of the topics that are not added although they match.
    pub exclude: String,
    /// The pattern of the groups.
    pub groups: String,
    /// Whether ACLs and quotas follow the source.
    pub access: bool,
    /// The replication factor of new topics, or `None` for the broker's default.
    pub replication: Option<u16>,
    /// The local settings of new topics.
    pub settings: Vec<(String, String)>,
}

/// What a mirror copies now.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct MirrorPlan {
    /// The source's cluster ID.
    pub source_cluster: String,
    /// The first topics, by name.
    pub topics: Vec<PlannedTopic>,
    /// The sums over all topics. The name is empty.
    pub total: PlannedTopic,
    /// The number of topics.
    pub topic_count: usize,
    /// The number of groups.
    pub groups: usize,
    /// The number of warnings, at their start, about what should be copied and is not.
    pub problems: usize,
    /// What is not copied or not supported.
    pub warnings: Vec<String>,
}

/// A topic at the source.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PlannedTopic {
    /// The name.
    pub topic: String,
    /// The number of partitions.
    pub partitions: u32,
    /// The offsets between the log start and the high watermark.
    pub offsets: u64,
    /// The size of the leaders' local logs, if the source reports it.
    pub bytes: Option<u64>,
}

/// The state of a mirror.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct MirrorStatus {
    /// The name.
    pub mirror: String,
    /// What it copies.
    pub selection: Selection,
    /// The topics, by name.
    pub topics: Vec<TopicStatus>,
    /// Whether there are further topics.
    pub has_more: bool,
    /// The time since the offsets of all groups were copied.
    pub groups_age_ms: Option<u64>,
    /// The problems that concern no single partition.
    pub problems: Vec<String>,
    /// The estimated time until the lag is zero. Only `millctl` sets it.
    pub time_left_ms: Option<u64>,
    /// The account, on the first page. Older brokers have none.
    #[serde(default)]
    pub account: Option<Account>,
}

/// The state of a mirror topic.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TopicStatus {
    /// The name.
    pub topic: String,
    /// `mirroring`, `paused`, `diverged`, `stale`, `draining`, `sealing` or `promoted`.
    pub state: String,
    /// The number of partitions.
    pub partitions: u32,
    /// The offsets between the log start and the end of the committed copy.
    pub copied: u64,
    /// The source's offsets after the committed copy, or `None` if some ends are unknown.
    pub lag: Option<u64>,
    /// The longest time since a partition was caught up.
    pub lag_ms: u64,
    /// Whether a partition may never have been caught up, and so lacks older records too.
    #[serde(default)]
    pub is_first_copy: bool,
    /// The source's partitions that this cluster lacks.
    #[serde(default)]
    pub missing_partitions: u32,
    /// The partitions whose last batch could not be compared when their copy continued.
    pub unverified: u32,
    /// The offsets that the source deleted before the current leaders copied them.
    pub lost: u64,
    /// The number of partitions with a problem.
    pub failed: u32,
    /// The problem of the topic, or of the first such partition.
    pub problem: Option<String>,
}

impl TopicStatus {
    /// Returns why the copy lacks records of the source, apart from the newest of a running copy.
    #[must_use]
    pub fn shortfall(&self) -> Option<String> {
        let is_running = ["mirroring", "draining"].contains(&&*self.state);
        let reason = match (&self.problem, self.lag) {
            (_, Some(0)) => return None,
            (Some(problem), _) => problem,
            (_, None) => "its lag is unknown",
            _ if !is_running => "the copy has stopped before the source's end",
            _ if self.is_first_copy => "the first copy has not finished",
            _ if self.lag_ms >= MAX_LAG_MS => "the copy has been behind for over a minute",
            _ => return None,
        };
        Some(reason.to_owned())
    }
}

/// The progress of a promotion.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Promotion {
    /// What it waits for, other than the source staying still.
    pub waiting: Option<String>,
    /// A value that changes whenever the source's topics grow.
    pub source_ends: u64,
    /// Whether all topics are sealed or promoted.
    pub is_sealed: bool,
    /// The groups that still have members at the source.
    pub active_groups: Vec<String>,
    /// The groups with [outdated](GroupCopy::outdated) offsets.
    #[serde(default)]
    pub outdated_groups: Vec<String>,
    /// The topics that have received records last, with the milliseconds since then.
    #[serde(default)]
    pub written: Vec<(String, u64)>,
}

/// The result of copying a group's offsets.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct GroupCopy {
    /// The group.
    pub group: String,
    /// The number of its offsets in mirror topics.
    pub offsets: usize,
    /// How many of them are beyond the copied records, or in a topic whose copy has stopped.
    pub behind: usize,
    /// How many of those are in a topic whose copy has stopped.
    #[serde(default)]
    pub stopped: usize,
    /// How many of them wait for a transaction at the source, or for a leader in this cluster.
    pub pending: usize,
    /// How many of the pending offsets were not copied. The others have their last committed value.
    #[serde(default)]
    pub uncopied: usize,
    /// How many of them were not replaced, because the group has made progress in this cluster.
    pub kept: usize,
    /// How many of those are missing here or below the source's.
    #[serde(default)]
    pub outdated: usize,
    /// Whether the group has members at the source.
    pub is_active_at_source: bool,
    /// Why nothing was copied.
    pub failure: Option<String>,
    /// The findings about its settings, and about records that may expire before it reads them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Finding>,
}

/// The differences between this cluster's access control and the source's.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AccessChanges {
    /// The first changes of ACLs and quotas.
    pub changes: Vec<String>,
    /// The number of changes.
    pub count: usize,
    /// What cannot be copied, including the source's users that this cluster lacks.
    pub warnings: Vec<String>,
}

/// The result of comparing a part of a partition.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Verification {
    /// The records and transaction markers that are equal.
    pub equal: u64,
    /// The batches that one side has compacted further.
    pub compacted: u64,
    /// The first offset at which the logs differ.
    pub difference: Option<u64>,
    /// The offset at which to continue, if the end was not reached.
    pub next: Option<u64>,
    /// The source's offsets after the copy.
    pub lag: u64,
    /// The offsets that the source still has before the start of a copy that is not promoted.
    #[serde(default)]
    pub missing_before: u64,
}
