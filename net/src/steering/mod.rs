//! Routes each datagram on a shared UDP port to the shard that owns its connection.
//!
//! The shard is the first byte of the connection id modulo the shard count. The client sets that
//! byte in its initial id and the broker in every id it issues ([`cid`]). The kernel steers by it
//! ([`group`]), and shards forward misrouted datagrams ([`forward`]).
//!
//! Invariant: the kernel and forwarding apply the same rule, [`shard_of`], so a datagram is
//! forwarded at most once.

mod bpf;
mod cid;
mod forward;
mod group;

pub use cid::{CID_LEN, ShardCidGenerator, initial_cid_for, initial_cid_for_first_shard, shard_of};
pub use forward::Forwarding;
pub(crate) use forward::{Forwarded, Router};
pub use group::{
    Buffers, RECEIVE_BUFFER, SEND_BUFFER, SocketGroup, SocketOptions, Steering, bind_group,
};
