//! A queue stream: a share session that lasts as long as the stream.
//!
//! Fetches and acknowledgements run concurrently, so a waiting fetch never delays a confirmation.
//! Each is authorized with the current ACLs. A client that does not read holds one fetch's batches,
//! for at most [`WRITE_TIMEOUT`].

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use flume::{Receiver, Sender};
use futures_lite::future::or;
use millrace_model::{ErrorCode, LogId};
use millrace_net::transport::SendStream;
use millrace_operations::operations::queues::{
    self, Acknowledgement, AcquireMode, FetchLimits, PartitionRecords, ShareSession,
};
use millrace_operations::operations::share_sessions::ShareSessionPermit;
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_runtime::sleep;
use millrace_security::rules::Resource;
use millrace_shard::budget::{MemoryBudget, Permit};
use millrace_shard::notice::Notify;
use millrace_shard::refusal::wire_error;
use millrace_shard::shard::Shard;
use millrace_wire::{
    AcknowledgeType, AcquiredRecords, ChunkQueue, MAX_QUEUE_ENTRIES, OffsetRange, QueueCommand,
    QueueEvent, QueueOpen, StreamKind,
};

use super::callers::CallerState;
use super::connections::NativeConnection;
use super::quotas::{Direction, QuotaMeter};
use super::stream::{
    AbortReason, Incoming, Opening, OpeningError, finish, reject, reset, send_message, until_drain,
};

/// Bytes per fetch. A larger batch is sent alone.
const FETCH_BYTES: usize = 1 << 20;

/// A fetch ends after this long without records, so that failed partitions are tried again.
const MAX_WAIT: Duration = Duration::from_secs(2);

/// Time for the client to accept a message. Equal to the default lock duration.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// The longest member id and group id, as in the Kafka protocol.
const MAX_MEMBER_LEN: usize = 36;
const MAX_GROUP_LEN: usize = i16::MAX as usize;

const INVALID: AbortReason = AbortReason::Reset(ErrorCode::InvalidRequest);

type Acknowledgements = Vec<(LogId, Vec<(OffsetRange, AcknowledgeType)>)>;

/// Serves a queue stream until it ends.
pub(super) async fn serve(
    shard: Rc<Shard>,
    connection: &NativeConnection,
    open: QueueOpen,
    mut incoming: Incoming,
    mut send: SendStream,
    buffered: ChunkQueue,
) {
    let state = CallerState::of(&shard, connection);
    let allowed = state
        .caller()
        .authorize(Operation::Read, Resource::group(&open.group));
    let checked = check_ids(&open).and(allowed);
    let permit = match checked.and_then(|()| ShareSessionPermit::acquire(&shard, &open.group)) {
        Ok(permit) => permit,
        Err(rejection) => {
            incoming.stop(rejection.code);
            return reject(&mut send, rejection).await;
        }
    };
    let (outgoing, to_write) = flume::bounded(1);
    let session = Session {
        shard: &shard,
        connection,
        share: ShareSession::new(&open.group, &open.member),
        quota: QuotaMeter::of(&shard, connection, &state.caller(), Direction::Out),
        connection_budget: incoming.budgets.unsent_frames.take(),
        outgoing,
        may_wait: Cell::new(true),
        wait_ended: Notify::default(),
    };
    let ((fetches, to_fetch), (acknowledgements, to_acknowledge)) =
        (flume::bounded(1), flume::bounded(1));
    // In this order, one poll takes a command from the stream to its response.
    let work = or(
        or(
            session.read(&mut incoming, buffered, fetches, acknowledgements),
            session.acknowledge(to_acknowledge),
        ),
        or(session.fetch(to_fetch), write(&mut send, to_write)),
    );
    let result = until_drain(&shard, work).await;
    drop((session, permit));
    match result {
        Ok(()) | Err(AbortReason::Drain) => finish(&mut send).await,
        Err(AbortReason::Reset(code)) => {
            incoming.stop(code);
            reset(&mut send, code);
        }
        Err(AbortReason::Disconnected) => {}
    }
}

fn check_ids(open: &QueueOpen) -> Result<(), Rejection> {
    if (1..=MAX_GROUP_LEN).contains(&open.group.len())
        && (1..=MAX_MEMBER_LEN).contains(&open.member.len())
    {
        return Ok(());
    }
    let message = format!(
        "a group id must have 1 to {MAX_GROUP_LEN} bytes, and a member id 1 to {MAX_MEMBER_LEN}"
    );
    Err(Rejection::new(ErrorCode::InvalidRequest, message))
}

struct Session<'a> {
    shard: &'a Rc<Shard>,
    connection: &'a NativeConnection,
    share: ShareSession,
    quota: QuotaMeter,
    connection_budget: Option<MemoryBudget>,
    outgoing: Sender<Outgoing>,
    may_wait: Cell<bool>,
    wait_ended: Notify,
}

struct Fetch {
    partitions: Option<Vec<LogId>>,
    max_records: u32,
}

/// A message, the batches that follow it, and the memory that they use.
struct Outgoing {
    event: QueueEvent,
    batches: Vec<Bytes>,
    _memory: Vec<Permit>,
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        self.share.close(self.shard);
    }
}

impl Session<'_> {
    async fn read(
        &self,
        incoming: &mut Incoming,
        mut buffered: ChunkQueue,
        fetches: Sender<Fetch>,
        acknowledgements: Sender<Acknowledgements>,
    ) -> Result<(), AbortReason> {
        let mut pace = self.shard.pace();
        loop {
            let command;
            (command, buffered) = match Opening::next_message(incoming, buffered).await {
                Ok(Some(next)) => next,
                Ok(None) => return Ok(()),
                Err(OpeningError::Ended(reason)) => return Err(reason),
                Err(_) => return Err(INVALID),
            };
            let is_valid = match command {
                QueueCommand::Fetch {
                    partitions,
                    max_records,
                } => {
                    self.may_wait.set(true);
                    partitions.as_ref().map_or(0, Vec::len) <= MAX_QUEUE_ENTRIES
                        && fetches
                            .try_send(Fetch {
                                partitions,
                                max_records,
                            })
                            .is_ok()
                }
                QueueCommand::StopWaiting => {
                    self.may_wait.set(false);
                    self.wait_ended.notify();
                    true
                }
                QueueCommand::Acknowledge(partitions) => {
                    let ranges: usize = partitions.iter().map(|(_, it)| it.len().max(1)).sum();
                    ranges <= MAX_QUEUE_ENTRIES && acknowledgements.try_send(partitions).is_ok()
                }
            };
            if !is_valid {
                return Err(INVALID);
            }
            pace.step().await;
        }
    }

    async fn acknowledge(&self, requests: Receiver<Acknowledgements>) -> Result<(), AbortReason> {
        while let Ok(partitions) = requests.recv_async().await {
            let partitions = partitions.into_iter();
            let partitions = partitions
                .map(|(log, ranges)| (log, ranges.into_iter().map(acknowledgement).collect()));
            let state = CallerState::of(self.shard, self.connection);
            let results = queues::acknowledge(
                self.shard,
                &state.caller(),
                &self.share,
                partitions.collect(),
            )
            .await;
            let results = results.map_err(|rejection| AbortReason::Reset(rejection.code))?;
            let errors = results.into_iter().map(|it| it.err().map(wire_error));
            self.send(QueueEvent::Acknowledged(errors.collect())).await;
        }
        Ok(())
    }

    async fn fetch(&self, requests: Receiver<Fetch>) -> Result<(), AbortReason> {
        let unsent = MemoryBudget::new(1, 1);
        let budgets = || std::iter::once(&unsent).chain(&self.connection_budget);
        while let Ok(Fetch {
            partitions,
            max_records,
        }) = requests.recv_async().await
        {
            if let Some(partitions) = partitions {
                self.assign(partitions).await;
            }
            self.quota.wait_for_quota().await;
            // Waits for unsent batches. A waiting fetch must not hold memory, so none is kept.
            for budget in budgets() {
                drop(budget.acquire(1).await);
            }
            let state = CallerState::of(self.shard, self.connection);
            let rules_changed = self.shard.access().changed();
            let stop = or(rules_changed, async {
                self.send(QueueEvent::Waiting).await;
                if self.may_wait.get() {
                    or(self.wait_ended.notified(), sleep(MAX_WAIT)).await;
                }
            });
            let limits = FetchLimits {
                max_records,
                max_bytes: FETCH_BYTES,
                batch_size: 0,
                mode: AcquireMode::RecordLimit,
            };
            let delivery =
                queues::fetch(self.shard, &state.caller(), &self.share, limits, stop).await;
            let delivery = delivery.map_err(|rejection| AbortReason::Reset(rejection.code))?;
            let (lock_ms, fetched) = (delivery.lock_ms(), delivery.into_sent());
            let event = QueueEvent::Fetched {
                lock_ms,
                partitions: fetched.iter().map(acquired).collect(),
            };
            let batches: Vec<Bytes> = fetched.into_iter().flat_map(|it| it.batches).collect();
            let len = batches.iter().map(Bytes::len).sum();
            self.quota.spend(len);
            let memory = budgets().chain([self.shard.responses()]).map(|budget| {
                let mut permit = budget.empty_permit();
                permit.resize(len);
                permit
            });
            let _ = self
                .outgoing
                .send_async(Outgoing {
                    event,
                    batches,
                    _memory: memory.collect(),
                })
                .await;
        }
        Ok(())
    }

    async fn assign(&self, partitions: Vec<LogId>) {
        let (partitions, mut pace) = (BTreeSet::from_iter(partitions), self.shard.pace());
        let removed = self
            .share
            .partitions()
            .into_iter()
            .filter(|log| !partitions.contains(log));
        pace.for_each(removed, |log| self.share.forget(self.shard, log))
            .await;
        pace.for_each(partitions, |log| self.share.add(log)).await;
    }

    async fn send(&self, event: QueueEvent) {
        let outgoing = Outgoing {
            event,
            batches: Vec::new(),
            _memory: Vec::new(),
        };
        // The writer lives as long as the session.
        let _ = self.outgoing.send_async(outgoing).await;
    }
}

async fn write(send: &mut SendStream, messages: Receiver<Outgoing>) -> Result<(), AbortReason> {
    send_message(send, StreamKind::Queue, &QueueEvent::Opened).await?;
    while let Ok(mut message) = messages.recv_async().await {
        let written = async {
            send_message(send, StreamKind::Queue, &message.event).await?;
            Ok(send.write_all_chunks(&mut message.batches).await?)
        };
        let timeout = async {
            sleep(WRITE_TIMEOUT).await;
            Err(AbortReason::Reset(ErrorCode::RequestTimedOut))
        };
        or(written, timeout).await?;
    }
    Ok(())
}

fn acknowledgement((range, kind): (OffsetRange, AcknowledgeType)) -> Acknowledgement {
    let kind = match kind {
        AcknowledgeType::Gap => queues::AcknowledgeType::Gap,
        AcknowledgeType::Accept => queues::AcknowledgeType::Accept,
        AcknowledgeType::Release => queues::AcknowledgeType::Release,
        AcknowledgeType::Reject => queues::AcknowledgeType::Reject,
        AcknowledgeType::Renew => queues::AcknowledgeType::Renew,
    };
    Acknowledgement {
        offsets: range.start..range.end,
        kind,
    }
}

fn acquired(records: &PartitionRecords) -> AcquiredRecords {
    let ranges = records.acquired.iter();
    let ranges = ranges.map(|it| {
        (
            OffsetRange {
                start: it.offsets.start,
                end: it.offsets.end,
            },
            it.delivery_count,
        )
    });
    let len: usize = records.batches.iter().map(Bytes::len).sum();
    AcquiredRecords {
        log: records.log,
        code: records.error.unwrap_or(ErrorCode::None) as i16,
        ranges: ranges.collect(),
        batches_len: u32::try_from(len).expect("a fetch exceeds its limit by at most one batch"),
    }
}
