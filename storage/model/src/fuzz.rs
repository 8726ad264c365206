//! Bodies of the fuzz targets. Each accepts arbitrary bytes, must not panic, and asserts the
//! invariants of any accepted input. `tests/fuzz.rs` runs each briefly.
//!
//! Checksums would reject almost every input early, so each body tries the bytes both unchanged and
//! with corrected checksums.

use crate::batch::{BATCH_HEADER_LEN, BatchHeader, Records};
use crate::{
    BatchBuilder, BatchSpec, Compression, Decompressor, EmptyFrame, FRAME_HEADER_LEN, Frame,
    FrameFilter, FrameHeader, LeaderEpoch, LogId, Offset, ProducedFrame, RecordBatch, Timestamp,
    TopicName, TopicSettings, TransactionMarker, Transactions, WriteHeader,
};

/// The decompression limit: large enough for any mutation of a small batch, and small enough for a
/// decompression bomb to reach.
const LIMIT: usize = 1 << 20;

/// A nonzero time close to the timestamps in the seed corpus.
const NOW: Timestamp = Timestamp(1_700_000_000_000);

/// Fuzzes frame headers, stored frames and produced frames, using the default log id.
pub fn frame(data: &[u8]) {
    let seed = LogId::default().checksum_seed();
    check_frame(data, seed);
    let mut repaired = data.to_vec();
    repair_frame(&mut repaired, seed);
    check_frame(&repaired, seed);
}

/// Fuzzes write headers.
pub fn write_header(data: &[u8]) {
    let seed = LogId::default().checksum_seed();
    let mut repaired = data.to_vec();
    repair_header(&mut repaired, WriteHeader::MAGIC, seed);
    for bytes in [data, &repaired] {
        if let Ok(header) = WriteHeader::parse(bytes, seed) {
            assert_eq!(header.seal(seed), bytes[..FRAME_HEADER_LEN]);
            assert!(header.durable_end <= header.next_offset);
        }
    }
}

/// Fuzzes record batches: headers, decompression and record iteration.
pub fn record_batch(data: &[u8]) {
    check_batch(data);
    let mut repaired = data.to_vec();
    repair_batch(&mut repaired);
    check_batch(&repaired);
}

/// Fuzzes the decompressors. The first byte selects the codec and the rest is its input.
pub fn decompress(data: &[u8]) {
    let Some((&choice, stored)) = data.split_first() else {
        return;
    };
    let compression = Compression::ALL[usize::from(choice) % Compression::ALL.len()];
    let mut decompressor = Decompressor::new();
    for limit in [0, stored.len(), LIMIT] {
        if let Ok(out) = decompressor.decompress(compression, stored, limit) {
            assert!(out.len() <= limit);
        }
    }
}

/// Fuzzes settings, given as `name=value` lines, and topic names.
pub fn settings(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Ok(name) = TopicName::parse(&text) {
        assert_eq!(name.as_str(), text);
    }
    let mut settings = TopicSettings::default();
    for (name, value) in text.lines().filter_map(|line| line.split_once('=')) {
        let before = settings.clone();
        if settings.set(name, value).is_err() {
            assert_eq!(settings, before, "a rejected setting must change nothing");
        }
    }
    let entries: Vec<_> = settings
        .entries()
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value))
        .collect();
    match TopicSettings::resolve(&TopicSettings::default(), &entries) {
        Ok(read) => assert_eq!(read, settings, "a displayed setting can be parsed"),
        Err(error) => assert!(
            settings.min_compaction_lag_ms > settings.max_compaction_lag_ms,
            "the displayed settings are inconsistent: {error}"
        ),
    }
}

fn check_frame(bytes: &[u8], seed: u32) {
    if let Ok(header) = FrameHeader::parse(bytes, seed) {
        assert_eq!(header.seal(seed), bytes[..FRAME_HEADER_LEN]);
        assert!(header.next_offset() > header.base_offset);
    }
    if let Ok(frame) = Frame::check_stored(bytes, seed) {
        assert_eq!(frame.bytes(), &bytes[..frame.len()]);
        assert_eq!(
            frame.batch().header().base_offset,
            frame.header().base_offset
        );
        assert_eq!(
            frame.batch().bytes().len(),
            frame.header().batch_len as usize
        );
        check_filtered(&frame, seed);
        check_marker(&frame, seed);
    }
    check_produced(bytes, seed);
}

/// Checks that a marker survives re-encoding.
fn check_marker(frame: &Frame<'_>, seed: u32) {
    let header = frame.header();
    if let Some(marker) = TransactionMarker::of(&frame.batch()) {
        let round_tripped = marker.frame(header.base_offset, header.leader_epoch, NOW, seed);
        let round_tripped =
            Frame::check_stored(&round_tripped, seed).expect("a marker frame is valid");
        assert_eq!(TransactionMarker::of(&round_tripped.batch()), Some(marker));
    }
}

/// Checks that a filtered frame is valid and contains the retained records.
fn check_filtered(frame: &Frame<'_>, seed: u32) {
    let (mut filter, mut out) = (FrameFilter::default(), Vec::new());
    let keep_even = |records: Records<'_>, retain_mask: &mut Vec<bool>| {
        for record in records {
            retain_mask.push(record?.offset.0.is_multiple_of(2));
        }
        Ok(())
    };
    if let Ok(filtered) = filter.filter(frame, keep_even)
        && filtered.kept > 0
        && filtered.removed > 0
        && filter.write(frame, NOW, seed, &mut out).is_ok()
    {
        let compacted = Frame::check_stored(&out, seed).expect("the compacted frame is valid");
        assert_eq!(compacted.next_offset(), frame.next_offset());
        let round_tripped = filter.filter(&compacted, keep_even);
        assert_eq!(
            round_tripped.map(|round_tripped| (round_tripped.kept, round_tripped.removed)),
            Ok((filtered.kept, 0))
        );
    }
    let empty = EmptyFrame::of(frame);
    let bytes = empty.encode(seed);
    let read = Frame::check_stored(&bytes, seed).expect("an empty frame is valid");
    assert_eq!(EmptyFrame::of(&read), empty);
}

fn check_produced(bytes: &[u8], seed: u32) {
    let mut settings = TopicSettings::default();
    for timestamp_type in ["CreateTime", "LogAppendTime"] {
        settings
            .set("message.timestamp.type", timestamp_type)
            .expect("the value is valid");
        let limits = settings.produce_limits();
        let mut buffer = bytes.to_vec();
        let is_plain = ProducedFrame::check(&mut buffer, seed, &limits, NOW).is_ok();
        let transactions = Transactions::Accepted;
        let Ok(produced) = ProducedFrame::check_with(&mut buffer, seed, &limits, NOW, transactions)
        else {
            assert!(
                !is_plain,
                "enabling transactions accepts all other batches too"
            );
            continue;
        };
        assert_eq!(is_plain, !produced.batch().attributes.is_transactional());
        let frame = produced.assign(Offset(77), LeaderEpoch(3), NOW);
        let (sealed, next) = (frame.header().seal(seed), frame.next_offset());
        let stored =
            Frame::check_stored(&buffer, seed).expect("a frame with assigned offsets is valid");
        assert_eq!(stored.bytes()[..FRAME_HEADER_LEN], sealed);
        assert_eq!(stored.next_offset(), next);
        assert_eq!(stored.header().append_timestamp, NOW);
        assert_eq!(stored.len(), bytes.len());
    }
}

fn check_batch(bytes: &[u8]) {
    let Ok(batch) = RecordBatch::check(bytes) else {
        return;
    };
    let mut scratch = Decompressor::new();
    let valid = batch
        .unpack(&mut scratch, LIMIT)
        .and_then(|records| records.survey())
        .is_ok();
    let Ok(records) = batch.records(&mut scratch, LIMIT) else {
        assert!(!valid);
        return;
    };
    let read = records.clone().filter(Result::is_ok).count();
    assert!(read <= batch.header().record_count as usize);
    if valid {
        assert_eq!(read, batch.header().record_count as usize);
        if read > 0 {
            check_rebuilt(batch.header(), records);
        }
    }
}

/// Checks that records survive re-encoding.
fn check_rebuilt(header: &BatchHeader, records: Records<'_>) {
    let mut builder = BatchBuilder::new();
    for record in records.clone() {
        let record = record.expect("the records were validated");
        let added = builder.append(record.key, record.value, record.headers(), record.timestamp);
        added.expect("records from one batch fit in a batch");
    }
    let rebuilt = builder
        .build(&BatchSpec::default())
        .expect("there are records");
    let rebuilt = RecordBatch::check(&rebuilt).expect("the built batch is valid");
    let mut scratch = Decompressor::new();
    let round_tripped = rebuilt
        .records(&mut scratch, LIMIT)
        .expect("uncompressed records are available");
    for (record, round_tripped) in records.zip(round_tripped) {
        let record = record.expect("the records were validated");
        let mut round_tripped = round_tripped.expect("the built batch can be read");
        round_tripped.offset = header.base_offset.plus(round_tripped.offset.0);
        assert!(record.headers().eq(round_tripped.headers()));
        assert_eq!(
            (record.key, record.value),
            (round_tripped.key, round_tripped.value)
        );
        assert_eq!(
            (record.offset, record.timestamp),
            (round_tripped.offset, round_tripped.timestamp)
        );
    }
}

fn repair_frame(bytes: &mut [u8], seed: u32) {
    if let Some(batch) = bytes.get_mut(FRAME_HEADER_LEN..) {
        // The padding is not part of the batch, so its length is kept as it is.
        let declared = batch.get(8..12).and_then(|len| len.first_chunk().copied());
        let len = declared.map_or(0, u32::from_be_bytes) as usize;
        if let Some(batch) = len.checked_add(12).and_then(|len| batch.get_mut(..len)) {
            repair_crc(batch);
        }
    }
    repair_header(bytes, FrameHeader::MAGIC, seed);
}

fn repair_header(bytes: &mut [u8], magic: u32, seed: u32) {
    if bytes.len() >= FRAME_HEADER_LEN {
        bytes[..4].copy_from_slice(&magic.to_le_bytes());
        let checksum = crc32c::crc32c_append(seed, &bytes[8..FRAME_HEADER_LEN]);
        bytes[4..8].copy_from_slice(&checksum.to_le_bytes());
    }
}

fn repair_batch(bytes: &mut [u8]) {
    if bytes.len() >= BATCH_HEADER_LEN {
        let len = u32::try_from(bytes.len() - 12).unwrap_or(u32::MAX);
        bytes[8..12].copy_from_slice(&len.to_be_bytes());
        bytes[16] = 2;
        repair_crc(bytes);
    }
}

fn repair_crc(batch: &mut [u8]) {
    if batch.len() >= BATCH_HEADER_LEN {
        let crc = BatchHeader::compute_crc(batch);
        batch[17..21].copy_from_slice(&crc.to_be_bytes());
    }
}
