//! Fuzz bodies. Any input may cause an error, no input may panic, and accepted input must satisfy
//! the readers' guarantees. The fuzz targets call these functions, and the tests run each briefly.

use bytes::Bytes;

use crate::{
    ACK_LEN, AckReader, ChannelRecord, ChannelsOpened, ChunkQueue, ConsumeChannelsOpen,
    ConsumeOpen, ConsumeOpened, FollowerRecord, FrameReader, InterBrokerRequest, LeaderRecord,
    Message, MessageReader, PREFACE_LEN, Preface, ProduceChannelsOpen, ProduceOpen, ProduceOpened,
    QueueCommand, QueueEvent, QueueOpen, QuorumOpen, QuorumReader, Record, RecordReader,
    ReplicaOpen, ReplicaOpened, ReplicaRoute, Request, Response, StreamKind,
    TransactionalProduceOpen, decode, encode, put_quorum_message,
};

/// A frame limit small enough for the fuzzer to exceed.
const MAX_FRAME_LEN: usize = 4096;

/// Decodes arbitrary bytes as each message type.
///
/// # Panics
/// If an accepted message does not survive a round trip.
pub fn messages(data: &[u8]) {
    message::<Request>(data);
    message::<Response>(data);
    message::<InterBrokerRequest>(data);
    message::<ProduceOpen>(data);
    message::<ProduceOpened>(data);
    message::<QueueOpen>(data);
    message::<QueueCommand>(data);
    message::<QueueEvent>(data);
    message::<ConsumeOpen>(data);
    message::<ConsumeOpened>(data);
    message::<ReplicaRoute>(data);
    message::<ReplicaOpen>(data);
    message::<ReplicaOpened>(data);
    message::<TransactionalProduceOpen>(data);
    message::<QuorumOpen>(data);
    message::<ProduceChannelsOpen>(data);
    message::<ConsumeChannelsOpen>(data);
    message::<ChannelsOpened>(data);
}

fn message<M: Message + PartialEq + std::fmt::Debug>(data: &[u8]) {
    if let Ok(message) = M::from_archive(data) {
        let bytes = encode(StreamKind::Control, &message)
            .expect("a decoded message fits within the size limit");
        let (_, round_tripped) = decode::<M>(&bytes).expect("an encoded message can be decoded");
        assert_eq!(round_tripped, message);
    }
}

/// Reads arbitrary bytes as a stream's preface and message, in chunks of any size.
///
/// # Panics
/// If the result depends on the chunk size.
pub fn opening(data: &[u8]) {
    let unchunked = read_opening(data, data.len().max(1));
    let chunk_len = data.first().map_or(1, |&byte| usize::from(byte % 32) + 1);
    assert_eq!(read_opening(data, chunk_len), unchunked);
    if let Some(preface) = data.first_chunk::<PREFACE_LEN>()
        && let Ok(preface) = Preface::from_bytes(preface)
    {
        assert_eq!(Preface::from_bytes(&preface.to_bytes()), Ok(preface));
    }
}

fn read_opening(data: &[u8], chunk_len: usize) -> Option<Request> {
    let mut reader = MessageReader::default();
    for chunk in data.chunks(chunk_len) {
        reader.push(Bytes::copy_from_slice(chunk));
        match reader.message() {
            Ok(None) => {}
            Ok(Some(request)) => return Some(request),
            Err(error) => {
                let _ = error.code();
                return None;
            }
        }
    }
    let _ = reader.cut_short();
    None
}

/// Reads arbitrary bytes as a stream of frames, in chunks of any size.
///
/// # Panics
/// If a frame's chunks do not cover exactly that frame, or bytes are unaccounted for.
pub fn frames(data: &[u8]) {
    let Some((&first, data)) = data.split_first() else {
        return;
    };
    let mut reader = FrameReader::new(u32::from(first >> 6), MAX_FRAME_LEN, ChunkQueue::default());
    let mut consumed = 0;
    for chunk in data.chunks(usize::from(first % 64) + 1) {
        reader.push(Bytes::copy_from_slice(chunk));
        while let Ok(Some(header)) = reader.next_header() {
            let missing = reader.missing_bytes();
            let Some(frame) = reader.take_frame() else {
                assert!(missing > 0, "a complete frame is returned");
                break;
            };
            let frame = frame.concat();
            assert_eq!(frame.len(), header.len());
            assert_eq!(frame, data[consumed..consumed + frame.len()]);
            consumed += frame.len();
        }
    }
    assert_eq!(consumed + reader.pending_bytes(), data.len());
}

/// Reads arbitrary bytes as acknowledgements, in chunks of any size.
///
/// # Panics
/// If an acknowledgement does not survive a round trip.
pub fn acks(data: &[u8]) {
    let Some((&first, data)) = data.split_first() else {
        return;
    };
    let (mut reader, mut count) = (AckReader::default(), 0);
    for chunk in data.chunks(usize::from(first % 64) + 1) {
        reader.push(Bytes::copy_from_slice(chunk));
        while let Some(ack) = reader.next_ack() {
            let round_tripped = crate::Ack::from_bytes(&ack.to_bytes());
            assert_eq!(round_tripped, ack);
            count += 1;
        }
    }
    assert_eq!(count * ACK_LEN + reader.pending_bytes(), data.len());
}

/// Reads arbitrary bytes as the records of a replica stream and their runs of frames, in chunks of
/// any size.
///
/// # Panics
/// If a record does not survive a round trip, or bytes are unaccounted for.
pub fn records(data: &[u8]) {
    let Some((&first, data)) = data.split_first() else {
        return;
    };
    let chunk_len = usize::from(first % 64) + 1;
    record_stream::<FollowerRecord>(data, chunk_len, |_| 0);
    record_stream::<LeaderRecord>(data, chunk_len, |record| record.body.run_len());
}

fn record_stream<R>(data: &[u8], chunk_len: usize, run_len: impl Fn(&R) -> usize)
where
    R: Record + PartialEq + std::fmt::Debug,
{
    let (mut reader, mut consumed, mut run) = (RecordReader::default(), 0, None);
    for chunk in data.chunks(chunk_len) {
        reader.push(Bytes::copy_from_slice(chunk));
        loop {
            if let Some(len) = run {
                let Some(frames) = reader.take_run(len) else {
                    break;
                };
                assert_eq!(frames.concat(), data[consumed..consumed + len]);
                consumed += len;
            }
            run = None;
            match reader.next_record::<R>() {
                Ok(None) => break,
                Ok(Some(record)) => {
                    consumed += R::LEN;
                    run = Some(run_len(&record));
                    let mut round_tripped = bytes::BytesMut::new();
                    record.put(&mut round_tripped);
                    assert_eq!(R::from_bytes(&round_tripped), Ok(record));
                }
                Err(error) => {
                    let _ = error.code();
                    return;
                }
            }
        }
    }
    assert_eq!(consumed + reader.pending_bytes(), data.len());
}

/// Reads arbitrary bytes as the records of a stream of channels, in chunks of any size.
///
/// # Panics
/// If a record does not survive a round trip, or the result depends on the chunk size.
pub fn channels(data: &[u8]) {
    let Some((&first, data)) = data.split_first() else {
        return;
    };
    let records = channel_records(data, usize::from(first % 64) + 1);
    assert_eq!(records, channel_records(data, data.len().max(1)));
    for (channel, record) in records.into_iter().flatten() {
        let mut encoded = bytes::BytesMut::new();
        record.put(channel, &mut encoded);
        match (&channel_records(&encoded, 7)[..], &record) {
            // Replacement characters lengthen a message, which is then truncated.
            ([Ok((_, ChannelRecord::Closed(read)))], ChannelRecord::Closed(written)) => {
                assert!(read.code == written.code && written.message.starts_with(&read.message));
            }
            (read, _) => assert_eq!(read, [Ok((channel, record))]),
        }
    }
}

fn channel_records(
    data: &[u8],
    chunk_len: usize,
) -> Vec<Result<(crate::ChannelId, ChannelRecord), crate::DecodeError>> {
    let (mut chunks, mut records, mut frames_len) = (ChunkQueue::default(), Vec::new(), 0);
    for chunk in data.chunks(chunk_len) {
        chunks.push(Bytes::copy_from_slice(chunk));
        while chunks.len() >= frames_len {
            let frames = chunks.take_contiguous(frames_len);
            assert_eq!(frames.len(), std::mem::take(&mut frames_len));
            let Some(record) = ChannelRecord::read(&mut chunks).transpose() else {
                break;
            };
            records.push(record.clone());
            match record {
                Ok((_, ChannelRecord::Frames(len))) => frames_len = len as usize,
                Ok(_) => {}
                Err(_) => return records,
            }
        }
    }
    records
}

/// Reads arbitrary bytes as quorum messages, in chunks of any size, and parses them as a broker's
/// certificate name.
///
/// # Panics
/// If a message does not survive a round trip, bytes are unaccounted for, or a name has two
/// spellings.
pub fn quorum(data: &[u8]) {
    if let Ok(text) = std::str::from_utf8(data)
        && let Ok(name) = text.parse::<crate::PeerName>()
    {
        assert_eq!(name.to_string(), text);
    }
    let Some((&first, data)) = data.split_first() else {
        return;
    };
    let (mut reader, mut round_tripped) = (QuorumReader::default(), bytes::BytesMut::new());
    for chunk in data.chunks(usize::from(first % 64) + 1) {
        reader.push(Bytes::copy_from_slice(chunk));
        loop {
            match reader.next_message() {
                Ok(Some(message)) => put_quorum_message(&mut round_tripped, &message),
                Ok(None) => break,
                Err(error) => {
                    let _ = error.code();
                    return;
                }
            }
        }
    }
    assert_eq!(round_tripped, data[..round_tripped.len()]);
    // The length prefix of an incomplete message has already been consumed.
    assert!(round_tripped.len() + reader.pending_bytes() <= data.len());
}
