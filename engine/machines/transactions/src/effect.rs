//! The inputs and effects of the coordinator.

use millrace_model::coordinator::{Record, Ticket, WriteId};
use millrace_model::{BrokerId, ErrorCode, LeaderEpoch, ProducerId, Timestamp};

use crate::{Flow, Outcome, Partitions, Producer, Request, Response};

/// The location of a partition's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leader {
    /// The partition is led by the given broker.
    At(BrokerId),
    /// The partition currently has no leader.
    None,
    /// The partition does not exist because its topic was deleted.
    Deleted,
}

/// The partition leaders, as the caller knows them at the time of an input.
pub trait Leaders {
    /// Returns the leader of a partition. It is also called for internal topics.
    fn leader(&self, topic: &str, partition: u32) -> Leader;
}

impl<F: Fn(&str, u32) -> Leader> Leaders for F {
    fn leader(&self, topic: &str, partition: u32) -> Leader {
        self(topic, partition)
    }
}

/// Identifies a marker sent to one broker. Ids are sequential.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MarkerId(pub u64);

/// A transaction marker for the partitions that one broker leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marker {
    /// Identifies the marker in its response.
    pub id: MarkerId,
    /// The producer whose transaction ends. In TV2, and when the coordinator aborts, the epoch is
    /// one above that of the records.
    pub producer: Producer,
    /// Commit or abort.
    pub outcome: Outcome,
    /// The flow, which determines how a partition leader validates the epoch.
    pub flow: Flow,
    /// Fences earlier coordinators of the same id.
    pub coordinator_epoch: LeaderEpoch,
    /// The partitions to write the marker to.
    pub partitions: Partitions,
}

/// An input to the coordinator.
#[derive(Clone, Debug)]
pub enum Input {
    /// A request from a client or another broker.
    Request {
        /// Identifies the request in its response.
        ticket: Ticket,
        /// The request.
        request: Request,
    },
    /// The requester no longer waits for the response. Changes already made remain.
    Withdrawn(Ticket),
    /// This write and all earlier ones are durable.
    Written(WriteId),
    /// This write and all later ones have failed. The coordinator fails the pending requests and
    /// must not be used again; the caller replays the log into a new one.
    WriteFailed(WriteId, ErrorCode),
    /// The result of a marker. The caller must report each marker exactly once, in bounded time. If
    /// the connection is lost, it reports no codes, and only once the marker can no longer be
    /// written, because in TV1 a late marker would end the next transaction.
    MarkerResponse {
        /// The marker.
        marker: MarkerId,
        /// One code per partition, in the marker's order. Partitions without a code are retried.
        codes: Vec<ErrorCode>,
    },
    /// A block of unique producer ids, in response to [`Effect::AllocateProducerIds`]. It is empty
    /// if none are available.
    ProducerIds {
        /// The first id.
        first: ProducerId,
        /// The number of ids.
        count: u32,
    },
    /// Partition leaders have changed, or topics were deleted.
    LeadersChanged,
    /// The time requested by [`Effect::WakeAt`] has come.
    Tick,
}

/// An action for the caller. Effects must be executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Append these records to the log as one batch, then report [`Input::Written`] or
    /// [`Input::WriteFailed`].
    Append {
        /// The id of the write.
        write: WriteId,
        /// The records; never empty.
        records: Vec<Record>,
    },
    /// Send a response.
    Respond {
        /// The ticket of the request.
        ticket: Ticket,
        /// The response.
        response: Response,
    },
    /// Send these markers, and report each with [`Input::MarkerResponse`].
    SendMarkers {
        /// The broker that leads the partitions, which may be this one.
        to: BrokerId,
        /// The markers; never empty.
        markers: Vec<Marker>,
    },
    /// Allocate producer ids and report them with [`Input::ProducerIds`].
    AllocateProducerIds,
    /// Log that this transaction stays open until another coordinator takes over, because a
    /// partition leader knows a newer producer or coordinator epoch.
    Abandoned {
        /// The transactional id.
        transactional_id: String,
        /// The leader's error code.
        code: ErrorCode,
    },
    /// Log that a new id was rejected because the coordinator has the maximum number of ids. This
    /// is reported at most once a minute, because clients retry.
    IdLimitReached {
        /// The rejected transactional id.
        transactional_id: String,
    },
    /// Deliver an [`Input::Tick`] at this time, in milliseconds. Replaces any earlier request.
    WakeAt(Timestamp),
}
