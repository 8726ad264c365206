//! Reads the dead letters of a share group, and stores how far they have been sent back.
//!
//! The progress is the committed offsets of the consumer group `__redrive.GROUP`.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use millrace_groups::{
    CommitOffset, CommittedOffset, FetchOffsets, PartitionCommit, Request, Response,
};
use millrace_macros::boxed;
use millrace_model::{BrokerId, ErrorCode, LogId, Offset, PartitionId, Timestamp};
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_security::rules::Resource;
use millrace_services::group_settings;
use millrace_shard::shard::Shard;
use millrace_wire::{DeadLetter, DeadLetterPage};
use serde::{Deserialize, Serialize};

use super::{ClusterQueries, ClusterQuery};
use crate::coordinator::groups::Groups;
use crate::operations::progress::rejection;
use crate::operations::stored_records::{self, StoredPage, StoredRecord};
use crate::operations::{Caller, groups};

/// The prefix of the headers that describe a dead letter.
pub(super) const HEADER_PREFIX: &[u8] = b"__dlq.errors.";

/// After this long, a request starts no more work and returns the position at which to continue.
pub(super) const REQUEST_TIME_LIMIT: Duration = Duration::from_secs(1);

/// Maximum letters per page.
const PAGE_LETTERS: usize = 100;

/// Maximum bytes shown of a value or header. A topic name always fits.
const PREVIEW_LEN: usize = 256;

/// The progress of redrives in one partition of the dead-letter topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Progress {
    /// The letters below this offset have been sent back.
    pub offset: u64,
    pub pending: Option<PendingStep>,
}

/// A step whose records may have been appended. It is stored as the offset's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PendingStep {
    pub producer_id: i64,
    /// The offset after the step's letters.
    pub end: u64,
}

impl ClusterQueries {
    /// Lists a page of a group's dead letters that have not been sent back.
    ///
    /// # Errors
    /// The caller is not authorized, the group has no dead-letter topic, or a broker is unavailable.
    #[boxed]
    pub async fn dead_letters(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        group: &str,
        from: Option<(u32, Offset)>,
    ) -> Result<DeadLetterPage, Rejection> {
        let topic = self.dead_letter_topic(caller, group)?;
        let progress = match self.redrive_coordinator(group).await? {
            None => load_progress(&self.shard, group, &topic).await?,
            Some(broker) => {
                let query = ClusterQuery::RedriveProgress {
                    group: group.to_owned(),
                    topic: topic.clone(),
                };
                self.call(caller, broker, &query).await?
            }
        };
        let (logs, started_at) = (self.logs(&topic), millrace_runtime::now());
        let (mut partition, Offset(mut offset)) = from.unwrap_or((0, Offset::ZERO));
        let mut letters = Vec::new();
        while let Some(log) = logs.get(partition as usize) {
            offset = offset.max(progress.get(&partition).map_or(0, |it| it.offset));
            let page = self.stored_records(*log, offset).await?;
            letters.extend(
                page.records
                    .iter()
                    .filter_map(|it| parse_letter(group, partition, it)),
            );
            if let Some(next) = letters.get(PAGE_LETTERS) {
                offset = next.offset.0;
                letters.truncate(PAGE_LETTERS);
                break;
            }
            (partition, offset) = match page.next < page.high_watermark {
                true => (partition, page.next),
                false => (partition + 1, 0),
            };
            if millrace_runtime::elapsed(started_at) > REQUEST_TIME_LIMIT {
                break;
            }
        }
        let next = logs
            .get(partition as usize)
            .map(|_| (partition, Offset(offset)));
        Ok(DeadLetterPage {
            topic,
            letters,
            next,
        })
    }

    /// Returns a group's dead-letter topic if the caller may read it.
    pub(super) fn dead_letter_topic(
        &self,
        caller: &Caller<'_>,
        group: &str,
    ) -> Result<String, Rejection> {
        caller.authorize(Operation::Describe, Resource::group(group))?;
        let Some(topic) = group_settings::share_settings(&self.shard, group).dead_letter_topic
        else {
            let message =
                "the group has no dead-letter topic; set errors.deadletterqueue.topic.name";
            return Err(Rejection::new(ErrorCode::InvalidConfig, message));
        };
        caller.authorize(Operation::Read, Resource::topic(&topic))?;
        Ok(topic)
    }

    /// Returns the broker that stores a group's progress, or `None` if it is this one.
    pub(super) async fn redrive_coordinator(
        &self,
        group: &str,
    ) -> Result<Option<BrokerId>, Rejection> {
        let broker = Groups::of(&self.shard)
            .coordinator_of(&progress_group(group))
            .await?;
        Ok(Some(broker).filter(|it| *it != self.shard.broker()))
    }

    /// Returns the partitions of a topic, which may not have been created yet.
    pub(super) fn logs(&self, topic: &str) -> Vec<LogId> {
        let cluster = self.shard.metadata().cluster();
        let logs = cluster.topic_by_name(topic).into_iter().flat_map(|topic| {
            let partitions = (0..).map(PartitionId).take(topic.partitions.len());
            partitions.map(|partition| LogId {
                topic: topic.id,
                partition,
            })
        });
        logs.collect()
    }

    pub(super) async fn stored_records(
        self: &Rc<Self>,
        log: LogId,
        from: u64,
    ) -> Result<StoredPage, Rejection> {
        match self.leader(log)? {
            None => stored_records::read(&self.shard, log, from).await,
            Some(leader) => {
                let query = ClusterQuery::StoredRecords(log.into(), from);
                self.call(&as_broker(&self.shard), leader, &query).await
            }
        }
    }
}

/// Parses a record of a dead-letter topic. Returns `None` unless it is a letter of this group.
pub(super) fn parse_letter(
    group: &str,
    partition: u32,
    record: &StoredRecord,
) -> Option<DeadLetter> {
    let preview =
        |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(PREVIEW_LEN)]).into_owned();
    let text = |name| header(record, name).map(preview);
    header(record, "group").filter(|it| *it == group.as_bytes())?;
    Some(DeadLetter {
        partition,
        offset: Offset(record.offset),
        timestamp: Timestamp(record.timestamp),
        source_topic: text("topic")?,
        source_partition: text("partition")?.parse().ok()?,
        source_offset: Offset(text("offset")?.parse().ok()?),
        delivery_count: text("delivery.count")?.parse().ok()?,
        reason: text("message").unwrap_or_default(),
        preview: record.value.as_ref().map(|it| preview(&it.0)),
    })
}

/// Returns one of the headers that the broker added to a dead letter.
pub(super) fn header<'a>(record: &'a StoredRecord, name: &str) -> Option<&'a [u8]> {
    let mut headers = record.headers.iter();
    let (_, value) =
        headers.rfind(|(key, _)| key.0.strip_prefix(HEADER_PREFIX) == Some(name.as_bytes()))?;
    Some(&value.as_ref()?.0)
}

/// Returns a group's progress by partition. This broker must be its coordinator.
pub(super) async fn load_progress(
    shard: &Rc<Shard>,
    group: &str,
    topic: &str,
) -> Result<BTreeMap<u32, Progress>, Rejection> {
    let fetch = Request::FetchOffsets(FetchOffsets {
        group: progress_group(group),
        member: None,
        member_epoch: -1,
        partitions: None,
        require_stable: false,
    });
    let offsets = match groups::call(shard, &as_broker(shard), fetch).await {
        Response::Offsets(offsets) => offsets.into_iter().filter(|it| it.topic == topic),
        other => return Err(rejection(other)),
    };
    let progress = offsets.filter_map(|it| {
        let committed = it.committed?;
        let pending = committed
            .metadata
            .split_once(' ')
            .and_then(|(producer_id, end)| {
                Some(PendingStep {
                    producer_id: producer_id.parse().ok()?,
                    end: end.parse().ok()?,
                })
            });
        Some((
            it.partition,
            Progress {
                offset: committed.offset.offset()?.0,
                pending,
            },
        ))
    });
    Ok(progress.collect())
}

/// Commits the progress in a partition. It never expires, because letters may be kept forever.
pub(super) async fn store_progress(
    shard: &Rc<Shard>,
    group: &str,
    topic: &str,
    partition: u32,
    progress: Progress,
) -> Result<(), Rejection> {
    let metadata = progress
        .pending
        .map(|it| format!("{} {}", it.producer_id, it.end));
    let committed = CommittedOffset {
        offset: Offset(progress.offset).into(),
        leader_epoch: None,
        metadata: metadata.unwrap_or_default(),
    };
    let commit = Request::Commit(CommitOffset {
        group: progress_group(group),
        generation_or_epoch: -1,
        member: String::new(),
        instance: None,
        retention_ms: Some(u64::MAX),
        offsets: vec![PartitionCommit {
            topic: topic.to_owned(),
            partition,
            committed,
        }],
    });
    match groups::call(shard, &as_broker(shard), commit).await {
        Response::Committed(codes) => match codes.into_iter().find(|it| *it != ErrorCode::None) {
            Some(code) => Err(Rejection::new(
                code,
                "the progress of the redrive could not be stored",
            )),
            None => Ok(()),
        },
        other => Err(rejection(other)),
    }
}

/// Returns the caller for work that has already been authorized.
pub(super) fn as_broker(shard: &Shard) -> Caller<'_> {
    Caller::of_broker(shard.broker(), shard.audit())
}

fn progress_group(group: &str) -> String {
    format!("__redrive.{group}")
}
