//! Acquires and reads records on the shard that owns their partition.
//!
//! Batches are read first and acquired afterwards, so a read that waits for the disk holds no lock,
//! and every acquired offset has its batch in the response.

use std::net::Ipv4Addr;
use std::rc::Rc;
use std::sync::Arc;

use millrace_model::{ErrorCode, LogId, Offset, ShardId};
use millrace_net::TimeSlice;
use millrace_queues::{AcquireMode, AcquireRequest, Acquisition};
use millrace_shard::partition::reader_id;
use millrace_shard::shard::Shard;

use super::batches::{Chunks, Portion};
use super::queue::Group;
use super::session::Consumer;
use super::{FetchLimits, PartitionRecords, Queue, Queues};

/// Kafka reports a share-partition that was never initialized with this code.
pub(super) const NO_STATE: ErrorCode = ErrorCode::UnknownServerError;

/// Maximum bytes of one read.
const READ_LEN: usize = 512 << 10;

/// Maximum reads of one visit to a partition, so that aborted batches do not delay other partitions.
const MAX_READS: usize = 1024;

/// The number of sessions for which a new session leaves room in a partition with a backlog.
const EXPECTED_SESSIONS: usize = 100;

/// The part of a fetch that runs on one shard.
#[derive(Clone)]
pub(super) struct Visit {
    pub(super) consumer: Arc<Consumer>,
    pub(super) fetch: u64,
    /// The consumer's shard.
    pub(super) origin: ShardId,
    /// What is left of the fetch's limits.
    pub(super) limits: FetchLimits,
    /// The bytes that the fetch has collected.
    pub(super) len: usize,
}

/// What a visit has taken from one partition.
struct PartitionAcquisition {
    acquisition: Acquisition,
    chunks: Chunks,
}

impl Visit {
    /// Visits partitions until the limits are exhausted.
    pub(super) async fn run(
        mut self,
        shard: Rc<Shard>,
        logs: Vec<LogId>,
    ) -> (Self, Vec<PartitionRecords>) {
        let (mut fetched, mut time_slice) = (Vec::new(), TimeSlice::default());
        for log in logs {
            if self.limits.is_exhausted() {
                break;
            }
            match self.visit_partition(&shard, log, &mut time_slice).await {
                Ok(records) => fetched.extend(records),
                Err(code) => fetched.push(PartitionRecords::failed(log, code)),
            }
        }
        (self, fetched)
    }

    async fn visit_partition(
        &mut self,
        shard: &Rc<Shard>,
        log: LogId,
        time_slice: &mut TimeSlice,
    ) -> Result<Option<PartitionRecords>, ErrorCode> {
        let slot = shard.service::<Queues>().slot(shard, log);
        let slot = slot.map_err(|it| it.code)?.ok_or(NO_STATE)?;
        let Some(queue) = slot.queue().transpose().map_err(|it| it.code)? else {
            slot.early_consumers.borrow_mut().park(&self.consumer, log);
            return Ok(None);
        };
        let group = queue.group(&self.consumer.group).ok_or(NO_STATE)?;
        queue.log.check_writable().map_err(|it| it.code)?;
        let request = AcquireRequest {
            holder: self.consumer.holder.clone(),
            fetch: self.fetch,
            max_records: self.limits.max_records,
            mode: self.limits.mode,
            batch_size: self.limits.batch_size,
            sessions: self.join(shard, &queue, &group),
            is_first: self.len == 0,
        };
        let mut acquired = PartitionAcquisition {
            acquisition: Acquisition::new(request, &group.delivery_settings(shard)),
            chunks: Chunks::default(),
        };
        let result = self
            .acquire(shard, &queue, &group, &mut acquired, time_slice)
            .await;
        self.consumer.record_visit(log);
        let is_exhausted = !queue.finish_update(shard, &group);
        let PartitionAcquisition {
            acquisition,
            chunks,
        } = acquired;
        if is_exhausted && result.is_ok() {
            queue.park(&group, &self.consumer);
        }
        if acquisition.records() == 0 {
            return result.map(|()| None);
        }
        let records = u32::try_from(acquisition.records()).unwrap_or(u32::MAX);
        self.limits.max_records = match acquisition.is_exclusive() {
            true => 0,
            false => self.limits.max_records.saturating_sub(records),
        };
        let batches = match self.origin == shard.id() {
            true => chunks.finish(),
            false => shard.lender().lend(chunks.finish()),
        };
        Ok(Some(PartitionRecords {
            log,
            error: None,
            batches,
            acquired: acquisition.into_ranges(),
        }))
    }

    /// Registers the session, and returns the number of sessions among which the locks are divided.
    ///
    /// When a group starts or a leader changes, the first few sessions would take all locks before
    /// the others arrive. Their share is therefore small until their first acknowledgement. A client
    /// with a strict record limit has chosen its own share.
    fn join(&self, shard: &Shard, queue: &Queue, group: &Group) -> usize {
        let sessions = group.consumers.borrow_mut().join(&self.consumer);
        if self.limits.mode == AcquireMode::RecordLimit || self.consumer.has_acknowledged() {
            return sessions;
        }
        let end = queue.readable_end(shard, group);
        let exceeds_locks = queue.apply(shard, group, |state, context| {
            state.summary(end).lag() > u64::from(context.settings.max_locks)
        });
        match exceeds_locks {
            Some(true) => sessions.max(EXPECTED_SESSIONS),
            _ => sessions,
        }
    }

    async fn acquire(
        &mut self,
        shard: &Rc<Shard>,
        queue: &Queue,
        group: &Group,
        acquired: &mut PartitionAcquisition,
        time_slice: &mut TimeSlice,
    ) -> Result<(), ErrorCode> {
        let partition = queue.partition();
        // The first read is a single batch, whose record size determines the length of the next.
        let (mut position, mut read_len) = (Offset::ZERO, 1);
        let mut remote_result = Ok(());
        for _ in 0..MAX_READS {
            let end = queue.readable_end(shard, group);
            let next = queue.apply(shard, group, |it, context| {
                it.next_available(position..end, &context.settings)
            });
            let Some(from) = next.flatten() else {
                return match partition.is_damaged() {
                    true => Err(ErrorCode::CorruptMessage),
                    false => remote_result,
                };
            };
            if partition.is_lost_at(from) {
                // Lost records are reported once to each group, in a response without records.
                let reader = reader_id(Ipv4Addr::UNSPECIFIED.into(), Some(&group.name));
                if acquired.acquisition.records() > 0 || partition.should_report_loss(from, reader)
                {
                    return Err(ErrorCode::CorruptMessage);
                }
            }
            if from > position {
                read_len = 1;
            }
            let settings = group.settings(shard);
            let portion = match Portion::read_unless_stalled(
                shard,
                partition,
                from..end,
                read_len,
                &settings,
            )
            .await
            {
                Err(ErrorCode::OffsetOutOfRange) if from < partition.log_start() => continue,
                read @ (Ok(None) | Err(_)) if partition.is_remote(from) => {
                    if read.is_ok() && !group.remaining_store_wait(from).is_zero() {
                        break;
                    }
                    // A failing store must not block the records on the disk.
                    (position, remote_result) = (partition.local_start(), read.map(drop));
                    continue;
                }
                portion => portion?,
            };
            let Some(portion) = portion else { break };
            if partition.is_remote(from) {
                group.end_store_wait(portion.end);
            }
            queue.check_leader().map_err(|it| it.code)?;
            if !self.consumer.may_acquire(self.fetch, partition.id()) {
                self.limits.max_records = 0;
                return Err(ErrorCode::OffsetNotAvailable);
            }
            self.acquire_portion(shard, queue, group, &portion, acquired);
            if acquired.acquisition.remaining() == 0 || self.limits.is_exhausted() {
                break;
            }
            position = portion.end;
            read_len = portion.estimate_len(acquired.acquisition.remaining());
            read_len = read_len.min(self.limits.max_bytes).min(READ_LEN);
            time_slice.proceed().await;
        }
        Ok(())
    }

    /// Acquires the available records of a read.
    fn acquire_portion(
        &mut self,
        shard: &Shard,
        queue: &Queue,
        group: &Group,
        portion: &Portion,
        acquired: &mut PartitionAcquisition,
    ) {
        let topic = queue.partition().log().settings();
        queue.apply(shard, group, |state, context| {
            for hole in &portion.holes {
                state.skip(hole.clone());
            }
            for batch in &portion.batches {
                if self.len > 0 && batch.len() > self.limits.max_bytes {
                    self.limits.max_bytes = 0;
                    break;
                }
                if batch.is_built_by_broker(&topic) {
                    acquired.acquisition.enforce_record_limit();
                }
                if let Some(offsets) =
                    state.acquire(&mut acquired.acquisition, batch.offsets(), context)
                {
                    let len = acquired.chunks.push(queue.partition(), batch, offsets);
                    self.len += len;
                    self.limits.max_bytes = self.limits.max_bytes.saturating_sub(len);
                }
            }
        });
    }
}
