//! Connection ids that encode their shard.

use millrace_model::{ShardCount, ShardId};
use quinn::{ConnectionId, ConnectionIdGenerator};
use ring::rand::{SecureRandom, SystemRandom};
use std::time::Duration;

/// Length of the broker's connection ids and of a client's initial id (RFC 9000 section 7.2
/// requires at least 8 bytes). The first byte selects the shard and the other seven are random.
pub const CID_LEN: usize = 8;

/// Datagrams shorter than this cannot be QUIC: no packet with its 16-byte authentication tag
/// fits (RFC 9000 sections 10.3 and 17.2).
pub(super) const MIN_DATAGRAM_LEN: usize = 21;

/// Set in the first byte of a packet with a long header.
pub(super) const LONG_HEADER: u8 = 0x80;

/// Offset of the destination connection id in a short header.
pub(super) const SHORT_CID_AT: usize = 1;

/// Offset of the destination connection id in a long header, after the first byte, the version and
/// the id's length.
pub(super) const LONG_CID_AT: usize = 6;

const _: () = assert!(MIN_DATAGRAM_LEN > LONG_CID_AT);

/// Returns a datagram's shard, based on the first byte of its destination connection id. Returns
/// `None` if the datagram is too short to be QUIC.
#[must_use]
pub fn shard_of(datagram: &[u8], shards: ShardCount) -> Option<ShardId> {
    if datagram.len() < MIN_DATAGRAM_LEN {
        return None;
    }
    let is_long_header = datagram[0] & LONG_HEADER != 0;
    let byte = datagram[if is_long_header {
        LONG_CID_AT
    } else {
        SHORT_CID_AT
    }];
    Some(ShardId(byte % shards.get()))
}

/// Generates a new connection id that is steered to `shard`, for a client's
/// `initial_dst_cid_provider`.
///
/// # Panics
/// If `shard` is out of range or the system's random source fails.
#[must_use]
pub fn initial_cid_for(shard: ShardId, shards: ShardCount) -> ConnectionId {
    assert!(shard.0 < shards.get(), "shard {shard} of {shards} shards");
    let mut bytes = [0; CID_LEN];
    SystemRandom::new()
        .fill(&mut bytes)
        .expect("the system provides random bytes");
    bytes[0] = byte_for(shard, shards, bytes[0]);
    ConnectionId::new(&bytes)
}

/// Generates a connection id that is steered to shard 0, for callers that do not know the shard
/// count.
///
/// # Panics
/// If the system's random source fails.
#[must_use]
pub fn initial_cid_for_first_shard() -> ConnectionId {
    // Only zero is 0 modulo every shard count. An extra random byte makes up for the fixed one.
    let mut bytes = [0; CID_LEN + 1];
    SystemRandom::new()
        .fill(&mut bytes[1..])
        .expect("the system provides random bytes");
    ConnectionId::new(&bytes)
}

/// Returns a byte near `random` that selects `shard`, or `shard` itself on overflow.
fn byte_for(shard: ShardId, shards: ShardCount, random: u8) -> u8 {
    let base = random - random % shards.get();
    base.checked_add(shard.0).unwrap_or(shard.0)
}

/// Generates the connection ids of one shard.
#[derive(Debug, Clone, Copy)]
pub struct ShardCidGenerator {
    shard: ShardId,
    shards: ShardCount,
}

impl ShardCidGenerator {
    /// Creates a generator for `shard` of `shards`.
    ///
    /// # Panics
    /// If `shard` is out of range.
    #[must_use]
    pub fn new(shard: ShardId, shards: ShardCount) -> Self {
        assert!(shard.0 < shards.get(), "shard {shard} of {shards} shards");
        Self { shard, shards }
    }
}

impl ConnectionIdGenerator for ShardCidGenerator {
    fn generate_cid(&mut self) -> ConnectionId {
        initial_cid_for(self.shard, self.shards)
    }

    fn cid_len(&self) -> usize {
        CID_LEN
    }

    /// Ids never expire, because a connection stays on its shard for its whole lifetime.
    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shards(count: u8) -> ShardCount {
        ShardCount::new(count).unwrap()
    }

    #[test]
    fn the_shard_byte_round_trips() {
        for count in 1..=u8::MAX {
            for shard in [0, count / 2, count - 1] {
                for random in 0..=u8::MAX {
                    let byte = byte_for(ShardId(shard), shards(count), random);
                    assert_eq!(byte % count, shard, "{random} for {shard} of {count}");
                }
            }
        }
    }

    #[test]
    fn the_first_shard_is_found_with_any_shard_count() {
        let id = initial_cid_for_first_shard();
        for count in 1..=u8::MAX {
            assert_eq!(id[0] % count, 0);
        }
        assert!(id.len() > CID_LEN);
        assert_ne!(id, initial_cid_for_first_shard());
    }

    #[test]
    fn ids_differ_in_every_byte() {
        let mut generator = ShardCidGenerator::new(ShardId(1), shards(2));
        let ids: Vec<_> = (0..64).map(|_| generator.generate_cid()).collect();
        for at in 0..CID_LEN {
            assert!(
                ids.iter().any(|id| id[at] != ids[0][at]),
                "byte {at} is always {}",
                ids[0][at]
            );
        }
        assert!(ids.iter().all(|id| id[0] % 2 == 1));
    }

    #[test]
    fn both_header_forms_are_read() {
        let mut datagram = [0; MIN_DATAGRAM_LEN];
        datagram[SHORT_CID_AT] = 5;
        datagram[LONG_CID_AT] = 6;
        assert_eq!(shard_of(&datagram, shards(4)), Some(ShardId(1)));
        datagram[0] = LONG_HEADER;
        assert_eq!(shard_of(&datagram, shards(4)), Some(ShardId(2)));
        assert_eq!(shard_of(&datagram[1..], shards(4)), None);
        assert_eq!(shard_of(&[], shards(4)), None);
    }
}
