//! Options for a group member.

use std::fmt;
use std::time::Duration;

use millrace_model::MAX_FRAME_LEN;
use millrace_wire::GroupHeartbeat;

use super::RebalanceListener;
use crate::{ClientError, OffsetReset};

/// Kafka's `auto.commit.interval.ms`.
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);

/// Kafka's `max.poll.interval.ms`.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(300);

/// The same default as for a consumer without a group.
const BUFFER_BYTES: usize = 32 << 20;

/// The policy for committing offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitMode {
    /// Commit automatically: at this interval, before releasing partitions, and on close. A record
    /// is processed once the application requests the next one.
    Every(Duration),
    /// Commit only when the application requests it.
    Manual,
}

/// Options for a group member.
pub struct GroupOptions {
    /// The group id.
    pub group: String,
    /// The topics to subscribe to. A topic that does not exist yet is read once it is created.
    pub topics: Vec<String>,
    /// A regular expression (RE2 syntax) that selects additional topics. It must match the whole
    /// name.
    pub pattern: Option<String>,
    /// The instance id for static membership, unique within the group. A static member keeps its
    /// partitions if it returns within the broker's session timeout.
    pub instance: Option<String>,
    /// The member's rack. Partitions are read from an in-sync replica in this rack if there is one,
    /// otherwise from the leader.
    pub rack: Option<String>,
    /// The client id shown to administrators.
    pub client_id: String,
    /// The server-side assignor: `uniform` or `range`. `None` lets the broker choose.
    pub assignor: Option<String>,
    /// Maximum time between two requests for records, which also bounds the time to release
    /// partitions. A member that exceeds it loses its partitions.
    pub rebalance_timeout: Duration,
    /// The policy for committing offsets.
    pub commit: CommitMode,
    /// The start position if the group has no committed offset or the offset is out of range.
    /// With [`OffsetReset::Latest`], a partition or topic that is created after the member has
    /// joined is still read from its start.
    pub offset_reset: OffsetReset,
    /// Maximum bytes of buffered frames across all partitions.
    pub buffer_bytes: usize,
    /// Maximum decompressed size of a batch, in bytes.
    pub decompressed_bytes_max: usize,
    /// The listener for assignment changes.
    pub listener: Option<Box<dyn RebalanceListener>>,
}

impl GroupOptions {
    /// Returns the default options for this group: no topics, start at the earliest offset if none
    /// is committed, and commit every five seconds.
    #[must_use]
    pub fn new(group: impl Into<String>) -> Self {
        Self {
            group: group.into(),
            topics: Vec::new(),
            pattern: None,
            instance: None,
            rack: None,
            client_id: "millrace".to_owned(),
            assignor: None,
            rebalance_timeout: REBALANCE_TIMEOUT,
            commit: CommitMode::Every(COMMIT_INTERVAL),
            offset_reset: OffsetReset::Earliest,
            buffer_bytes: BUFFER_BYTES,
            decompressed_bytes_max: MAX_FRAME_LEN,
            listener: None,
        }
    }

    /// Adds a topic to the subscription.
    #[must_use]
    pub fn topic(mut self, name: impl Into<String>) -> Self {
        self.topics.push(name.into());
        self
    }

    /// Also subscribes to the topics that match this regular expression.
    #[must_use]
    pub fn pattern(mut self, pattern: impl Into<String>) -> Self {
        self.pattern = Some(pattern.into());
        self
    }

    /// Makes the member static, with this instance id.
    #[must_use]
    pub fn instance(mut self, id: impl Into<String>) -> Self {
        self.instance = Some(id.into());
        self
    }

    /// Sets the commit mode.
    #[must_use]
    pub fn commit(mut self, commit: CommitMode) -> Self {
        self.commit = commit;
        self
    }

    /// Sets the start position for partitions without a committed offset.
    #[must_use]
    pub fn offset_reset(mut self, offset_reset: OffsetReset) -> Self {
        self.offset_reset = offset_reset;
        self
    }

    /// Sets the rebalance listener.
    #[must_use]
    pub fn listener(mut self, listener: impl RebalanceListener) -> Self {
        self.listener = Some(Box::new(listener));
        self
    }

    pub(super) fn check(&self) -> Result<(), ClientError> {
        let invalid = |name, reason: &str| {
            Err(ClientError::Options {
                name,
                reason: reason.to_owned(),
            })
        };
        if self.group.is_empty() {
            return invalid("group", "must not be empty");
        }
        if self.topics.is_empty() && self.pattern.is_none() {
            return invalid("topics", "specify a topic or a pattern");
        }
        if self.rebalance_timeout.is_zero() {
            return invalid("rebalance_timeout", "must not be zero");
        }
        if matches!(self.commit, CommitMode::Every(interval) if interval.is_zero()) {
            return invalid("commit", "the interval must not be zero");
        }
        Ok(())
    }

    /// Returns the heartbeat template for this member.
    pub(super) fn heartbeat(&self, member: String) -> GroupHeartbeat {
        let rebalance_timeout_ms = i32::try_from(self.rebalance_timeout.as_millis());
        GroupHeartbeat {
            group: self.group.clone(),
            member,
            epoch: millrace_wire::JOIN_EPOCH,
            instance: self.instance.clone(),
            rack: self.rack.clone(),
            client_id: self.client_id.clone(),
            // The field is signed in the Kafka protocol.
            rebalance_timeout_ms: rebalance_timeout_ms.unwrap_or(i32::MAX).cast_unsigned(),
            topics: self.topics.clone(),
            pattern: self.pattern.clone(),
            assignor: self.assignor.clone(),
            owned: Vec::new(),
        }
    }
}

impl fmt::Debug for GroupOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupOptions")
            .field("group", &self.group)
            .field("topics", &self.topics)
            .field("pattern", &self.pattern)
            .field("instance", &self.instance)
            .field("commit", &self.commit)
            .field("offset_reset", &self.offset_reset)
            .finish_non_exhaustive()
    }
}
