//! Passes received frames to their partition, on this shard or on its owner.
//!
//! The first frame of a transaction waits until the coordinator has admitted its producer. Callers
//! append one frame of a partition at a time, so later frames wait behind it.

use std::rc::Rc;

use bytes::Bytes;
use millrace_model::{ErrorCode, LogId, Offset};
use millrace_operations::coordinator::transactions::{InTransaction, admit};
use millrace_operations::operations::{Caller, records};
use millrace_replication::Rejection;
use millrace_replication::partition;
use millrace_shard::lane::{Lane, Outcome, Settle};
use millrace_shard::metrics::Counter;
use millrace_shard::partition::{
    BatchInput, Partition, ProducedBatch, ValidationSampler, split_check_result, stamp_of_frame,
};
use millrace_shard::shard::Shard;
use millrace_storage::Guard;
use millrace_wire::{Acks, ProduceOpened};

use super::ReceivedFrame;
use crate::forward::ProduceLink;

/// The recipient of a partition's outcomes, which keeps them in the order of their frames.
pub(crate) trait AckLane: Settle + 'static {
    fn lane(&self) -> &Lane;
}

impl AckLane for Lane {
    fn lane(&self) -> &Lane {
        self
    }
}

/// Appends the frames of one stream.
pub(crate) struct Appender {
    pub(crate) shard: Rc<Shard>,
    pub(crate) acks: partition::Acks,
    pub(crate) transaction: Option<InTransaction>,
    pub(crate) sampler: ValidationSampler,
}

/// The destination of a partition's frames.
pub(super) enum Destination {
    /// This shard owns the partition.
    Local(Rc<Partition>),
    /// Another shard owns the partition.
    Forwarded(ProduceLink),
}

impl Appender {
    /// `Acks::None` is treated as leader acks, except that a rejection ends the stream or channel.
    pub(super) fn new(shard: &Rc<Shard>, acks: Acks, transaction: Option<InTransaction>) -> Self {
        Self {
            shard: Rc::clone(shard),
            acks: match acks {
                Acks::None | Acks::Leader => partition::Acks::Leader,
                Acks::All => partition::Acks::All,
            },
            transaction,
            sampler: ValidationSampler::default(),
        }
    }

    pub(super) async fn open(
        &self,
        caller: &Caller<'_>,
        log: LogId,
    ) -> Result<(Destination, ProduceOpened), Rejection> {
        let shard = &self.shard;
        let admission = records::admit_producer(shard, caller, log)?;
        let max_message_bytes =
            u32::try_from(admission.max_batch_len).expect("a frame is below 4 GiB");
        let (log, is_local) = (admission.log, shard.owns(log));
        let opened = ProduceOpened {
            max_message_bytes,
            on_owning_shard: is_local,
        };
        if is_local {
            shard.metrics().count(Counter::StreamsOwned);
            let partition = shard.partition(log).await?;
            partition.check_leader()?;
            return Ok((Destination::Local(partition), opened));
        }
        shard.metrics().count(Counter::StreamsForeign);
        let link = ProduceLink::open(shard, log, self.acks, self.transaction.clone()).await?;
        Ok((Destination::Forwarded(link), opened))
    }

    /// Passes a frame or its rejection on, and waits until another may follow. If this is cancelled,
    /// every reserved slot of the lane is still settled.
    pub(super) async fn send(
        &self,
        destination: &Destination,
        frame: Result<ReceivedFrame, ErrorCode>,
        acks: &Rc<impl AckLane>,
    ) {
        match (frame, destination) {
            (Err(code), _) => {
                acks.settle(acks.lane().reserve(), Outcome::rejected(code, Offset::ZERO));
            }
            (Ok(frame), Destination::Local(partition)) => self.append(partition, frame, acks).await,
            (Ok(frame), Destination::Forwarded(link)) => link.send(frame, acks).await,
        }
    }

    pub(crate) async fn append(
        &self,
        partition: &Rc<Partition>,
        mut frame: ReceivedFrame,
        acks: &Rc<impl AckLane>,
    ) {
        partition.room(frame.len()).await;
        let checking = partition.validator().check_frame(
            &mut frame.chunks,
            &self.sampler,
            self.shard.budget(),
        );
        let (growth, keys) = split_check_result(checking.await);
        let sent = match &self.transaction {
            None => Ok(BatchInput::Frame(&frame.chunks, keys)),
            Some(transaction) => self
                .admit(partition, &frame.chunks, transaction)
                .await
                .map(|guard| BatchInput::FrameInTransaction(&frame.chunks, keys, guard)),
        };
        let slot = acks.lane().reserve();
        let appended = sent.and_then(|sent| {
            let appended = partition.append(ProducedBatch {
                sent,
                growth,
                memory: frame.memory,
                reception: frame.reception,
                received_at: frame.received_at,
                dequeued_at: millrace_runtime::now(),
                completion: Rc::clone(acks) as _,
                slot,
                acks: self.acks,
            });
            appended.map_err(|rejection| rejection.code)
        });
        if let Err(code) = appended {
            acks.settle(slot, Outcome::rejected(code, partition.log_start()));
        }
    }

    /// Asks the coordinator to admit the frame's producer, if its transaction is not yet open in this
    /// partition. A rejection is recorded, so that later frames do not overtake this one.
    async fn admit(
        &self,
        partition: &Partition,
        frame: &[Bytes],
        transaction: &InTransaction,
    ) -> Result<Option<Guard>, ErrorCode> {
        let Some(stamp) = stamp_of_frame(frame) else {
            // The log reports why the frame is malformed.
            return Ok(None);
        };
        let guard = Box::pin(admit(&self.shard, partition, transaction, &stamp)).await;
        guard.inspect_err(|code| {
            let rejected_sequences = &self.shard.replicas().rejected_sequences;
            rejected_sequences.record(partition.id(), stamp, *code);
            partition.count_rejected(*code);
        })
    }
}

impl Destination {
    /// Resolves when the partition is gone.
    pub(super) async fn ended(&self) -> ErrorCode {
        match self {
            Self::Local(partition) => partition.closed().await,
            Self::Forwarded(link) => link.ended().await,
        }
    }
}
