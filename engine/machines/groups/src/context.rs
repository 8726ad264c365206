//! The inputs and outputs of a group while it handles one input.

use millrace_model::{ErrorCode, Timestamp};

use crate::consumer::RequestContext;
use crate::pending::Producer;
use crate::{Failure, GroupRecord, GroupSettings, Response, Ticket, TopicsImage};

/// A group's context for one step. The coordinator appends `records` as one write, and releases
/// `responses` once that write and all earlier ones of the group are durable.
pub(crate) struct GroupContext<'a> {
    /// The monotonic time, for deadlines.
    pub(crate) now: Timestamp,
    /// The wall-clock time, for stored times.
    pub(crate) wall: Timestamp,
    pub(crate) settings: &'a GroupSettings,
    pub(crate) topics: &'a TopicsImage,
    pub(crate) ids: &'a mut MemberIds,
    pub(crate) records: Vec<GroupRecord>,
    /// The producer whose transaction the records belong to, if any.
    pub(crate) transaction: Option<Producer>,
    pub(crate) responses: Vec<(Ticket, Response)>,
}

impl<'a> GroupContext<'a> {
    /// Returns the context for a consumer-protocol group.
    pub(crate) const fn consumer_context(&self) -> RequestContext<'a> {
        RequestContext {
            now: self.now,
            wall: self.wall,
            topics: self.topics,
            settings: self.settings,
        }
    }

    /// Queues the response or failure of a request, and its records.
    pub(crate) fn respond_with_records(
        &mut self,
        ticket: Ticket,
        outcome: Result<(Response, Vec<GroupRecord>), Failure>,
    ) {
        match outcome {
            Ok((response, records)) => {
                self.records.extend(records);
                self.respond_when_durable(ticket, response);
            }
            Err(failure) => self.respond_when_durable(ticket, Response::Failed(failure)),
        }
    }

    pub(crate) fn respond_when_durable(&mut self, ticket: Ticket, response: Response) {
        self.responses.push((ticket, response));
    }

    pub(crate) fn fail(&mut self, ticket: Ticket, code: ErrorCode) {
        self.respond_when_durable(ticket, Response::failed(code));
    }
}

impl Response {
    /// Creates a failure response without a message.
    pub(crate) fn failed(code: ErrorCode) -> Self {
        Self::Failed(code.into())
    }
}

impl From<ErrorCode> for Failure {
    fn from(code: ErrorCode) -> Self {
        Self {
            code,
            message: None,
        }
    }
}

/// Generates member ids deterministically from a seed, so that runs are reproducible (SplitMix64;
/// Steele, Lea and Flood 2014). Ids must be unique but need not be secret.
#[derive(Debug)]
pub(crate) struct MemberIds(u64);

impl MemberIds {
    pub(crate) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns a new id: the client id or instance id, followed by a UUID.
    pub(crate) fn with_prefix(&mut self, name: &str) -> String {
        format!("{name}-{}", self.uuid())
    }

    /// Returns a random UUID (version 4).
    pub(crate) fn uuid(&mut self) -> String {
        let (high, low) = (self.next(), self.next());
        let (high, low) = (high & !0xf000 | 0x4000, low & !(0b11 << 62) | (0b10 << 62));
        format!(
            "{:08x}-{:04x}-{:04x}-{:04x}-{:012x}",
            high >> 32,
            high >> 16 & 0xffff,
            high & 0xffff,
            low >> 48,
            low & 0xffff_ffff_ffff,
        )
    }

    const fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}
