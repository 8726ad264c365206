//! The client settings that can differ between the topics and groups of a run.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::kafka::MAX_WAIT_MS;
use crate::options::{AcksOption, CompressionOption, Load};
use crate::shape::BatchSize;

/// The default linger time, as in the OpenMessaging Benchmark's Kafka drivers.
const LINGER: Duration = Duration::from_millis(1);

/// The default bytes per batch.
const BATCH_BYTES: usize = 64 << 10;

/// Kafka's `auto.commit.interval.ms`.
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);

/// The producers of one topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ProducerSettings {
    pub(crate) count: usize,
    pub(crate) acks: AcksOption,
    pub(crate) compression: CompressionOption,
    pub(crate) idempotent: bool,
    pub(crate) transaction: Option<Duration>,
    pub(crate) linger: Duration,
    pub(crate) batch_bytes: usize,
    /// The limit with keys and headers. `--batch` alone sets none.
    pub(crate) encoded_batch_bytes: Option<usize>,
    /// Whether each partition lingers by itself and has its own requests, as in librdkafka.
    pub(crate) request_per_batch: bool,
}

impl Default for ProducerSettings {
    fn default() -> Self {
        Self {
            count: 0,
            acks: AcksOption::All,
            compression: CompressionOption::None,
            idempotent: true,
            transaction: None,
            linger: LINGER,
            batch_bytes: BATCH_BYTES,
            encoded_batch_bytes: Some(BATCH_BYTES),
            request_per_batch: false,
        }
    }
}

impl ProducerSettings {
    /// Returns the settings that the options give each of `topics`.
    pub(crate) fn of(load: &Load, topics: usize) -> Self {
        let by_records = load
            .batch
            .map(|records| u64::from(records.get()) * load.record_size.mean());
        let batch_bytes = by_records.into_iter().chain(load.batch_bytes).min();
        Self {
            count: load.producers.get() / topics,
            acks: load.acks,
            compression: load.compression,
            idempotent: load.is_idempotent(),
            transaction: load.application.transaction,
            linger: load.linger.unwrap_or(LINGER),
            batch_bytes: batch_bytes.map_or(BATCH_BYTES, |bytes| bytes as usize),
            encoded_batch_bytes: (load.batch_bytes.map(|bytes| bytes as usize))
                .or(load.batch.is_none().then_some(BATCH_BYTES)),
            request_per_batch: false,
        }
    }

    pub(crate) fn batch_limit(&self) -> BatchSize {
        BatchSize {
            values: self.batch_bytes,
            encoded: self.encoded_batch_bytes.unwrap_or(usize::MAX),
        }
    }
}

/// Kafka's `fetch.min.bytes` and `fetch.max.wait.ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FetchWait {
    pub(crate) min_bytes: usize,
    pub(crate) max_wait: Duration,
}

impl FetchWait {
    /// The longest wait, which ends before the request times out.
    pub(crate) const MAX: Duration = Duration::from_secs(30);
}

impl Default for FetchWait {
    fn default() -> Self {
        Self {
            min_bytes: 1,
            max_wait: Duration::from_millis(MAX_WAIT_MS as u64),
        }
    }
}

/// When a member commits its offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Commits {
    Every(Duration),
    /// After each fetch that returned records, without waiting for the response.
    EachFetch,
    /// Only when it gives up its partitions.
    Never,
}

impl Commits {
    /// An interval of zero means each fetch.
    pub(crate) fn every(interval: Duration) -> Self {
        match interval.is_zero() {
            true => Self::EachFetch,
            false => Self::Every(interval),
        }
    }

    /// Returns the nearest interval, for a client that commits only at intervals.
    pub(super) fn interval(self) -> Duration {
        match self {
            Self::Every(interval) => interval,
            Self::EachFetch => Duration::from_millis(1),
            Self::Never => Duration::from_secs(u32::MAX.into()),
        }
    }

    /// Returns the commits of the options.
    pub(crate) fn of(load: &Load) -> Self {
        let interval = load.application.commit_interval;
        interval.map(Self::every).unwrap_or_default()
    }
}

impl Default for Commits {
    fn default() -> Self {
        Self::Every(COMMIT_INTERVAL)
    }
}
