//! The wire format of the native protocol, `millrace/1`: stream openings, control requests and
//! responses, and produce acknowledgements.
//!
//! Every stream opens with a [`Preface`] and one rkyv message, which the receiver validates
//! (`bytecheck`) before use. This crate is pure.
//!
//! | kind | client sends | broker sends |
//! | --- | --- | --- |
//! | [`StreamKind::Control`] | preface, [`Request`], end | preface, [`Response`], end |
//! | [`StreamKind::Produce`] | preface, [`ProduceOpen`], then frames | preface, [`ProduceOpened`], then [`Ack`]s, one per frame, in order |
//! | [`StreamKind::Consume`] | preface, [`ConsumeOpen`] | preface, [`ConsumeOpened`], then frames |
//! | [`StreamKind::Replicate`] | preface, [`ReplicaOpen`], then [`FollowerRecord`]s | preface, [`ReplicaOpened`], then [`LeaderRecord`]s with frames |
//! | [`StreamKind::Quorum`] | preface, [`QuorumOpen`], then length-prefixed quorum messages | nothing |
//! | [`StreamKind::ConsumeReplica`] | preface, [`ConsumeOpen`] at an offset | preface, [`ConsumeOpened`], then frames |
//! | [`StreamKind::ProduceInTransaction`] | preface, [`TransactionalProduceOpen`], then frames | same as [`StreamKind::Produce`] |
//! | [`StreamKind::ConsumeUncommitted`], [`StreamKind::ConsumeReplicaUncommitted`] | same as `Consume` and `ConsumeReplica` | the same, including frames of open and aborted transactions |
//! | [`StreamKind::Queue`] | preface, [`QueueOpen`], then [`QueueCommand`]s | [`QueueEvent`]s with record batches |
//! | [`StreamKind::ReplicaRoute`] | preface, [`ReplicaRoute`], then a `Replicate` stream | the same |
//! | [`StreamKind::InterBroker`] | preface, [`InterBrokerRequest`], end | same as [`StreamKind::Control`] |
//! | [`StreamKind::ProduceChannels`] | preface, [`ProduceChannelsOpen`], then [`ChannelRecord`]s with frames | preface, [`ChannelsOpened`], then [`ChannelRecord`]s |
//! | [`StreamKind::ConsumeChannels`] | preface, [`ConsumeChannelsOpen`], then [`ChannelRecord`]s | preface, [`ChannelsOpened`], then [`ChannelRecord`]s with frames |
//!
//! `Replicate`, `ReplicaRoute`, `Quorum` and `InterBroker` streams are accepted only from brokers of the cluster,
//! authenticated by certificate ([`PeerName`]).
//!
//! To reject a produce or consume stream, the broker sends a [`StreamKind::Control`] preface and
//! [`Response::Error`], then ends the stream. To fail a stream later, it resets the stream with the
//! error number as the QUIC application error code (as `u16`, see [`reset_code`]).

#[allow(
    missing_docs,
    reason = "rkyv documents the variants of an enum's resolver, but not the variants' fields"
)]
mod access;
mod ack;
mod channels;
mod chunks;
#[allow(
    missing_docs,
    reason = "rkyv documents the variants of an enum's resolver, but not the variants' fields"
)]
mod cluster;
mod codec;
#[allow(
    missing_docs,
    reason = "rkyv documents the variants of an enum's resolver, but not the variants' fields"
)]
mod control;
mod frame_reader;
pub mod fuzz;
#[allow(
    missing_docs,
    reason = "rkyv documents the variants of an enum's resolver, but not the variants' fields"
)]
mod groups;
mod inter_broker;
mod login;
#[allow(
    missing_docs,
    reason = "rkyv documents the variants of an enum's resolver, but not the variants' fields"
)]
mod logs;
mod message_reader;
mod messages;
mod outbox;
mod peer;
mod preface;
#[allow(
    missing_docs,
    reason = "rkyv documents the variants of an enum's resolver, but not the variants' fields"
)]
mod queues;
mod quorum;
mod record;
#[allow(
    missing_docs,
    reason = "rkyv documents the variants of an enum's resolver, but not the variants' fields"
)]
mod replica;
#[allow(
    missing_docs,
    reason = "rkyv documents the variants of an enum's resolver, but not the variants' fields"
)]
mod transactions;

pub use access::*;
pub use ack::{AckBatch, AckReader};
pub use channels::*;
pub use chunks::ChunkQueue;
pub use cluster::*;
pub use codec::{DecodeError, EncodeError, Message, decode, encode};
pub use control::{Request, Response};
pub use frame_reader::{FrameReadError, FrameReader};
pub use groups::*;
pub use inter_broker::{InterBrokerApi, InterBrokerRequest};
pub use login::*;
pub use logs::*;
pub use message_reader::MessageReader;
pub use messages::*;
pub use outbox::Outbox;
pub use peer::{PeerName, PeerNameError};
pub use preface::{PREFACE_LEN, Preface, PrefaceError, StreamKind};
pub use queues::*;
pub use quorum::{FOUNDING_LEN, QuorumOpen, QuorumReader, put_quorum_message};
pub use record::{Record, RecordReader};
pub use replica::{
    FollowerBody, FollowerRecord, LeaderBody, LeaderRecord, MAX_RUN_LEN, ReplicaMark, ReplicaOpen,
    ReplicaOpened, ReplicaPosition, ReplicaRoute, Subscription,
};
pub use transactions::*;

/// The protocol's name in the TLS handshake.
pub const ALPN: &[u8] = b"millrace/1";

/// The message format version. A broker rejects any other with `UNSUPPORTED_VERSION`.
pub const VERSION: u16 = 2;

/// Maximum length of a control message in either direction. 4 MiB holds a metadata response with
/// some ten thousand partitions.
pub const MAX_MESSAGE_LEN: usize = 4 << 20;

/// Maximum UDP payload that either side accepts or probes for. QUIC's default of 1,472 bytes
/// underuses jumbo frames and loopback, because most of a packet's cost is independent of its
/// length.
///
/// The upper limit comes from segmentation offload: a batch of [`MAX_TRAIN_PACKETS`] packets plus
/// the longest Ethernet, IPv6 and UDP headers must stay below 64 KiB. Above that, the kernel splits
/// each batch in software and delivers the packets individually.
pub const MAX_DATAGRAM_LEN: u16 = 6544;

/// Maximum number of full-size datagrams that the kernel coalesces into one receive. quinn sizes
/// its buffers from this. A batch of shorter datagrams may have more, but never more bytes.
pub const MAX_RECEIVED_TRAIN: usize = (u16::MAX as usize).div_ceil(MAX_DATAGRAM_LEN as usize);

/// The initial congestion window in bytes. RFC 9002's 14,720 is meant for the open internet and
/// delays a longer first batch by about 25 ms of pacing. Brokers are close, and the first batch
/// should take one round trip.
pub const INITIAL_CONGESTION_WINDOW: u64 = 256 << 10;

/// Maximum number of packets that quinn's asynchronous types pass to their socket at once.
pub const MAX_TRAIN_PACKETS: usize = 10;

/// Maximum bytes that are passed to a socket at once.
pub const MAX_TRAIN_LEN: usize = MAX_TRAIN_PACKETS * MAX_DATAGRAM_LEN as usize;

/// Headers of Ethernet, IPv6 and UDP.
const MAX_HEADERS_LEN: usize = 14 + 40 + 8;

const _: () = assert!(
    MAX_TRAIN_LEN + MAX_HEADERS_LEN < 1 << 16,
    "a batch of maximum-size packets fits in one segmentation offload buffer"
);

/// The default port of the native protocol.
pub const DEFAULT_PORT: u16 = 9644;

/// Converts an error code to a QUIC application error code.
#[must_use]
pub fn reset_code(code: millrace_model::ErrorCode) -> u32 {
    u32::from((code as i16).cast_unsigned())
}

/// Converts a QUIC application error code to an error code.
#[must_use]
pub fn reset_error(code: u64) -> millrace_model::ErrorCode {
    u16::try_from(code).map_or(millrace_model::ErrorCode::UnknownServerError, |code| {
        millrace_model::ErrorCode::from_i16(code.cast_signed())
    })
}
