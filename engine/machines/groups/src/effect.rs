//! The inputs and effects of the coordinator.

use std::sync::Arc;

use millrace_model::ErrorCode;
pub use millrace_model::coordinator::{LogBatch, Record, Ticket, WriteId};

use crate::{Client, Request, Response, TopicsImage};

/// An input to the coordinator.
#[derive(Clone, Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "only one input exists at a time, and nearly all are requests"
)]
pub enum Input {
    /// A client request.
    Request {
        /// Identifies the request in its response.
        ticket: Ticket,
        /// The requesting client.
        client: Client,
        /// The request.
        request: Request,
    },
    /// The request's connection has closed. A pending join or sync is dropped, but its changes
    /// remain.
    Withdrawn(Ticket),
    /// The client needs the response now. A held heartbeat is released; other requests keep
    /// waiting.
    ReleaseHeartbeat(Ticket),
    /// This write and all earlier ones are durable.
    Written(WriteId),
    /// This write and all later ones have failed. The coordinator fails the pending requests and
    /// must not be used again; the caller replays the log into a new one.
    WriteFailed(WriteId, ErrorCode),
    /// The topics have changed.
    Topics(Arc<TopicsImage>),
    /// The time requested by [`Effect::WakeAt`] has come.
    Tick,
}

/// An action for the caller. Effects must be executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Append this batch to the log, then report [`Input::Written`] or [`Input::WriteFailed`].
    Append {
        /// The id of the write.
        write: WriteId,
        /// The batch.
        batch: LogBatch,
    },
    /// Send a response.
    Respond {
        /// The ticket of the request.
        ticket: Ticket,
        /// The response.
        response: Response,
    },
    /// Send a share group's pending changes to the partition leaders, until
    /// [`crate::share::ShareOperation::PendingChanges`] returns none.
    SendShareChanges {
        /// The group.
        group: String,
    },
    /// Deliver an [`Input::Tick`] at this time, in milliseconds. Replaces any earlier request.
    WakeAt(millrace_model::Timestamp),
}
