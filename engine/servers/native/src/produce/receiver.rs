//! Receives whole frames from a produce stream, within the client's quota and the shard's memory.

use std::time::Instant;

use bytes::Bytes;
use millrace_model::{ErrorCode, FrameHeader, TopicId};
use millrace_operations::operations::records;
use millrace_shard::budget::{BudgetError, Permit};
use millrace_shard::metrics::Counter;
use millrace_shard::partition::{nanos, stamp_of_frame};
use millrace_shard::shard::Shard;
use millrace_shard::trace::Reception;

use crate::frames::StreamReader;
use crate::quotas::QuotaMeter;
use crate::stream::AbortReason;
use crate::windows::reserve_window;

/// A completely received frame.
pub(crate) struct ReceivedFrame {
    pub(crate) chunks: Vec<Bytes>,
    /// `None` on the owner of a forwarded frame. The receiving shard holds the memory until the
    /// outcome is known, and acquiring it again could deadlock two shards that forward to each other.
    pub(crate) memory: Option<Permit>,
    pub(crate) reception: Reception,
    pub(crate) received_at: Instant,
}

pub(super) struct FrameReceiver<'a> {
    pub(super) shard: &'a Shard,
    pub(super) reader: StreamReader<'a>,
    pub(super) quota: QuotaMeter,
    /// Whether the stream may be ended under memory pressure: the client then resends all
    /// unacknowledged frames, and none of them would be stored twice.
    pub(super) may_reset: bool,
}

impl ReceivedFrame {
    pub(crate) fn len(&self) -> usize {
        self.chunks.iter().map(Bytes::len).sum()
    }
}

impl FrameReceiver<'_> {
    /// Receives the frame that starts with `header`, or skips it and returns why it is rejected.
    pub(super) async fn receive(
        &mut self,
        header: &FrameHeader,
        topic: TopicId,
        max_batch_len: u32,
    ) -> Result<Result<ReceivedFrame, ErrorCode>, AbortReason> {
        self.quota.spend(header.len());
        let header_at = millrace_runtime::now();
        // Time spent waiting for memory does not count as a client stall.
        self.reader.incoming.watch.finish();
        let waiting = reserve_window(self.shard);
        if waiting.is_none() && self.may_reset {
            // End the stream: if only this frame were rejected, later ones would overtake it.
            return Err(AbortReason::Reset(ErrorCode::ThrottlingQuotaExceeded));
        }
        let _partial_permit = self.partial_frame_permit(header.len()).await;
        let memory = self.memory_for(header, max_batch_len).await;
        drop(waiting);
        let memory = match memory {
            Ok(memory) => Some(memory),
            Err(code @ ErrorCode::ThrottlingQuotaExceeded) if self.may_reset => {
                return Err(AbortReason::Reset(code));
            }
            Err(code) => {
                self.shard.metrics().count_rejected_append(code);
                self.reader.splitter.skip(header.len());
                return Ok(Err(code));
            }
        };
        let arrival = self.reader.incoming.arrival;
        let socket_nanos = arrival.map_or(0, |at| nanos(header_at.saturating_duration_since(at)));
        let chunks = self.reader.take_frame(header.len()).await?;
        // A reset discards acknowledgements, and only idempotent batches are recognized again.
        self.may_reset = self.may_reset && stamp_of_frame(&chunks).is_some();
        let received_at = millrace_runtime::now();
        let reception = Reception {
            socket_nanos,
            receive_nanos: nanos(received_at - header_at),
        };
        self.shard.metrics().record_reception(topic, reception);
        Ok(Ok(ReceivedFrame {
            chunks,
            memory,
            reception,
            received_at,
        }))
    }

    /// Acquires a share of the connection's budget for partial frames, unless this frame is already
    /// complete. A frame larger than that budget takes all of it.
    async fn partial_frame_permit(&self, len: usize) -> Option<Permit> {
        if self.reader.splitter.has(len) {
            return None;
        }
        let partial_frames = &self.reader.incoming.budgets.partial_frames;
        // Cannot fail: the queue has room for all streams of a connection.
        partial_frames
            .acquire(len.min(partial_frames.limit()))
            .await
            .ok()
    }

    /// Acquires memory for a whole frame. Nothing is read until it is granted.
    async fn memory_for(&self, header: &FrameHeader, max_len: u32) -> Result<Permit, ErrorCode> {
        let (len, max_len) = (header.batch_len as usize, max_len as usize);
        records::check_batch_len(len, max_len).map_err(|rejection| rejection.code)?;
        let budget = self.shard.budget();
        let rejection = |error| match error {
            BudgetError::TooLarge { .. } => ErrorCode::MessageTooLarge,
            BudgetError::TooManyWaiters(_) => ErrorCode::ThrottlingQuotaExceeded,
        };
        if let Some(memory) = budget.try_acquire(header.len()).map_err(rejection)? {
            return Ok(memory);
        }
        self.shard.metrics().count(Counter::BudgetWaits);
        budget.acquire(header.len()).await.map_err(rejection)
    }
}
