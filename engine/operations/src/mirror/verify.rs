//! Compares a partition with its source, batch by batch, on the shard that leads it.
//!
//! Both sides' batches are validated when they are read, so equal CRCs mean equal records.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use millrace_console::mirror::Verification;
use millrace_mirror::{FetchPosition, FetchSession, compare, split};
use millrace_model::{BatchHeader, LogId, Offset, TopicId};
use millrace_replication::Rejection;
use millrace_runtime::{elapsed, now, sleep};
use millrace_services::TieredPartition;
use millrace_services::mirror::mirrored_end;
use millrace_services::remote::Access;
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;

use super::client::{EARLIEST, LATEST, SourceClient, offsets_of, offsets_request};
use super::connection::check;
use super::failure;
use super::link::{NAMED_FETCH_VERSION, RESPONSE_BYTES};
use crate::log_io::headers;

/// How long one request compares.
const TIME_LIMIT: Duration = Duration::from_secs(3);

/// The pause after a response without records, which quotas and remote reads cause.
const EMPTY_RESPONSE_BACKOFF: Duration = Duration::from_millis(100);

/// Compares from `from`, or from the later log start offset, for a few seconds.
pub(super) async fn compare_part(
    shard: Rc<Shard>,
    log: LogId,
    from: Offset,
) -> Result<Verification, Rejection> {
    let (partition, started_at) = (shard.partition(log).await?, now());
    let settings = partition.log().settings();
    let state = settings.mirror.as_ref();
    let state = state.ok_or_else(|| failure("the topic is not a mirror"))?;
    let key = (
        shard.metadata().name(log.topic),
        log.partition.0.cast_signed(),
    );
    let mut client = SourceClient::new(&state.mirror);
    let metadata = client
        .metadata(&shard, Some(vec![key.0.to_string()]))
        .await?;
    let topic = metadata.topic(&key.0, state.source_id)?;
    let (address, leader_epoch) = metadata.leader(topic, key.1)?;
    let copied_end = mirrored_end(&partition).min(partition.readable_end());
    let local_start = partition.log_start();
    let mut bounds = [Offset::ZERO; 2];
    for (bound, timestamp) in bounds.iter_mut().zip([EARLIEST, LATEST]) {
        let request = offsets_request(std::slice::from_ref(&key), timestamp);
        let offset = offsets_of(client.call(&shard, address, request).await?).remove(&key);
        *bound = offset.ok_or_else(|| failure("the source does not report its offsets"))?;
    }
    let [source_start, source_end] = bounds;
    let (mut next, end) = (
        from.max(source_start).max(partition.log_start()),
        copied_end.min(source_end),
    );
    let mut result = Verification::default();
    while next < end && result.difference.is_none() && elapsed(started_at) < TIME_LIMIT {
        let position = FetchPosition {
            topic_id: TopicId::default(),
            leader_epoch,
            offset: next,
        };
        let mut session = FetchSession::default();
        session.add(key.clone(), position, true);
        let mut request = session.request(0, RESPONSE_BYTES);
        // The source keeps no session for this request.
        request.session_epoch = -1;
        let response = client
            .call_up_to(&shard, address, NAMED_FETCH_VERSION, request)
            .await?;
        let data = session
            .accept(response)
            .map_err(|it| failure(it.name()))?
            .pop();
        let data = data.map(|(_, data)| data).unwrap_or_default();
        check(data.error_code, "Fetch", None)?;
        let records = data.records.into_bytes();
        let source: Result<Vec<_>, _> = split(&records)
            .map(|it| it.map(|it| *it.header()))
            .collect();
        let mut source = source.map_err(|fault| failure(fault.to_string()))?;
        let Some(last) = source.last().map(end_of).filter(|last| *last > next) else {
            sleep(EMPTY_RESPONSE_BACKOFF).await;
            continue;
        };
        let range = next..last.min(end);
        source.retain(|it| it.base_offset < range.end && end_of(it) > range.start);
        let local = local_batches(&partition, range.clone()).await?;
        let part = compare(&local, &source, settings.cleanup_policy.compacts());
        result.equal += part.equal;
        result.compacted += part.compacted;
        result.difference = part.difference.map(|it| it.0);
        next = range.end;
    }
    if next >= end && source_end < copied_end {
        result.difference.get_or_insert(source_end.0);
    }
    result.next = (next < end && result.difference.is_none()).then_some(next.0);
    result.lag = source_end.0.saturating_sub(copied_end.0);
    if !state.stage.is_sealed() {
        result.missing_before = local_start.0.saturating_sub(source_start.0);
    }
    Ok(result)
}

async fn local_batches(
    partition: &Partition,
    mut range: Range<Offset>,
) -> Result<Vec<BatchHeader>, Rejection> {
    let mut batches = Vec::new();
    while !range.is_empty() {
        let read = partition.read(range.clone(), RESPONSE_BYTES as usize, Access::Sequential);
        let runs = Box::pin(read)
            .await
            .map_err(|it| failure(it.to_string()))?
            .runs;
        let Some(last) = runs.last() else { break };
        range.start = last.next;
        batches.extend(runs.iter().flat_map(headers).map(|(_, header)| header));
    }
    Ok(batches)
}

fn end_of(batch: &BatchHeader) -> Offset {
    batch
        .base_offset
        .plus(u64::from(batch.last_offset_delta) + 1)
}
