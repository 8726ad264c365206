//! A member of a classic group.

use bytes::Bytes;

use super::hold::Hold;
use crate::consumer::ConsumerProtocolSubscription;
use crate::{Client, JoinGroup, Ticket};

/// The state of a classic member.
#[derive(Debug)]
pub(crate) struct Member {
    pub(super) instance: Option<String>,
    pub(super) client: Client,
    pub(super) rebalance_timeout_ms: i32,
    pub(super) session_timeout_ms: i32,
    /// The supported protocols with their metadata, in order of preference.
    pub(super) protocols: Vec<(String, Bytes)>,
    /// The last assignment from a leader. It belongs to an earlier generation until the group is
    /// stable.
    pub(super) assignment: Bytes,
    /// The pending JoinGroup request.
    pub(super) pending_join: Option<Ticket>,
    /// The pending SyncGroup request.
    pub(super) pending_sync: Option<Ticket>,
    /// The heartbeat hold state.
    pub(super) hold: Hold,
}

impl Member {
    pub(super) fn new(client: Client, request: &JoinGroup) -> Self {
        Self {
            instance: request.instance.clone(),
            client,
            rebalance_timeout_ms: request.rebalance_timeout_ms,
            session_timeout_ms: request.session_timeout_ms,
            protocols: request.protocols.clone(),
            assignment: Bytes::new(),
            pending_join: None,
            pending_sync: None,
            hold: Hold::default(),
        }
    }

    /// Returns the tickets of all pending requests.
    pub(super) fn tickets(&self) -> impl Iterator<Item = Ticket> + use<> {
        let tickets = [self.pending_join, self.pending_sync, self.hold.ticket];
        tickets.into_iter().flatten()
    }

    /// Clears all pending requests.
    pub(super) const fn clear_tickets(&mut self) {
        (self.pending_join, self.pending_sync, self.hold.ticket) = (None, None, None);
    }

    /// Returns whether a join or sync is pending. The session timer is then stopped, because a
    /// closed connection reveals a failure.
    pub(super) const fn is_waiting(&self) -> bool {
        self.pending_join.is_some() || self.pending_sync.is_some()
    }

    /// Returns the member's metadata for the protocol, or empty bytes if it is unsupported.
    pub(super) fn metadata(&self, protocol: Option<&str>) -> Bytes {
        self.protocols
            .iter()
            .find(|(name, _)| Some(name.as_str()) == protocol)
            .map_or_else(Bytes::new, |(_, metadata)| metadata.clone())
    }

    /// Returns whether `metadata` has the same subscription. Owned partitions are ignored because
    /// they change from join to join.
    pub(super) fn has_same_subscription(&self, protocol: Option<&str>, metadata: &Bytes) -> bool {
        let before = self.metadata(protocol);
        let topics = |blob: &Bytes| {
            let mut topics = ConsumerProtocolSubscription::decode(blob).ok()?.topics;
            topics.sort_unstable();
            Some(topics)
        };
        before == *metadata
            || topics(&before).is_some_and(|before| Some(before) == topics(metadata))
    }
}
