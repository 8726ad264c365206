//! Limits on a member's metadata. Kafka bounds these only by the request size. They are limited
//! here because each member's metadata is kept in memory and in the log.

/// Maximum topics in one member's subscription, equal to the maximum number of topics.
pub const MAX_SUBSCRIBED_TOPICS: usize = 200_000;

/// Maximum bytes of a topic name, as in Kafka.
pub const MAX_TOPIC_NAME_LEN: usize = 249;

/// Maximum bytes of a member id, instance id or rack. A member id is a client id plus a UUID, and
/// is part of record keys, whose strings have 16-bit lengths.
pub const MAX_ID_LEN: usize = 1_024;

/// Maximum bytes of a regular expression. It allows a few hundred names and fits in a record key.
pub const MAX_REGEX_LEN: usize = 16 * 1_024;

/// Maximum distinct regular expressions per group. Each must be matched again when topics change,
/// and members of a group nearly always share one.
pub const MAX_GROUP_REGEXES: usize = 100;

/// Topics that pattern subscriptions never match.
pub(super) const INTERNAL_TOPICS: [&str; 3] = [
    "__consumer_offsets",
    "__share_group_state",
    "__transaction_state",
];

const _: () = assert!(MAX_ID_LEN <= i16::MAX as usize);
const _: () = assert!(MAX_REGEX_LEN <= i16::MAX as usize);
