//! Limits of the quorum protocol.

use millrace_model::BrokerId;

/// Maximum command size in bytes: enough for a topic of 50,000 partitions with three replicas each.
pub const MAX_COMMAND_LEN: usize = 1 << 20;

/// Maximum bytes of entries or snapshot data per message, unless a single entry is larger. This
/// also bounds each retransmission to a slow peer.
pub(super) const MESSAGE_PAYLOAD: usize = 256 << 10;

/// Maximum size of an encoded message in bytes.
pub const MAX_MESSAGE_LEN: usize = MAX_COMMAND_LEN + MESSAGE_PAYLOAD;

/// Maximum number of entries per message.
pub(super) const MAX_MESSAGE_ENTRIES: usize = 256;

/// Maximum number of unacknowledged entries sent to a peer.
pub(super) const MAX_IN_FLIGHT: u64 = 1024;

/// Maximum number of uncommitted entries on the leader. Further proposals are rejected, because the
/// majority is slow or down.
pub const MAX_UNCOMMITTED: u64 = 4096;

/// Maximum number of members, including learners. Every broker of a large cluster can be a learner.
pub const MAX_MEMBERS: usize = 1_000;

/// Maximum snapshot size in bytes, which exceeds the metadata with every limit reached at once.
/// 100,000 topics take about 15 MiB.
pub const MAX_SNAPSHOT_LEN: u64 = 1 << 30;

/// Maximum lag, in entries, of a learner that is promoted. One message covers it.
pub(crate) const MAX_PROMOTION_LAG: u64 = 128;

/// Maximum amount by which a message's term may exceed this node's. Real elections never get that
/// far, whereas a corrupt term could use up all later ones.
pub(super) const MAX_TERM_STEP: u64 = 1 << 32;

/// Maximum term accepted from any peer, so that incrementing it cannot overflow.
pub(super) const MAX_TERM: u64 = 1 << 62;

/// Maximum log index: a million entries per second for over 100,000 years.
pub(super) const MAX_INDEX: u64 = 1 << 62;

/// Wire value for "has not voted".
pub(super) const NO_BROKER: BrokerId = BrokerId(u32::MAX);

const _: () = assert!(MAX_PROMOTION_LAG <= MAX_MESSAGE_ENTRIES as u64);
const _: () = assert!(MESSAGE_PAYLOAD <= MAX_COMMAND_LEN);
