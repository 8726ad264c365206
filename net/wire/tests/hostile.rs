//! Tests that malformed input yields a typed error or a valid message, without a panic.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    reason = "in tests a panic is the report"
)]

use crate::samples;

use std::num::Wrapping;

use bytes::{Bytes, BytesMut};
use millrace_model::{BatchBuilder, BatchSpec, ErrorCode, LogId, Timestamp};
use millrace_wire::{
    ChannelRecord, ChunkQueue, DecodeError, FollowerRecord, FrameReadError, FrameReader,
    LeaderBody, LeaderRecord, MAX_MESSAGE_LEN, MAX_RUN_LEN, Message, MessageReader, PREFACE_LEN,
    Preface, PrefaceError, QuorumReader, Record, RecordReader, ReplicaMark, Request, Response,
    StreamKind, decode, encode, fuzz, put_quorum_message,
};

/// A small generator, so that a run is the same everywhere.
struct Random(Wrapping<u64>);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 += 0x9e37_79b9_7f4a_7c15;
        let mut z = self.0;
        z = (z ^ (z >> 30)) * Wrapping(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)) * Wrapping(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)).0
    }

    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.next() % u64::try_from(bound).unwrap()).unwrap()
    }
}

fn frame(log: LogId) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    builder
        .append(Some(b"k"), Some(b"value"), [], Timestamp(1))
        .unwrap();
    let mut out = bytes::BytesMut::new();
    builder
        .build_frame(log, &BatchSpec::default(), &mut out)
        .unwrap();
    out.to_vec()
}

#[test]
fn every_message_round_trips() {
    for (name, request) in samples::requests() {
        let bytes = encode(StreamKind::Control, &request).unwrap();
        assert_eq!(decode(&bytes), Ok((StreamKind::Control, request)), "{name}");
    }
    for (name, response) in samples::responses() {
        let bytes = encode(StreamKind::Control, &response).unwrap();
        assert_eq!(
            decode(&bytes),
            Ok((StreamKind::Control, response)),
            "{name}"
        );
    }
}

#[test]
fn every_truncation_is_an_error() {
    for (name, bytes) in samples::encoded() {
        for len in 0..bytes.len() {
            let truncated = &bytes[..len];
            assert!(
                decode::<Request>(truncated).is_err(),
                "{name} of {len} bytes"
            );
            assert!(
                decode::<Response>(truncated).is_err(),
                "{name} of {len} bytes"
            );
            fuzz::opening(truncated);
        }
    }
}

#[test]
fn every_bit_flip_is_an_error_or_a_message() {
    for (_, bytes) in samples::encoded() {
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            fuzz::opening(&flipped);
            fuzz::messages(&flipped[PREFACE_LEN..]);
        }
    }
}

#[test]
fn a_short_run_of_each_fuzz_body() {
    let mut random = Random(Wrapping(1));
    let seeds: Vec<Vec<u8>> = samples::encoded()
        .into_iter()
        .map(|(_, bytes)| bytes)
        .chain([frame(LogId::default()), frame(samples::log())])
        .chain(samples::records().into_iter().map(|(_, bytes)| bytes))
        .chain(
            samples::encoded_channel_records()
                .into_iter()
                .map(|(_, bytes)| bytes),
        )
        .collect();
    for _ in 0..20_000 {
        let mut data = seeds[random.below(seeds.len())].clone();
        for _ in 0..=random.below(8) {
            let at = random.below(data.len());
            data[at] = random.next().to_le_bytes()[0];
        }
        data.truncate(random.below(data.len() + 1));
        fuzz::opening(&data);
        fuzz::messages(data.get(PREFACE_LEN..).unwrap_or_default());
        fuzz::frames(&data);
        fuzz::acks(&data);
        fuzz::records(&data);
        fuzz::quorum(&data);
        fuzz::channels(&[&random.next().to_le_bytes()[..1], &data].concat());
    }
}

#[test]
fn a_frame_is_read_from_chunks_of_any_size() {
    let log = samples::log();
    let frame_bytes = frame(log);
    let stream = [
        frame_bytes.clone(),
        frame_bytes.clone(),
        frame_bytes.clone(),
    ]
    .concat();
    for chunk_len in 1..=stream.len() {
        let mut reader = FrameReader::new(log.checksum_seed(), 1 << 20, ChunkQueue::default());
        let mut frames = 0;
        for chunk in stream.chunks(chunk_len) {
            reader.push(Bytes::copy_from_slice(chunk));
            while reader.next_header().unwrap().is_some() {
                let Some(chunks) = reader.take_frame() else {
                    break;
                };
                assert_eq!(chunks.concat(), frame_bytes);
                frames += 1;
            }
        }
        assert_eq!(
            (frames, reader.pending_bytes()),
            (3, 0),
            "pieces of {chunk_len}"
        );
    }
}

#[test]
fn a_frame_of_another_log_or_too_long_is_rejected() {
    let log = samples::log();
    let read = |seed, max| {
        let mut reader = FrameReader::new(seed, max, ChunkQueue::default());
        reader.push(frame(log).into());
        reader.next_header()
    };
    assert!(matches!(
        read(log.checksum_seed(), 64),
        Err(FrameReadError::TooLong { .. })
    ));
    let other = LogId::default().checksum_seed();
    assert!(matches!(
        read(other, 1 << 20),
        Err(FrameReadError::Frame(_))
    ));
}

#[test]
fn another_version_is_distinguished_from_garbage() {
    let mut bytes = encode(StreamKind::Control, &Request::Metrics)
        .unwrap()
        .to_vec();
    bytes[4] = 3;
    let error = decode::<Request>(&bytes).unwrap_err();
    assert_eq!(error, DecodeError::Preface(PrefaceError::Version(3)));
    assert_eq!(error.code(), ErrorCode::UnsupportedVersion);
    bytes[0] = b'X';
    assert_eq!(
        decode::<Request>(&bytes).unwrap_err().code(),
        ErrorCode::InvalidRequest
    );
}

#[test]
fn a_message_over_the_limit_is_rejected_by_both_sides() {
    let oversized = Response::Text("x".repeat(MAX_MESSAGE_LEN + 1));
    assert!(oversized.to_archive().is_err());
    let message_len = u32::try_from(MAX_MESSAGE_LEN).unwrap() + 1;
    let preface = Preface {
        kind: StreamKind::Control,
        message_len,
    };
    let mut reader = MessageReader::default();
    reader.push(Bytes::copy_from_slice(&preface.to_bytes()));
    let rejected = reader.preface().unwrap_err();
    assert_eq!(
        rejected,
        DecodeError::Preface(PrefaceError::Length(message_len))
    );
}

#[test]
fn truncated_and_corrupted_records_never_panic() {
    for (name, bytes) in samples::records() {
        for len in 0..bytes.len() {
            assert!(FollowerRecord::from_bytes(&bytes[..len]).is_err(), "{name}");
            // A follower's record is longer, and its start can be a whole record of a leader.
            if len != LeaderRecord::LEN {
                assert!(LeaderRecord::from_bytes(&bytes[..len]).is_err(), "{name}");
            }
        }
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let _ = FollowerRecord::from_bytes(&flipped);
            let _ = LeaderRecord::from_bytes(&flipped);
        }
    }
}

#[test]
fn a_channel_record_is_read_when_its_last_byte_arrives() {
    let encoded = samples::encoded_channel_records();
    for ((name, channel, record), (_, bytes)) in samples::channel_records().into_iter().zip(encoded)
    {
        let mut chunks = ChunkQueue::default();
        for byte in bytes {
            assert_eq!(ChannelRecord::read(&mut chunks), Ok(None), "{name}");
            chunks.push(vec![byte].into());
        }
        assert_eq!(
            ChannelRecord::read(&mut chunks),
            Ok(Some((channel, record)))
        );
        assert!(chunks.is_empty(), "{name}");
    }
}

#[test]
fn a_bit_flip_in_a_channel_record_is_a_record_or_names_what_was_expected() {
    for (name, bytes) in samples::encoded_channel_records() {
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            fuzz::channels(&[&[0], &flipped[..]].concat());
            let mut chunks = ChunkQueue::default();
            chunks.push(flipped.into());
            if let Err(error) = ChannelRecord::read(&mut chunks) {
                assert!(error.to_string().contains("expected"), "{name}: {error}");
            }
        }
    }
}

#[test]
fn a_replica_stream_is_read_from_chunks_of_any_size() {
    let log = samples::log();
    let frame = frame(log);
    let mark = ReplicaMark {
        high_watermark: Default::default(),
        log_start: Default::default(),
        end: Default::default(),
    };
    let body = LeaderBody::Frames {
        len: u32::try_from(frame.len()).unwrap(),
        mark,
    };
    let records = [body, LeaderBody::Watermark(mark)].map(|body| LeaderRecord {
        log,
        session: 1,
        body,
    });
    let mut stream = BytesMut::new();
    records[0].put(&mut stream);
    stream.extend_from_slice(&frame);
    records[1].put(&mut stream);
    for chunk_len in 1..=stream.len() {
        let mut reader = RecordReader::default();
        let (mut decoded, mut run) = (Vec::new(), None);
        for chunk in stream.chunks(chunk_len) {
            reader.push(Bytes::copy_from_slice(chunk));
            loop {
                if let Some(len) = run {
                    let Some(frames) = reader.take_run(len) else {
                        break;
                    };
                    assert!(len == 0 || frames.concat() == frame);
                    run = None;
                }
                let Some(record) = reader.next_record::<LeaderRecord>().unwrap() else {
                    break;
                };
                run = Some(record.body.run_len());
                decoded.push(record);
            }
        }
        assert_eq!(
            (&decoded[..], reader.pending_bytes()),
            (&records[..], 0),
            "pieces of {chunk_len}"
        );
    }
}

#[test]
fn a_run_of_frames_over_the_limit_is_rejected() {
    let mark = ReplicaMark {
        high_watermark: Default::default(),
        log_start: Default::default(),
        end: Default::default(),
    };
    let record = LeaderRecord {
        log: samples::log(),
        session: 1,
        body: LeaderBody::Frames {
            len: u32::try_from(MAX_RUN_LEN).unwrap() + 1,
            mark,
        },
    };
    let mut bytes = BytesMut::new();
    record.put(&mut bytes);
    let rejected = LeaderRecord::from_bytes(&bytes);
    assert_eq!(rejected, Err(DecodeError::RunLength(MAX_RUN_LEN + 1)));
}

#[test]
fn a_quorum_stream_is_read_from_chunks_of_any_size() {
    let messages: [&[u8]; 4] = [b"vote", b"", b"a longer one", b"end"];
    let mut stream = BytesMut::new();
    for message in messages {
        put_quorum_message(&mut stream, message);
    }
    for chunk_len in 1..=stream.len() {
        let (mut reader, mut decoded) = (QuorumReader::default(), Vec::new());
        for chunk in stream.chunks(chunk_len) {
            reader.push(Bytes::copy_from_slice(chunk));
            while let Some(message) = reader.next_message().unwrap() {
                decoded.push(message);
            }
        }
        assert_eq!(decoded, messages, "pieces of {chunk_len}");
        assert_eq!(reader.pending_bytes(), 0);
    }
    let mut truncated = QuorumReader::default();
    truncated.push(stream.freeze().slice(..7));
    assert!(truncated.is_within_message());
    assert_eq!(
        truncated.next_message(),
        Ok(None),
        "a partial message is not returned"
    );
    assert!(truncated.is_within_message(), "the length prefix was read");
}

#[test]
fn an_oversized_quorum_message_is_rejected_by_its_header() {
    let len = u32::try_from(MAX_MESSAGE_LEN).unwrap() + 1;
    let mut reader = QuorumReader::default();
    reader.push(Bytes::copy_from_slice(&len.to_le_bytes()));
    let rejected = reader.next_message();
    assert_eq!(
        rejected,
        Err(DecodeError::MessageLength(MAX_MESSAGE_LEN + 1))
    );
}
