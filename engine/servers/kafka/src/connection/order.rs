//! Makes the requests of a connection take effect in the order in which they were sent.
//!
//! As in Kafka, a request starts when all earlier ones have completed. The exceptions are the
//! requests that clients pipeline, whose path keeps their order without that wait:
//!
//! - Produce requests with the same transactional ID or none, through the queue of each partition.
//! - OffsetCommit requests, through the queue of each coordinator.
//!
//! **Invariant:** a request waits before its frame is read, so it holds no memory while an earlier
//! request waits for other clients, as JoinGroup does.

use millrace_kafka::{ApiKey, Request};
use millrace_operations::coordinator::groups::Groups;

use super::Connection;
use super::frames::{Frames, ReadEnd};

/// The kind of request that may start while others are in flight.
#[derive(Debug, Default)]
pub(super) enum Pipeline {
    /// The request in flight must complete first.
    #[default]
    Closed,
    /// The first batch of a transaction waits for its coordinator, and the batches of other
    /// producers would overtake it.
    Produce {
        transactional_id: Option<String>,
    },
    OffsetCommit,
}

impl Pipeline {
    fn api(&self) -> Option<i16> {
        match self {
            Self::Closed => None,
            Self::Produce { .. } => Some(ApiKey::Produce.key()),
            Self::OffsetCommit => Some(ApiKey::OffsetCommit.key()),
        }
    }

    fn admits(&self, request: &Request) -> bool {
        match (self, request) {
            (Self::Produce { transactional_id }, Request::Produce(request)) => {
                *transactional_id == request.transactional_id
            }
            (Self::OffsetCommit, Request::OffsetCommit(_)) => true,
            _ => false,
        }
    }
}

impl Connection {
    /// Waits until the next request may be read, and ends the long poll that it would wait for.
    ///
    /// # Errors
    /// The connection is broken.
    pub(super) async fn wait_for_turn(&self, frames: &mut Frames<'_>) -> Result<(), ReadEnd> {
        if self.in_flight.get() == 0 {
            return Ok(());
        }
        frames.first_bytes().await?;
        let Some(api) = frames.next_api().await? else {
            return Ok(());
        };
        if self.pipeline.borrow().api() == Some(api) {
            return Ok(());
        }
        match api == ApiKey::Fetch.key() {
            true => self.arrivals.record_fetch(),
            false => self.arrivals.record_non_fetch(),
        }
        self.wait_until_none_in_flight().await;
        Ok(())
    }

    /// Waits until a request that has been read may start, and records which may follow it. Only a
    /// Produce request can still have to wait, and only for others, which need no further memory.
    pub(super) async fn join_pipeline(&self, request: &Request) {
        if self.pipeline.borrow().admits(request) {
            return;
        }
        self.wait_until_none_in_flight().await;
        self.pipeline.replace(match request {
            Request::Produce(request) => Pipeline::Produce {
                transactional_id: request.transactional_id.clone(),
            },
            Request::OffsetCommit(_) if Groups::of(&self.shard).keeps_order() => {
                Pipeline::OffsetCommit
            }
            _ => Pipeline::Closed,
        });
    }

    async fn wait_until_none_in_flight(&self) {
        while self.in_flight.get() > 0 {
            self.freed.notified().await;
        }
    }
}
