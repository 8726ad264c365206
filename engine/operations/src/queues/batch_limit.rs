//! Compresses a record that the broker copies to a topic in which it would not fit otherwise.

use millrace_delays::Delivery;
use millrace_model::{
    BatchBuilder, BatchSpec, Compression, CompressionType, Header, Timestamp, TopicSettings,
};
use millrace_shard::shard::{Shard, max_batch_len};

/// Maximum size before compression. A redrive must be able to pass the record between brokers.
const MAX_UNCOMPRESSED_LEN: usize = 2 << 20;

/// The batches that a topic accepts.
#[derive(Clone, Copy)]
pub(crate) struct BatchLimit {
    pub(crate) max_len: usize,
    pub(crate) compression: CompressionType,
}

impl BatchLimit {
    /// Returns the size up to which a topic accepts a batch, even of a single record.
    pub(crate) fn max_len_of(shard: &Shard, settings: &TopicSettings) -> usize {
        let reserved = usize::from(settings.delays()) * Delivery::HEADERS_LEN;
        max_batch_len(shard, settings).saturating_sub(reserved)
    }

    /// Returns a codec with which a batch of this one record fits, and that batch.
    pub(crate) fn compress(
        self,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[Header<'_>],
        now: Timestamp,
    ) -> Option<(Compression, Vec<u8>)> {
        let codecs = match &self.compression {
            // Callers overestimate the uncompressed size. Older consumers cannot read zstd.
            CompressionType::Producer => {
                &[Compression::None, Compression::Lz4, Compression::Zstd][..]
            }
            CompressionType::Codec(codec) => std::slice::from_ref(codec),
        };
        codecs.iter().find_map(|&compression| {
            let mut builder = BatchBuilder::new();
            builder
                .append(key, value, headers.iter().copied(), now)
                .ok()?;
            if builder.len() > MAX_UNCOMPRESSED_LEN {
                return None;
            }
            let batch = builder
                .build(&BatchSpec {
                    compression,
                    ..BatchSpec::default()
                })
                .ok()?;
            (batch.len() <= self.max_len).then_some((compression, batch))
        })
    }
}
