//! Benchmarks scanning the records of a produced batch, compared with the copy and the CRC that
//! every batch needs.
#![allow(missing_docs, reason = "criterion's macros make undocumented items")]
#![allow(
    clippy::unwrap_used,
    reason = "a benchmark that fails should say so at once"
)]

use std::hint::black_box;

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use millrace_model::batch::Compressor;
use millrace_model::{
    BatchBuilder, BatchSpec, Compression, Decompressor, FRAME_HEADER_LEN, Header, LogId, Offset,
    ProducedFrame, RecordBatch, Timestamp, TopicSettings, frame_len_for,
};

const NOW: Timestamp = Timestamp(1_700_000_000_000);

/// Bytes of records in a batch before they are compressed.
const BATCH_LEN: usize = 64 << 10;

const LIMIT: usize = 1 << 30;

/// Values that compress to about a third, as text with numbers does.
fn value(random: &mut fastrand::Rng, len: usize) -> Vec<u8> {
    let mut value = Vec::with_capacity(len + 16);
    while value.len() < len {
        let word = ["order ", "shipped ", "customer ", "total "][random.usize(..4)];
        value.extend_from_slice(word.as_bytes());
        value.extend_from_slice(random.u32(..100_000).to_string().as_bytes());
    }
    value.truncate(len);
    value
}

fn batch(record_len: usize, compression: Compression) -> Vec<u8> {
    let (mut builder, mut random) = (BatchBuilder::new(), fastrand::Rng::with_seed(5));
    for at in 0..BATCH_LEN / record_len {
        let no_headers = std::iter::empty::<Header<'_>>();
        let timestamp = Timestamp(NOW.0 + at as i64 / 8);
        let value = value(&mut random, record_len);
        builder
            .append(None, Some(&value), no_headers, timestamp)
            .unwrap();
    }
    let spec = BatchSpec {
        compression,
        ..BatchSpec::default()
    };
    builder.build(&spec).unwrap()
}

fn records(criterion: &mut Criterion) {
    let limits = TopicSettings::default().produce_limits();
    let seed = LogId::default().checksum_seed();
    for record_len in [100, 1024] {
        for compression in Compression::ALL {
            let batch = batch(record_len, compression);
            let mut buffer = vec![0; frame_len_for(batch.len()).unwrap()];
            let batch_range = FRAME_HEADER_LEN..FRAME_HEADER_LEN + batch.len();
            let mut group = criterion.benchmark_group(format!("{compression} {record_len}"));
            group.throughput(Throughput::Bytes(batch.len() as u64));
            let id = |name: &str| BenchmarkId::from_parameter(name);
            group.bench_function(id("copy and CRC"), |b| {
                b.iter(|| {
                    buffer[batch_range.clone()].copy_from_slice(black_box(&batch));
                    RecordBatch::check(&buffer[batch_range.clone()])
                        .unwrap()
                        .header()
                        .crc
                });
            });
            group.bench_function(id("append"), |b| {
                b.iter(|| {
                    buffer[batch_range.clone()].copy_from_slice(black_box(&batch));
                    let frame =
                        ProducedFrame::check_batch(&mut buffer, batch.len(), seed, &limits, NOW);
                    let frame = frame.unwrap().assign(Offset(7), Default::default(), NOW);
                    frame.next_offset()
                });
            });
            let checked = RecordBatch::check(&batch).unwrap();
            let mut scratch = Decompressor::new();
            group.bench_function(id("survey"), |b| {
                b.iter(|| {
                    checked
                        .unpack(&mut scratch, LIMIT)
                        .unwrap()
                        .survey()
                        .unwrap()
                });
            });
            let mut compressor = Compressor::default();
            group.bench_function(id("recompress to lz4"), |b| {
                b.iter(|| {
                    let records = checked.unpack(&mut scratch, LIMIT).unwrap();
                    let lz4 = records.recompress(Compression::Lz4, None, NOW, &mut compressor);
                    lz4.unwrap().len()
                });
            });
        }
    }
}

criterion_group!(benches, records);
criterion_main!(benches);
