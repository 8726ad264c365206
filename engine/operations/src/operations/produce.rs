//! Appends a single record for a caller that has no producer.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use millrace_model::batch::Header;
use millrace_model::{BatchBuilder, BatchSpec, ErrorCode, LogId, Offset};
use millrace_replication::Rejection;
use millrace_runtime::sleep;
use millrace_shard::clock;
use millrace_shard::partition::ValidationLevel;
use millrace_shard::shard::Shard;
use serde::{Deserialize, Serialize};

use super::owners::call_owner;
use super::{Caller, records};
use crate::log_io;

/// Timeout for replication. A replica that takes longer is unlikely to finish soon.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A record to append.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRecord {
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    pub headers: Vec<(String, Option<Vec<u8>>)>,
}

/// Appends a record and waits until all in-sync replicas have it.
///
/// # Errors
/// The caller is not authorized, another broker leads the partition, or the topic rejects the
/// record.
pub async fn produce(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    log: LogId,
    record: &NewRecord,
) -> Result<Offset, Rejection> {
    produce_batch(shard, caller, log, batch(record)?).await
}

/// Like [`produce`], for a record batch that a broker has built.
pub(crate) async fn produce_batch(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    log: LogId,
    batch: Bytes,
) -> Result<Offset, Rejection> {
    let limits = records::admit_producer(shard, caller, log)?;
    shard.metadata().leading_epoch(log)?;
    records::check_batch_len(batch.len(), limits.max_batch_len)?;
    let append = async move |shard: Rc<Shard>| append(&shard, log, batch).await;
    call_owner(shard, log, append).await
}

fn batch(record: &NewRecord) -> Result<Bytes, Rejection> {
    let headers = record.headers.iter().map(|(name, value)| Header {
        key: name.as_bytes(),
        value: value.as_deref(),
    });
    let (key, value) = (record.key.as_deref(), record.value.as_deref());
    let reject = |error: millrace_model::batch::BuildError| {
        Rejection::new(ErrorCode::MessageTooLarge, error.to_string())
    };
    let mut builder = BatchBuilder::new();
    builder
        .append(key, value, headers, clock::timestamp())
        .map_err(reject)?;
    let batch = builder.build(&BatchSpec::default()).map_err(reject)?;
    Ok(batch.into())
}

async fn append(shard: &Rc<Shard>, log: LogId, mut batch: Bytes) -> Result<Offset, Rejection> {
    let partition = shard
        .partition(shard.metadata().log_for_producers(log))
        .await?;
    let checked =
        partition
            .validator()
            .check_records(&mut batch, ValidationLevel::Header, shard.budget());
    let growth = checked.await.map_err(|rejected| rejected.rejection)?;
    let timed_out = async {
        sleep(TIMEOUT).await;
        let message = "not all replicas have the record yet; it may still be stored";
        Err(Rejection::new(ErrorCode::RequestTimedOut, message))
    };
    or(log_io::append(&partition, &batch, growth), timed_out).await
}
