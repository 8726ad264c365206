//! Builds record values and batches.

use std::fs::File;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use millrace_model::{BatchBuilder, BatchSpec, Compression, Header, LogId, Timestamp};

use crate::BenchError;
use crate::options::{CompressionOption, Load, Payload, STAMP_LEN};
use crate::shape::Shape;

/// Size of the pool from which values are cut cyclically. It exceeds the window of most codecs, so
/// random data stays incompressible.
const POOL_LEN: usize = 4 << 20;

/// Maximum bytes read from a payload file. The rest is ignored.
pub(crate) const MAX_FILE_LEN: u64 = 256 << 20;

/// A fixed seed, so that every run sends the same bytes.
const SEED: u64 = 0x6d69_6c6c;

/// Words for the text payload, typical of log lines.
const WORDS: [&str; 12] = [
    "broker ",
    "partition ",
    "offset ",
    "INFO ",
    "segment ",
    "rolled ",
    "at ",
    "2026-01-01 ",
    "leader ",
    "epoch ",
    "fetch ",
    "0x7f3a ",
];

impl From<CompressionOption> for Compression {
    fn from(option: CompressionOption) -> Self {
        match option {
            CompressionOption::None => Self::None,
            CompressionOption::Gzip => Self::Gzip,
            CompressionOption::Snappy => Self::Snappy,
            CompressionOption::Lz4 => Self::Lz4,
            CompressionOption::Zstd => Self::Zstd,
        }
    }
}

/// The wire format of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WireFormat {
    /// A native-protocol frame for this log.
    Frame(LogId),
    /// A bare record batch, as in the Kafka protocol.
    Bare,
}

/// The bytes that all values are cut from.
#[derive(Clone, Debug)]
pub(crate) struct Pool(Arc<[u8]>);

impl Pool {
    /// Creates the pool for the load's `--payload`.
    ///
    /// # Errors
    /// The payload file cannot be read or is empty.
    pub(crate) fn new(load: &Load) -> Result<Self, BenchError> {
        let mut random = fastrand::Rng::with_seed(SEED);
        let len = POOL_LEN.max(load.record_size.to);
        let bytes = match &load.payload {
            Payload::Random => {
                let mut bytes = vec![0; len];
                random.fill(&mut bytes);
                bytes
            }
            Payload::PartlyRandom {
                random: prefix,
                values,
            } => {
                let mut bytes = vec![0; load.record_size.to * values];
                for value in bytes.chunks_mut(load.record_size.to) {
                    random.fill(&mut value[..*prefix]);
                }
                bytes
            }
            Payload::Text => text(&mut random, len),
            Payload::File(path) => {
                let invalid = |reason: String| {
                    let path = path.display();
                    BenchError::Options(format!("--payload: {path}: {reason}"))
                };
                let mut bytes = Vec::new();
                File::open(path)
                    .and_then(|file| file.take(MAX_FILE_LEN).read_to_end(&mut bytes))
                    .map_err(|error| invalid(error.to_string()))?;
                if bytes.is_empty() {
                    return Err(invalid("the file is empty".to_owned()));
                }
                // Repeat a short file until it covers the longest value.
                let times = load.record_size.to.div_ceil(bytes.len());
                bytes.repeat(times)
            }
        };
        Ok(Self(bytes.into()))
    }

    /// Returns the whole pool, for callers that cut their own values.
    pub(crate) fn into_bytes(self) -> Bytes {
        Bytes::from_owner(self.0)
    }
}

/// Builds the batches of one producer for one partition.
pub(crate) struct BatchFactory {
    format: WireFormat,
    spec: BatchSpec,
    pool: Pool,
    /// Pool position of the next value.
    at: usize,
    value: Vec<u8>,
    builder: BatchBuilder,
}

impl BatchFactory {
    pub(crate) fn new(format: WireFormat, load: &Load, pool: Pool, seed: u64) -> Self {
        let spec = BatchSpec {
            compression: load.compression.into(),
            ..BatchSpec::default()
        };
        Self {
            format,
            spec,
            at: fastrand::Rng::with_seed(seed).usize(..pool.0.len()),
            pool,
            value: Vec::with_capacity(load.record_size.to),
            builder: BatchBuilder::new(),
        }
    }

    /// Builds a batch without time stamps in its values.
    pub(crate) fn plain(&mut self, shape: &Shape) -> Result<Bytes, BenchError> {
        self.batch(shape, |_, _| {})
    }

    /// Builds a batch whose values start with their scheduled time: `due` for the first, increasing
    /// by `interval` per record.
    pub(crate) fn stamped(
        &mut self,
        shape: &Shape,
        due: Duration,
        interval: Duration,
    ) -> Result<Bytes, BenchError> {
        self.batch(shape, |index, value| {
            let stamp = due + interval * index;
            let nanos = u64::try_from(stamp.as_nanos()).unwrap_or(u64::MAX);
            if let Some(stamp_bytes) = value.first_chunk_mut::<STAMP_LEN>() {
                *stamp_bytes = nanos.to_le_bytes();
            }
        })
    }

    fn batch(
        &mut self,
        shape: &Shape,
        stamp: impl Fn(u32, &mut [u8]),
    ) -> Result<Bytes, BenchError> {
        let created = now();
        for (index, size) in (0..).zip(&shape.sizes) {
            self.cut(*size);
            stamp(index, &mut self.value);
            let no_headers = std::iter::empty::<Header<'_>>();
            self.builder
                .append(None, Some(&self.value), no_headers, created)?;
        }
        match self.format {
            WireFormat::Frame(log) => {
                let mut out = BytesMut::new();
                self.builder.build_frame(log, &self.spec, &mut out)?;
                Ok(out.freeze())
            }
            WireFormat::Bare => Ok(self.builder.build(&self.spec)?.into()),
        }
    }

    /// Cuts the next value, wrapping around at the end of the pool.
    fn cut(&mut self, size: usize) {
        self.value.clear();
        let pool = &self.pool.0;
        let first = size.min(pool.len() - self.at);
        self.value
            .extend_from_slice(&pool[self.at..self.at + first]);
        self.value.extend_from_slice(&pool[..size - first]);
        self.at = (self.at + size) % pool.len();
    }
}

/// Returns the time stamp at the start of a value.
pub(crate) fn stamp_of(value: &[u8]) -> Option<Duration> {
    let nanos = u64::from_le_bytes(*value.first_chunk::<STAMP_LEN>()?);
    Some(Duration::from_nanos(nanos))
}

fn text(random: &mut fastrand::Rng, len: usize) -> Vec<u8> {
    let mut text = Vec::with_capacity(len + 16);
    while text.len() < len {
        text.extend_from_slice(WORDS[random.usize(..WORDS.len())].as_bytes());
    }
    text.truncate(len);
    text
}

pub(crate) fn now() -> Timestamp {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    Timestamp(since.map_or(0, |time| {
        i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::load;
    use crate::shape::Shapes;
    use millrace_model::{Decompressor, RecordBatch};
    use std::io::Write;

    fn values(batch: &[u8]) -> Vec<Vec<u8>> {
        let (batch, mut scratch) = (RecordBatch::check(batch).unwrap(), Decompressor::new());
        let records = batch.records(&mut scratch, 1 << 20).unwrap();
        let values = records.map(|record| record.unwrap().value.unwrap().to_vec());
        values.collect()
    }

    fn factory_and_shapes(line: &str) -> (BatchFactory, Shapes) {
        let load = load(&line.split_ascii_whitespace().collect::<Vec<_>>());
        let factory = BatchFactory::new(WireFormat::Bare, &load, Pool::new(&load).unwrap(), 1);
        (factory, Shapes::new(&load, 1))
    }

    #[test]
    fn the_records_of_a_batch_differ() {
        let (mut factory, shapes) = factory_and_shapes("produce --batch 64 --compression zstd");
        let batch = factory.plain(shapes.of(0)).unwrap();
        assert!(batch.len() > 64 * 1024, "random bytes do not compress");
        let values = values(&batch);
        assert!((1..64).all(|other| values[other] != values[0]));
    }

    #[test]
    fn each_record_carries_its_scheduled_time() {
        let (mut factory, shapes) = factory_and_shapes("e2e --batch 3 --size 8..20");
        let milli = Duration::from_millis(1);
        let batch = factory.stamped(shapes.of(1), 7 * milli, milli).unwrap();
        let stamps: Vec<_> = values(&batch).iter().map(|value| stamp_of(value)).collect();
        assert_eq!(stamps, [Some(7 * milli), Some(8 * milli), Some(9 * milli)]);
        assert_eq!(stamp_of(b"short"), None);
    }

    #[test]
    fn a_payload_file_is_sent_in_a_loop() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(b"abcde").unwrap();
        let line = format!(
            "produce --batch 5 --size 3 --payload file:{}",
            file.path().display()
        );
        let (mut factory, shapes) = factory_and_shapes(&line);
        let sent = values(&factory.plain(shapes.of(0)).unwrap()).concat();
        let sent = String::from_utf8(sent).unwrap();
        assert!("abcde".repeat(5).contains(&sent), "{sent}");
    }

    #[test]
    fn an_empty_payload_file_is_reported() {
        let empty = tempfile::NamedTempFile::new().unwrap();
        for path in [empty.path().display().to_string(), "/nowhere".to_owned()] {
            let load = load(&["produce", "--payload", &format!("file:{path}")]);
            let error = Pool::new(&load).unwrap_err().to_string();
            assert!(error.contains(&path), "{error}");
        }
    }

    #[test]
    fn a_batch_of_one_mebibyte_includes_its_headers() {
        for size in [10, 63, 64, 1024, 8192] {
            let (mut factory, shapes) =
                factory_and_shapes(&format!("produce --batch-bytes 1MiB --size {size}"));
            let len = factory.plain(shapes.of(0)).unwrap().len();
            assert!((900_000..=1 << 20).contains(&len), "{size}: {len}");
        }
    }
}
