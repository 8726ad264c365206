//! Scans batches for [`super::browse`] when a schema registry is configured.
//!
//! Each scan has its own thread. The shard's blocking pool also creates segment files, so it must
//! not wait for a registry.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use millrace_console::record::{DisplayBytes, LISTED_BYTES, Record, SchemaDecoding};
use millrace_console::responses::Undecoded;
use millrace_model::batch::{self, BatchError, BatchHeader, RecordBatch};
use millrace_model::{Decompressor, ErrorCode, LogId, Offset};
use millrace_replication::Rejection;
use millrace_schema::{Decoded, Error, Framed, Part, Registry, SchemaId};
use millrace_shard::shard::Shard;

use super::browse::{Direction, MAX_DECOMPRESSED_BYTES, RecordRange, unreadable};

/// Time after which a page ends early. The next page continues from there.
const PAGE_TIME: Duration = Duration::from_secs(2);

/// Time after which the remaining records of a page are not decoded. With one more download, it
/// stays below the timeout of a read from another broker.
const MAX_TIME: Duration = Duration::from_secs(12);

/// Maximum concurrent scans in the process. A scan continues after its client has disconnected.
const MAX_SCANS: usize = 32;

/// The approximate peak memory of a scan.
const SCAN_BYTES: usize = 20 << 20;

static SCANS: AtomicUsize = AtomicUsize::new(0);

/// The schema cache that all shards share. It is replaced when the settings change.
static REGISTRY: Mutex<Option<Arc<Registry>>> = Mutex::new(None);

/// Decodes the records of one page.
#[derive(Clone)]
pub(super) struct Decoder {
    registry: Arc<Registry>,
    topic: String,
    partition: u32,
    started_at: Instant,
    max_scans: usize,
}

/// The result of a scan.
#[derive(Default)]
pub(super) struct Scan {
    /// The matches in offset order. One more than requested shows that there are further matches.
    pub(super) records: Vec<Record>,
    pub(super) scanned: u64,
    pub(super) undecoded: Undecoded,
}

impl Decoder {
    /// Returns `None` if no registry is configured.
    pub(super) fn for_log(shard: &Shard, log: LogId) -> Option<Self> {
        let config = shard.config();
        let url = config.schema_registry.0.as_deref()?;
        let credentials = config.schema_registry_credentials.0.as_deref();
        let topic = shard.metadata().name(log.topic).to_string();
        // Their keys and values start with a version number, which resembles a schema ID.
        if millrace_model::is_internal_topic(&topic) {
            return None;
        }
        let mut shared = REGISTRY.lock().unwrap_or_else(PoisonError::into_inner);
        shared.take_if(|registry| !registry.is_for(url, credentials));
        let registry = shared.get_or_insert_with(|| Arc::new(Registry::new(url, credentials)));
        Some(Self {
            registry: Arc::clone(registry),
            topic,
            partition: log.partition.0,
            started_at: millrace_runtime::now(),
            max_scans: max_scans(
                config.shard_memory_bytes.as_usize(),
                shard.all_shards().count(),
            ),
        })
    }

    pub(super) fn is_page_due(&self) -> bool {
        millrace_runtime::elapsed(self.started_at) >= PAGE_TIME
    }

    /// Finds the matching records of `batches` within `range`.
    pub(super) async fn scan(
        self,
        batches: Vec<Vec<u8>>,
        range: Range<Offset>,
        requested: RecordRange,
    ) -> Result<Scan, Rejection> {
        let permit = ScanPermit::acquire(self.max_scans)?;
        let scan = millrace_runtime::detached(move || {
            let _permit = permit;
            self.scan_blocking(batches, &range, &requested)
        });
        match scan.await {
            Ok(scan) => scan.map_err(|error| unreadable(&error)),
            Err(error) => Err(Rejection::new(
                ErrorCode::UnknownServerError,
                format!("cannot decode records: {error}"),
            )),
        }
    }

    fn scan_blocking(
        &self,
        batches: Vec<Vec<u8>>,
        range: &Range<Offset>,
        requested: &RecordRange,
    ) -> Result<Scan, BatchError> {
        let (mut scan, mut scratch) = (Scan::default(), Decompressor::new());
        'batches: for bytes in in_order(batches, requested.way) {
            let batch = RecordBatch::check(&bytes)?;
            let header = *batch.header();
            let records = batch.records(&mut scratch, MAX_DECOMPRESSED_BYTES)?;
            let records = in_order(records.collect::<Result<Vec<_>, _>>()?, requested.way);
            for record in records.iter().filter(|it| range.contains(&it.offset)) {
                if scan.records.len() > requested.records {
                    break 'batches;
                }
                self.inspect(&header, record, requested, &mut scan);
            }
        }
        scan.records = in_order(scan.records, requested.way);
        Ok(scan)
    }

    fn inspect(
        &self,
        header: &BatchHeader,
        record: &batch::Record<'_>,
        requested: &RecordRange,
        scan: &mut Scan,
    ) {
        let parts = [(Part::Key, record.key), (Part::Value, record.value)];
        let [key, value] = parts.map(|(part, bytes)| {
            let headers = record.headers().map(|header| (header.key, header.value));
            let framed = Framed::find(part, bytes?, headers)?;
            let result =
                self.registry
                    .decode(&self.topic, &framed, Some(self.started_at + MAX_TIME));
            Some(Outcome {
                id: framed.id,
                result,
            })
        });
        scan.scanned += 1;
        if let Some(error) = value
            .iter()
            .chain(&key)
            .find_map(|it| it.result.as_ref().err())
        {
            scan.undecoded.undecoded += 1;
            scan.undecoded
                .undecoded_why
                .get_or_insert_with(|| error.to_string());
        }
        let [key_text, value_text] = [&key, &value].map(|it| it.as_ref()?.search_text());
        let mut decoded = *record;
        decoded.key = key_text.as_deref().map(str::as_bytes).or(record.key);
        decoded.value = value_text.as_deref().map(str::as_bytes).or(record.value);
        if requested
            .query
            .matches_decoded(self.partition, record, &decoded)
        {
            scan.records.push(Record {
                key_schema: key.as_ref().map(|it| it.preview(LISTED_BYTES).into()),
                value_schema: value.as_ref().map(|it| it.preview(requested.shown).into()),
                ..Record::of(self.partition, header, record, requested.shown)
            });
        }
    }
}

fn in_order<T>(mut items: Vec<T>, direction: Direction) -> Vec<T> {
    if direction == Direction::Back {
        items.reverse();
    }
    items
}

/// An attempt to decode a key or value.
struct Outcome {
    id: SchemaId,
    result: Result<Decoded, Error>,
}

impl Outcome {
    /// Returns the text that a query sees. A string has no quotes, so that `key:user-17` matches.
    fn search_text(&self) -> Option<Cow<'_, str>> {
        let json = &self.result.as_ref().ok()?.json;
        match json.starts_with('"') {
            true => serde_json::from_str(json).ok().map(Cow::Owned),
            false => Some(Cow::Borrowed(json)),
        }
    }

    fn preview(&self, max: usize) -> SchemaDecoding {
        let decoded = self.result.as_ref().ok();
        let json = decoded
            .map(|it| DisplayBytes::of(it.json.as_bytes(), max))
            .unwrap_or_default();
        SchemaDecoding {
            id: self.id.to_string(),
            format: decoded.map(|it| it.format.to_owned()),
            json: json.text,
            cut: json.is_truncated,
            error: self.result.as_ref().err().map(ToString::to_string),
        }
    }
}

/// Derives the limit from `shard.memory.bytes`, which is fitted to the process's memory limit.
fn max_scans(shard_memory: usize, shards: usize) -> usize {
    (shard_memory.saturating_mul(shards) / SCAN_BYTES).clamp(1, MAX_SCANS)
}

struct ScanPermit;

impl ScanPermit {
    fn acquire(max_scans: usize) -> Result<Self, Rejection> {
        let (running, permit) = (SCANS.fetch_add(1, Ordering::Relaxed), Self);
        let message = "too many concurrent reads are decoding records; try again";
        match running < max_scans {
            true => Ok(permit),
            false => Err(Rejection::new(ErrorCode::ThrottlingQuotaExceeded, message)),
        }
    }
}

impl Drop for ScanPermit {
    fn drop(&mut self) {
        SCANS.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn less_memory_allows_fewer_scans() {
        assert_eq!(max_scans(4 << 20, 1), 1);
        assert_eq!(max_scans(128 << 20, 1), 6);
        assert_eq!(max_scans(128 << 20, 64), MAX_SCANS);
    }
}
