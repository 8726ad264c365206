//! Sends dead letters back by appending their records to the original partitions.
//!
//! A *step* covers consecutive letters of one partition of the dead-letter topic:
//!
//! 1. It stores a new producer id and the end of its letters.
//! 2. It appends one idempotent batch, with sequence 0, to each original partition.
//! 3. It stores the new offset.
//!
//! The next run repeats an interrupted step with the same producer id, so partitions that already
//! have their batch discard it. A transaction would not achieve this, because share groups read
//! aborted records by default.
//!
//! **Invariant:** a group has one run at a time, on shard 0 of the broker that stores its progress.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::rc::Rc;
use std::time::Instant;

use millrace_macros::boxed;
use millrace_model::batch::BuildError;
use millrace_model::delay_headers::{CURSOR, TICKET};
use millrace_model::{
    BatchBuilder, BatchSpec, Compression, CompressionType, ErrorCode, LogId, PartitionId,
    ProducerId, ProducerStamp, Sequence, ShardId, Timestamp,
};
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_runtime::blocking;
use millrace_security::rules::Resource;
use millrace_services::group_settings;
use millrace_shard::shard::Shard;
use millrace_shard::shard::services::Service;
use millrace_shard::{clock, join};
use millrace_wire::{DeadLetter, Redriven};
use serde::{Deserialize, Serialize};

use super::dead_letters::{
    HEADER_PREFIX, PendingStep, Progress, REQUEST_TIME_LIMIT, as_broker, header, load_progress,
    parse_letter, store_progress,
};
use super::{ClusterQueries, ClusterQuery, MAX_CONCURRENCY};
use crate::operations::stored_records::{Base64, StoredPage, StoredRecord};
use crate::operations::{Caller, produce, queue_admin, records};
use crate::queues::{BatchLimit, REDRIVE_EPOCH};

/// Maximum bytes of records per step. In base64, they must fit in a message between brokers.
const MAX_STEP_LEN: usize = 2 << 20;

/// An authorized request to send dead letters back.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Redrive {
    group: String,
    dead_letter_topic: String,
    /// The group's topics. Anyone who may write to the dead-letter topic can name others.
    topics: BTreeSet<String>,
    /// Whether to skip letters that cannot be sent back, instead of failing.
    pub skip_unusable: bool,
    /// See [`Redriven::until`].
    pub until: Option<Vec<u64>>,
}

/// A [`Redriven`] between brokers.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct RedriveResult {
    sent: u64,
    skipped: u64,
    until: Option<Vec<u64>>,
}

/// The groups with a run in progress. Only the instance on shard 0 is used.
#[derive(Default)]
pub struct Redrives(RefCell<BTreeSet<String>>);

impl Service for Redrives {}

impl ClusterQueries {
    /// Authorizes a redrive.
    ///
    /// # Errors
    /// The group has no dead-letter topic, or the caller lacks `READ` on it, `READ` on the group, or
    /// `READ` and `WRITE` on one of the group's topics.
    #[boxed]
    pub async fn plan_redrive(
        &self,
        caller: &Caller<'_>,
        group: &str,
    ) -> Result<Redrive, Rejection> {
        caller.authorize(Operation::Read, Resource::group(group))?;
        let dead_letter_topic = self.dead_letter_topic(caller, group)?;
        let partitions = queue_admin::describe(&self.shard, &as_broker(&self.shard), group).await?;
        let topics: BTreeSet<String> = partitions.into_iter().map(|it| it.topic).collect();
        for topic in &topics {
            // The message omits the name, which the caller may not be allowed to know.
            let message = "a redrive requires READ and WRITE on all topics of the group";
            for operation in [Operation::Read, Operation::Write] {
                let allowed = caller.authorize(operation, Resource::topic(topic));
                allowed.map_err(|rejection| Rejection::new(rejection.code, message))?;
            }
        }
        Ok(Redrive {
            group: group.to_owned(),
            dead_letter_topic,
            topics,
            skip_unusable: false,
            until: None,
        })
    }

    /// Sends dead letters back for about a second.
    ///
    /// # Errors
    /// Another run is in progress, a letter is unusable, or a partition is unavailable.
    #[boxed]
    pub async fn redrive(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        redrive: Redrive,
    ) -> Result<Redriven, Rejection> {
        caller.audit_change(
            "dead letters redriven",
            Operation::Read,
            "group",
            redrive.group.escape_debug(),
        );
        let RedriveResult {
            sent,
            skipped,
            until,
        } = match self.redrive_coordinator(&redrive.group).await? {
            None => run(&self.shard, redrive).await?,
            Some(broker) => {
                self.call(caller, broker, &ClusterQuery::Redrive(redrive))
                    .await?
            }
        };
        Ok(Redriven {
            sent,
            skipped,
            until,
        })
    }
}

/// Runs a redrive on this broker.
pub(super) async fn run(shard: &Rc<Shard>, redrive: Redrive) -> Result<RedriveResult, Rejection> {
    let run = async move |shard: Rc<Shard>| {
        if !shard
            .service::<Redrives>()
            .0
            .borrow_mut()
            .insert(redrive.group.clone())
        {
            let message = "the group's dead letters are already being sent back";
            return Err(Rejection::new(ErrorCode::DuplicateResource, message));
        }
        let mut run = RedriveRun {
            cluster: ClusterQueries::new(&shard),
            redrive,
            deadline: millrace_runtime::now() + REQUEST_TIME_LIMIT,
            originals: VecDeque::new(),
            result: RedriveResult::default(),
        };
        run.result.until = Box::pin(run.send()).await?;
        Ok(std::mem::take(&mut run.result))
    };
    shard.on(ShardId(0), run).await?
}

/// The letters of several partitions alternate, and each needs its own page.
const CACHED_PAGES: usize = 16;

struct RedriveRun {
    cluster: Rc<ClusterQueries>,
    redrive: Redrive,
    deadline: Instant,
    /// The latest pages that were read for letters without a copy.
    originals: VecDeque<(LogId, StoredPage)>,
    result: RedriveResult,
}

impl Drop for RedriveRun {
    fn drop(&mut self) {
        self.cluster
            .shard
            .service::<Redrives>()
            .0
            .borrow_mut()
            .remove(&self.redrive.group);
    }
}

#[derive(Default)]
struct Step {
    batches: BTreeMap<LogId, (BatchBuilder, Compression)>,
    /// The original positions and hashes of the records. A failover can write a record's letter
    /// twice, and a recreated topic has other records at the same offsets.
    sources: BTreeSet<(LogId, u64, u64)>,
    len: usize,
    skipped: u64,
    /// The offset after the step's letters.
    end: u64,
}

impl RedriveRun {
    /// Returns the end offsets of the run if it is incomplete.
    async fn send(&mut self) -> Result<Option<Vec<u64>>, Rejection> {
        let Redrive {
            group,
            dead_letter_topic,
            ..
        } = &self.redrive;
        let logs = self.cluster.logs(dead_letter_topic);
        let stored = load_progress(&self.cluster.shard, group, dead_letter_topic).await?;
        let pages = logs
            .iter()
            .map(|log| self.cluster.stored_records(*log, u64::MAX));
        let mut until = Vec::new();
        for (at, page) in join::all(pages, MAX_CONCURRENCY)
            .await
            .into_iter()
            .enumerate()
        {
            let limit = self.redrive.until.as_ref().and_then(|it| it.get(at));
            until.push(page?.high_watermark.min(*limit.unwrap_or(&u64::MAX)));
        }
        for (log, end) in logs.into_iter().zip(&until) {
            let mut progress = stored.get(&log.partition.0).copied().unwrap_or_default();
            while progress.offset < *end {
                progress = self.step(log, progress, *end).await?;
                if millrace_runtime::now() > self.deadline {
                    return Ok(Some(until));
                }
            }
        }
        Ok(None)
    }

    async fn step(
        &mut self,
        log: LogId,
        progress: Progress,
        end: u64,
    ) -> Result<Progress, Rejection> {
        let step = self
            .collect(log, progress, progress.pending.map_or(end, |it| it.end))
            .await?;
        let (
            shard,
            Redrive {
                group,
                dead_letter_topic,
                ..
            },
        ) = (&self.cluster.shard, &self.redrive);
        let store =
            |progress| store_progress(shard, group, dead_letter_topic, log.partition.0, progress);
        if !step.batches.is_empty() {
            let id = match progress.pending {
                Some(pending) => ProducerId(pending.producer_id),
                None => shard.producer_id().await?,
            };
            // Another broker may have been the coordinator, and run this step, since it was collected.
            let stored = load_progress(shard, group, dead_letter_topic).await?;
            if stored.get(&log.partition.0).copied().unwrap_or_default() != progress {
                let message = "another redrive of the group has changed its progress";
                return Err(Rejection::new(ErrorCode::NotCoordinator, message));
            }
            store(Progress {
                pending: Some(PendingStep {
                    producer_id: id.0,
                    end: step.end,
                }),
                ..progress
            })
            .await?;
            let appends = step
                .batches
                .into_iter()
                .map(|(log, batch)| self.append(log, batch, id));
            join::all(appends, MAX_CONCURRENCY)
                .await
                .into_iter()
                .collect::<Result<(), _>>()?;
        }
        let progress = Progress {
            offset: step.end,
            pending: None,
        };
        store(progress).await?;
        self.result.sent += step.sources.len() as u64;
        self.result.skipped += step.skipped;
        Ok(progress)
    }

    /// Builds a step from the letters below `end`. A new step may end earlier, but a repeated one
    /// must cover them all.
    async fn collect(
        &mut self,
        log: LogId,
        progress: Progress,
        end: u64,
    ) -> Result<Step, Rejection> {
        let (mut step, now) = (
            Step {
                end: progress.offset,
                ..Step::default()
            },
            clock::timestamp(),
        );
        let cluster = Rc::clone(&self.cluster);
        let mut pace = cluster.shard.pace();
        loop {
            let page = cluster.stored_records(log, step.end).await?;
            if page.high_watermark < end {
                let message = "the dead-letter topic ends before the letters of this redrive";
                return Err(Rejection::new(ErrorCode::OffsetNotAvailable, message));
            }
            for record in page.records.into_iter().take_while(|it| it.offset < end) {
                pace.step().await;
                let Some(letter) = parse_letter(&self.redrive.group, log.partition.0, &record)
                else {
                    continue;
                };
                step.end = record.offset;
                let may_end = progress.pending.is_none() && step.end > progress.offset;
                match self.restore(&letter, record).await? {
                    _ if may_end && millrace_runtime::now() > self.deadline => return Ok(step),
                    Ok(record) if may_end && !step.has_room(&record) => return Ok(step),
                    Ok(record) => step.add(&record, now)?,
                    Err(_) if self.redrive.skip_unusable => step.skipped += 1,
                    Err(_) if may_end => return Ok(step),
                    Err(reason) => {
                        let message = format!(
                            "the dead letter at offset {} of {}-{} is unusable because {reason}; the letters before it were sent back",
                            letter.offset, self.redrive.dead_letter_topic, letter.partition
                        );
                        return Err(Rejection::new(ErrorCode::InvalidRecord, message));
                    }
                }
            }
            step.end = page.next.min(end);
            if progress.pending.is_none() || step.end == end {
                return Ok(step);
            }
        }
    }

    /// Returns the record of a letter, or the reason why no retry could send it back.
    async fn restore(
        &mut self,
        letter: &DeadLetter,
        mut record: StoredRecord,
    ) -> Result<Result<OriginalRecord, &'static str>, Rejection> {
        const TOO_LARGE: &str = "its record is too large";
        let shard = Rc::clone(&self.cluster.shard);
        let topic = shard
            .metadata()
            .cluster()
            .topic_by_name(&letter.source_topic)
            .filter(|it| (letter.source_partition as usize) < it.partitions.len())
            .map(|it| it.id);
        let Some(topic) = topic.filter(|_| self.redrive.topics.contains(&letter.source_topic))
        else {
            return Ok(Err("the group does not consume its partition"));
        };
        let log = LogId {
            topic,
            partition: PartitionId(letter.source_partition),
        };
        let is_read_only = shard
            .metadata()
            .cluster()
            .topic(topic)
            .is_some_and(|it| it.is_read_only());
        if is_read_only {
            return Ok(Err("it comes from a read-only topic"));
        }
        let settings = records::admit_producer(&shard, &as_broker(&shard), log)?.settings;
        // A search for newer values would race with the topic's producers.
        if settings.cleanup_policy.compacts()
            && !group_settings::share_settings(&shard, &self.redrive.group).redrive_overwrites
        {
            return Ok(Err(
                "it could replace a newer value in its compacted topic, which requires the group setting errors.deadletterqueue.redrive.overwrite.enable=true",
            ));
        }
        if (record.key.is_some() || record.value.is_some()) && header(&record, "omitted").is_none()
        {
            record
                .headers
                .retain(|(key, _)| !key.0.starts_with(HEADER_PREFIX));
            record.offset = letter.source_offset.0;
        } else {
            record = match self.read_original(log, letter.source_offset.0).await {
                Ok(Some(original)) if original.append_time > Some(letter.timestamp.0) => {
                    return Ok(Err(
                        "it has no copy of its record, whose offset now belongs to a newer record",
                    ));
                }
                Ok(Some(original)) => original,
                Ok(None) => return Ok(Err("it has no copy of its record, which has been deleted")),
                Err(rejection) => {
                    return match rejection.code {
                        ErrorCode::MessageTooLarge => Ok(Err(TOO_LARGE)),
                        ErrorCode::CorruptMessage => Ok(Err("its record is corrupt")),
                        _ => Err(rejection),
                    };
                }
            };
        }
        if record.is_truncated {
            return Ok(Err(TOO_LARGE));
        }
        if settings.delays() {
            // The next delivery replaces these headers.
            record
                .headers
                .retain(|(key, _)| key.0 != TICKET.as_bytes() && key.0 != CURSOR.as_bytes());
        }
        let max_batch_len = BatchLimit::max_len_of(&shard, &settings);
        let original = OriginalRecord {
            log,
            max_batch_len,
            compression: Compression::None,
            record,
        };
        if Step::default().has_room(&original) {
            return Ok(Ok(original));
        }
        let allowed = settings.compression_type;
        Ok(blocking(move || original.compressed(allowed))
            .await
            .ok_or(TOO_LARGE))
    }

    async fn read_original(
        &mut self,
        log: LogId,
        offset: u64,
    ) -> Result<Option<StoredRecord>, Rejection> {
        let find = |(page_log, page): &(LogId, StoredPage)| {
            let at = page
                .records
                .binary_search_by_key(&offset, |it| it.offset)
                .ok()?;
            (*page_log == log).then(|| page.records[at].clone())
        };
        if let Some(record) = self.originals.iter().find_map(find) {
            return Ok(Some(record));
        }
        let page = self.cluster.stored_records(log, offset).await?;
        self.originals.truncate(CACHED_PAGES - 1);
        self.originals.push_front((log, page));
        Ok(self.originals.front().and_then(find))
    }

    async fn append(
        &self,
        log: LogId,
        (mut batch, compression): (BatchBuilder, Compression),
        id: ProducerId,
    ) -> Result<(), Rejection> {
        let producer = Some(ProducerStamp {
            id,
            epoch: REDRIVE_EPOCH,
            base_sequence: Sequence(0),
        });
        let spec = BatchSpec {
            producer,
            compression,
            level: None,
        };
        let batch = match compression {
            Compression::None => batch.build(&spec),
            _ => blocking(move || batch.build(&spec)).await,
        };
        let batch = batch.map_err(too_large)?;
        let (shard, caller) = (&self.cluster.shard, as_broker(&self.cluster.shard));
        let appended = match self.cluster.leader(log)? {
            None => produce::produce_batch(shard, &caller, log, batch.into())
                .await
                .map(|it| it.0),
            Some(leader) => {
                self.cluster
                    .call(
                        &caller,
                        leader,
                        &ClusterQuery::Append(log.into(), Base64(batch)),
                    )
                    .await
            }
        };
        // These errors mean that the batch was stored before retention removed some of its letters.
        let is_stored = |code| {
            matches!(
                code,
                ErrorCode::DuplicateSequenceNumber | ErrorCode::OutOfOrderSequenceNumber
            )
        };
        match appended {
            Err(rejection) if !is_stored(rejection.code) => Err(rejection),
            _ => Ok(()),
        }
    }
}

/// A failed record with its original offset, and the partition to which it returns.
struct OriginalRecord {
    log: LogId,
    max_batch_len: usize,
    compression: Compression,
    record: StoredRecord,
}

impl OriginalRecord {
    /// Selects a codec with which the record fits its topic.
    fn compressed(mut self, compression: CompressionType) -> Option<Self> {
        let limit = BatchLimit {
            max_len: self.max_batch_len,
            compression,
        };
        let record = &self.record;
        self.compression = limit
            .compress(
                record.key(),
                record.value(),
                &record.headers(),
                Timestamp(0),
            )?
            .0;
        Some(self)
    }
}

impl Step {
    fn has_room(&self, original: &OriginalRecord) -> bool {
        let len = original.record.len_bound();
        let batch_len = self.batches.get(&original.log).map_or(
            millrace_model::batch::BATCH_HEADER_LEN,
            |(batch, compression)| match compression {
                Compression::None => batch.len(),
                // The compressed size is known only for its one record.
                _ => original.max_batch_len,
            },
        );
        self.len + len <= MAX_STEP_LEN && batch_len + len <= original.max_batch_len
    }

    fn add(
        &mut self,
        OriginalRecord {
            log,
            record,
            compression,
            ..
        }: &OriginalRecord,
        now: Timestamp,
    ) -> Result<(), Rejection> {
        let mut hasher = DefaultHasher::new();
        (record.key(), record.value()).hash(&mut hasher);
        if self.sources.insert((*log, record.offset, hasher.finish())) {
            let (batch, _) = self
                .batches
                .entry(*log)
                .or_insert_with(|| (BatchBuilder::new(), *compression));
            batch
                .append(record.key(), record.value(), record.headers(), now)
                .map_err(too_large)?;
            self.len += record.len_bound();
        }
        Ok(())
    }
}

fn too_large(error: BuildError) -> Rejection {
    Rejection::new(ErrorCode::MessageTooLarge, error.to_string())
}
