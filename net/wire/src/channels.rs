//! Streams that carry many partitions, each on a numbered *channel*. `docs/protocol.md` specifies
//! them.
//!
//! After the opening messages, both directions consist of [`ChannelRecord`]s. A channel starts with
//! the client's open record and ends with the broker's [`ChannelRecord::Closed`]; its number is then
//! free again. Frames are sent only while the channel has credit, so the receiver can always read on.

use bytes::{Buf, BufMut, BytesMut};
use millrace_model::{LogId, MAX_FRAME_LEN, Offset, PartitionId, Timestamp, TopicId};

use crate::{
    ACK_LEN, Ack, Acks, ChunkQueue, ConsumeOpen, ConsumeOpened, DecodeError, OffsetSpec,
    ProduceOpened, WireError,
};

/// Length of a record's header: its type, its channel and the length of its payload.
pub const CHANNEL_HEADER_LEN: usize = 12;

/// Maximum open channels on one stream.
pub const MAX_CHANNELS: usize = 64 * 1024;

/// Maximum length of the message in [`ChannelRecord::Closed`]. A longer one is truncated.
const MAX_REASON_LEN: usize = 1024;

/// The longest payload of a fixed length.
const MAX_FIXED_LEN: usize = 32;

/// The number of a channel, which the client chooses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChannelId(pub u32);

impl ChannelId {
    /// Stands for the whole stream in [`ChannelRecord::Credit`] and [`ChannelRecord::Closed`].
    pub const STREAM: Self = Self(u32::MAX);
}

/// Opens a stream of produce channels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProduceChannelsOpen {
    /// The acknowledgement level.
    pub acks: Acks,
    /// The transactional id, if the frames belong to transactions.
    pub transactional_id: Option<String>,
}

/// Opens a stream of consume channels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumeChannelsOpen {
    /// Whether the frames of open and aborted transactions are included.
    pub reads_uncommitted: bool,
}

/// The response to opening a stream of channels. It is empty, and a later version may extend it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChannelsOpened;

/// A message about one channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChannelRecord {
    /// The client opens a produce channel.
    OpenProduce(LogId),
    /// The client opens a consume channel.
    OpenConsume {
        /// The partition and the start position.
        open: ConsumeOpen,
        /// Whether any in-sync replica may serve it.
        from_replica: bool,
    },
    /// The client ends the channel. Frames that it has sent are still processed.
    Close,
    /// The receiver of frames permits this many more bytes.
    Credit(u32),
    /// This many bytes of whole frames follow: one frame from a client, or several from a broker.
    Frames(u32),
    /// The broker has opened a produce channel.
    ProduceOpened(ProduceOpened),
    /// The broker has opened a consume channel.
    ConsumeOpened(ConsumeOpened),
    /// The result of the channel's oldest unanswered frame.
    Ack(Ack),
    /// The broker's last record for the channel. The code is 0 if the client has closed it.
    Closed(WireError),
}

/// The name and the permitted payload lengths of each record type, starting with type 1.
const TYPES: [(&str, usize, usize); 9] = [
    ("OpenProduce", 20, 20),
    ("OpenConsume", 32, 32),
    ("Close", 0, 0),
    ("Credit", 4, 4),
    ("Frames", 1, MAX_FRAME_LEN),
    ("ProduceOpened", 8, 8),
    ("ConsumeOpened", 28, 28),
    ("Ack", ACK_LEN, ACK_LEN),
    ("Closed", 2, 2 + MAX_REASON_LEN),
];

const FRAMES: u32 = 5;
const CLOSED: u32 = 9;

impl ChannelRecord {
    /// Takes the next record from `chunks`, or returns `None` if it is incomplete. The frames that
    /// [`Self::Frames`] announces stay in `chunks`.
    ///
    /// # Errors
    /// [`DecodeError::Archive`] with what was expected. The rest of the stream is then unreadable.
    pub fn read(chunks: &mut ChunkQueue) -> Result<Option<(ChannelId, Self)>, DecodeError> {
        let mut header = [0; CHANNEL_HEADER_LEN];
        if !chunks.peek(&mut header) {
            return Ok(None);
        }
        let mut header = &header[..];
        let (kind, channel) = (header.get_u32_le(), ChannelId(header.get_u32_le()));
        let len = header.get_u32_le();
        check_len(kind, len as usize)?;
        let record_len = CHANNEL_HEADER_LEN + len as usize;
        let record = match kind {
            FRAMES => {
                chunks.skip(CHANNEL_HEADER_LEN);
                Self::Frames(len)
            }
            _ if chunks.len() < record_len => return Ok(None),
            CLOSED => {
                let mut payload = chunks
                    .take_contiguous(record_len)
                    .split_off(CHANNEL_HEADER_LEN);
                let code = payload.get_i16_le();
                let message = String::from_utf8_lossy(&payload).into_owned();
                Self::Closed(WireError { code, message })
            }
            _ if chunks.front().len() >= record_len => {
                let record = Self::parse(kind, &chunks.front()[CHANNEL_HEADER_LEN..record_len]);
                chunks.skip(record_len);
                record?
            }
            _ => {
                let mut buffer = [0; CHANNEL_HEADER_LEN + MAX_FIXED_LEN];
                let is_complete = chunks.copy_out(&mut buffer[..record_len]);
                assert!(is_complete, "the length was just compared");
                Self::parse(kind, &buffer[CHANNEL_HEADER_LEN..record_len])?
            }
        };
        Ok(Some((channel, record)))
    }

    /// Appends the encoded record to `out`.
    pub fn put(&self, channel: ChannelId, out: &mut BytesMut) {
        let (_, fixed_len, _) = TYPES[self.kind() as usize - 1];
        let len = match self {
            Self::Frames(len) => *len as usize,
            Self::Closed(error) => fixed_len + reason(error).len(),
            _ => fixed_len,
        };
        let header = [self.kind(), channel.0, len as u32].map(u32::to_le_bytes);
        out.extend_from_slice(header.as_flattened());
        match self {
            Self::OpenProduce(log) => put_log(*log, out),
            Self::OpenConsume { open, from_replica } => {
                let (start, value) = match open.from {
                    OffsetSpec::Earliest => (0, 0),
                    OffsetSpec::Latest => (1, 0),
                    OffsetSpec::At(offset) => (2, offset.0),
                    OffsetSpec::Timestamp(time) => (3, time.0.cast_unsigned()),
                };
                put_log(open.log, out);
                out.put_u16_le(u16::from(*from_replica));
                out.put_u16_le(start);
                out.put_u64_le(value);
            }
            Self::Close | Self::Frames(_) => {}
            Self::Credit(bytes) => out.put_u32_le(*bytes),
            Self::ProduceOpened(opened) => {
                out.put_u32_le(opened.max_message_bytes);
                out.put_u32_le(opened.on_owning_shard.into());
            }
            Self::ConsumeOpened(opened) => {
                out.put_u64_le(opened.start.0);
                out.put_u64_le(opened.log_start.0);
                out.put_u64_le(opened.high_watermark.0);
                out.put_u32_le(opened.on_owning_shard.into());
            }
            Self::Ack(ack) => out.extend_from_slice(&ack.to_bytes()),
            Self::Closed(error) => {
                out.put_i16_le(error.code);
                out.put_slice(reason(error).as_bytes());
            }
        }
    }

    /// Returns the name of the record's type.
    #[must_use]
    pub fn name(&self) -> &'static str {
        TYPES[self.kind() as usize - 1].0
    }

    fn kind(&self) -> u32 {
        match self {
            Self::OpenProduce(_) => 1,
            Self::OpenConsume { .. } => 2,
            Self::Close => 3,
            Self::Credit(_) => 4,
            Self::Frames(_) => FRAMES,
            Self::ProduceOpened(_) => 6,
            Self::ConsumeOpened(_) => 7,
            Self::Ack(_) => 8,
            Self::Closed(_) => CLOSED,
        }
    }

    /// Parses a payload whose fixed length has been checked.
    fn parse(kind: u32, mut payload: &[u8]) -> Result<Self, DecodeError> {
        Ok(match kind {
            1 => Self::OpenProduce(get_log(&mut payload)),
            2 => {
                let log = get_log(&mut payload);
                let from_replica = flag("from_replica", payload.get_u16_le().into())?;
                let from = match (payload.get_u16_le(), payload.get_u64_le()) {
                    (0, _) => OffsetSpec::Earliest,
                    (1, _) => OffsetSpec::Latest,
                    (2, offset) => OffsetSpec::At(Offset(offset)),
                    (3, time) => OffsetSpec::Timestamp(Timestamp(time.cast_signed())),
                    (other, _) => {
                        return Err(malformed(format!("start is {other}, expected 0 to 3")));
                    }
                };
                let open = ConsumeOpen { log, from };
                Self::OpenConsume { open, from_replica }
            }
            3 => Self::Close,
            4 => Self::Credit(payload.get_u32_le()),
            6 => Self::ProduceOpened(ProduceOpened {
                max_message_bytes: payload.get_u32_le(),
                on_owning_shard: flag("on_owning_shard", payload.get_u32_le())?,
            }),
            7 => Self::ConsumeOpened(ConsumeOpened {
                start: Offset(payload.get_u64_le()),
                log_start: Offset(payload.get_u64_le()),
                high_watermark: Offset(payload.get_u64_le()),
                on_owning_shard: flag("on_owning_shard", payload.get_u32_le())?,
            }),
            _ => {
                let ack = payload.first_chunk().expect("the length was checked");
                Self::Ack(Ack::from_bytes(ack))
            }
        })
    }
}

impl ProduceChannelsOpen {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let head = [self.acks as u8, self.transactional_id.is_some().into()];
        let id = self.transactional_id.as_deref().unwrap_or_default();
        [&head, id.as_bytes()].concat()
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let [acks, is_transactional, id @ ..] = bytes else {
            let len = bytes.len();
            return Err(malformed(format!(
                "ProduceChannelsOpen has {len} bytes, expected at least 2"
            )));
        };
        let acks = match acks {
            0 => Acks::None,
            1 => Acks::Leader,
            2 => Acks::All,
            other => return Err(malformed(format!("acks is {other}, expected 0, 1 or 2"))),
        };
        let transactional_id = match flag("is_transactional", (*is_transactional).into())? {
            true => Some(
                String::from_utf8(id.to_vec())
                    .map_err(|_| malformed("the transactional id is not valid UTF-8".to_owned()))?,
            ),
            false if id.is_empty() => None,
            false => {
                let len = bytes.len();
                return Err(malformed(format!(
                    "ProduceChannelsOpen has {len} bytes, expected 2 without a transaction"
                )));
            }
        };
        Ok(Self {
            acks,
            transactional_id,
        })
    }
}

impl ConsumeChannelsOpen {
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        vec![self.reads_uncommitted.into()]
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let [reads_uncommitted] = bytes else {
            let len = bytes.len();
            return Err(malformed(format!(
                "ConsumeChannelsOpen has {len} bytes, expected 1"
            )));
        };
        let reads_uncommitted = flag("reads_uncommitted", (*reads_uncommitted).into())?;
        Ok(Self { reads_uncommitted })
    }
}

impl ChannelsOpened {
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        Vec::new()
    }

    pub(crate) fn from_bytes(_: &[u8]) -> Result<Self, DecodeError> {
        Ok(Self)
    }
}

fn check_len(kind: u32, len: usize) -> Result<(), DecodeError> {
    let Some(&(name, min, max)) = TYPES.get((kind as usize).wrapping_sub(1)) else {
        let last = TYPES.len();
        return Err(malformed(format!(
            "the record type is {kind}, expected 1 to {last}"
        )));
    };
    match (min..=max).contains(&len) {
        true => Ok(()),
        false if min == max => Err(malformed(format!(
            "the payload of {name} has {len} bytes, expected {min}"
        ))),
        false => Err(malformed(format!(
            "the payload of {name} has {len} bytes, expected {min} to {max}"
        ))),
    }
}

fn reason(error: &WireError) -> &str {
    &error.message[..error.message.floor_char_boundary(MAX_REASON_LEN)]
}

fn put_log(log: LogId, out: &mut BytesMut) {
    out.put_slice(&log.topic.0);
    out.put_u32_le(log.partition.0);
}

fn get_log(payload: &mut &[u8]) -> LogId {
    let mut topic = TopicId([0; 16]);
    payload.copy_to_slice(&mut topic.0);
    let partition = PartitionId(payload.get_u32_le());
    LogId { topic, partition }
}

fn flag(name: &str, value: u32) -> Result<bool, DecodeError> {
    match value {
        0 | 1 => Ok(value == 1),
        _ => Err(malformed(format!("{name} is {value}, expected 0 or 1"))),
    }
}

fn malformed(reason: String) -> DecodeError {
    DecodeError::Archive(reason)
}
