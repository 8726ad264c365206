//! Limits that bound a Streams group's memory, its writes and the time to compute an assignment.

/// Maximum bytes of a group, member, process or subtopology id, a rack or a host. One write may
/// repeat these for every member.
pub const MAX_ID_LEN: usize = 255;

/// Maximum bytes of a member's client tags.
pub(super) const MAX_TAGS_LEN: usize = 4 << 10;

/// Maximum bytes of a stored topology. It is resolved again whenever topics change.
pub(super) const MAX_TOPOLOGY_LEN: usize = 512 << 10;

/// Maximum active tasks of a group. An assignment is computed without yielding the shard.
pub const MAX_TASKS: u64 = 20_000;

/// Maximum internal topics that one heartbeat creates, so that its response is not delayed.
pub(super) const MAX_CREATIONS: usize = 50;
