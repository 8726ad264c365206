//! Replication between the partitions on this shard and their replicas on other brokers.
//!
//! | module | purpose |
//! | --- | --- |
//! | `context` | the shard services that partitions use |
//! | `serve` | the leader's end of a follower's stream |
//! | `sending` | selects and reads the frames to send next |
//! | `pull` | this shard's streams to the leaders that it follows |
//! | `following` | the follower's end of one such stream |
//! | `snapshots` | producer state for a follower that restarts its log |
//! | `tier_messages` | the tier state, and restarts of tiered logs |
//! | `image` | converts the metadata to inputs for a replica |
//! | `latest_messages` | outgoing messages, only the latest per partition |
//! | `proposals` | sends proposed in-sync sets to the controller |
//! | `resignations` | resigns the leadership of failed logs |
//! | `wake_times` | timers for the state machines |
//! | `backlog` | decides which catch-up reads are throttled |
//! | `throttle` | limits the catch-up rate of followers |
//! | `translate` | converts between state machine messages and wire records |
//! | `stream` | the two halves of a stream, independent of the transport |
//!
//! # Limits on a peer
//! A peer is an authenticated broker of this cluster, but it may still misbehave. At most two
//! messages per partition, and two runs plus 1 MiB of frames, are queued for it. Its frames are read
//! one run at a time into memory from the shard's budget, and reading stops until memory is
//! available. A run that stalls is abandoned. All input is validated: records by the wire codec,
//! frames by [`ReplicaRun`](millrace_storage::ReplicaRun) and the log, and offsets and epochs by the
//! state machines. Invalid input ends a session, never the process.

mod backlog;
mod context;
mod follower_waits;
mod following;
pub mod image;
mod latest_messages;
mod proposals;
mod pull;
mod resignations;
mod sending;
mod serve;
mod snapshots;
mod stream;
#[cfg(test)]
mod tests;
mod throttle;
mod tier_messages;
pub mod translate;
mod wake_times;
mod watermark_delay;

pub use context::{ReplicaContext, ReplicaContextParts};
pub(crate) use following::RunPermits;
#[cfg(feature = "simulated")]
pub use proposals::{PROPOSAL, RESPONSE_TO_PROPOSAL};
pub use pull::Link;
pub use sending::{FollowerStream, Job};
pub use serve::{FindPartition, serve_replica_stream};
pub(crate) use snapshots::Snapshot;
pub(crate) use stream::chunk_with_timeout;
pub use stream::{Incoming, Outgoing, StreamClass, StreamEnded};
pub use throttle::{ReplicationRates, Throttle};
