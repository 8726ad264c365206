//! Finds the quorum leader by querying the known brokers in turn when no leader is in contact.
//!
//! This is needed by a joining broker, which the quorum does not know yet, and by a broker whose
//! log is outdated because it was unregistered or its membership changed while it was down.
//! Brokers are known from the configuration, the log and earlier responses. One live broker of the
//! cluster is enough: it returns the leader and all broker addresses.
//!
//! The broker first compares metadata with the peer, so that it does not join another cluster
//! with the same ID ([`super::foundings`]).
//!
//! A quorum member waits before it queries, because the quorum normally announces the next leader.
//! It also queries if it receives messages from a leader that it cannot reach: the leader may have
//! joined or moved while this broker was down, and then only other brokers know its address.
//!
//! If other brokers keep reporting this broker as the leader although it is not, another process is
//! using the same broker ID. That process is the leader, so it cannot be asked to reject the
//! duplicate registration.

use std::collections::BTreeSet;
use std::time::Duration;

use millrace_model::{BrokerId, ErrorCode, Timestamp};
use millrace_replication::Rejection;
use millrace_replication::cluster::{
    Broker, DiscoveryResponse, MAX_PEER_ADDRESSES, PeerAddress, PeerRequest, PeerResponse,
};

use super::core::Core;
use super::listeners::QUIC_LISTENER;
use super::state::add_ms;
use super::state::leader_discovery::DiscoveryQuery;

/// Time for which a quorum member waits for a leader before it queries. Covers several elections.
const LEADER_WAIT_MS: u64 = 2_000;

/// Interval between queries.
const QUERY_INTERVAL_MS: u64 = 100;

/// Time for which peers must report this broker as the leader before it assumes a duplicate broker
/// ID. After a restart, peers may do so until the next election.
const DUPLICATE_ID_TIMEOUT_MS: u64 = 1_000;

/// Timeout for a query. An unreachable broker must not delay the next query for long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

impl Core {
    /// Returns the leader known to the quorum, or else the one that another broker reported.
    pub(super) fn presumed_leader(&self) -> Option<BrokerId> {
        self.quorum()
            .leader()
            .or(self.leader_discovery.reported_leader)
    }

    /// Records that the presumed leader is not the leader or is unreachable.
    pub(super) fn invalidate_presumed_leader(&mut self, now: Timestamp, to: Option<BrokerId>) {
        if let Some(leader) = self.quorum().leader()
            && to.is_none_or(|to| to == leader)
        {
            self.leader_discovery
                .unreachable
                .get_or_insert((leader, now));
        }
        if self.leader_discovery.reported_leader.is_some()
            && (to.is_none() || self.leader_discovery.reported_leader == to)
        {
            self.leader_discovery.reported_leader = None;
            self.leader_discovery.not_before = add_ms(now, QUERY_INTERVAL_MS);
        }
    }

    /// Records that the leader has responded to a heartbeat.
    pub(super) fn leader_reached(&mut self) {
        self.leader_discovery.unreachable = None;
    }

    pub(super) fn advance_leader_discovery(&mut self, now: Timestamp) {
        if self.is_standalone() {
            return;
        }
        let leader = self.quorum().leader();
        let discovery = &mut self.leader_discovery;
        discovery
            .unreachable
            .take_if(|(broker, _)| Some(*broker) != leader);
        if leader.is_some() {
            discovery.leaderless_since = None;
            discovery.reported_as_leader_since = None;
            discovery.reported_leader = None;
        } else {
            discovery.leaderless_since.get_or_insert(now);
        }
        if self.leader_discovery_deadline().is_none_or(|at| now < at) {
            return;
        }
        self.leader_discovery.not_before = add_ms(now, QUERY_INTERVAL_MS);
        self.leader_discovery.unreachable = None;
        let Some(to) = self.next_to_query() else {
            return;
        };
        let id = self.compare_before_joining(to);
        self.leader_discovery.query = Some(DiscoveryQuery::Founding { id, peer: to });
    }

    /// Returns the time of the next query, if one is needed.
    pub(super) fn leader_discovery_deadline(&self) -> Option<Timestamp> {
        let leader_discovery = &self.leader_discovery;
        let unreachable_since = leader_discovery.unreachable.map(|(_, since)| since);
        let since = leader_discovery.leaderless_since.or(unreachable_since)?;
        if leader_discovery.query.is_some() || leader_discovery.reported_leader.is_some() {
            return None;
        }
        let local_id = self.identity().broker;
        let is_member =
            self.quorum().status().membership.contains(local_id) && !self.has_discovered_cluster();
        let wait_until = match is_member || leader_discovery.leaderless_since.is_none() {
            true => add_ms(since, LEADER_WAIT_MS),
            false => since,
        };
        Some(wait_until.max(leader_discovery.not_before))
    }

    /// Handles the response to a discovery query. Returns `false` if `id` is another call.
    pub(super) fn handle_discovery_response(
        &mut self,
        now: Timestamp,
        id: u64,
        result: &Result<PeerResponse, Rejection>,
    ) -> bool {
        match self.leader_discovery.query {
            Some(DiscoveryQuery::Founding { id: query_id, peer }) if query_id == id => {
                self.handle_compare_response(now, id, result);
                self.leader_discovery.query = None;
                self.leader_discovery.not_before = add_ms(now, QUERY_INTERVAL_MS);
                // An older version does not support the request.
                let has_responded = match result {
                    Ok(_) => true,
                    Err(rejection) => rejection.code == ErrorCode::InvalidRequest,
                };
                if has_responded && !self.is_foreign_broker(peer) {
                    let id = self.call(peer, &PeerRequest::Discovery, RESPONSE_TIMEOUT);
                    self.leader_discovery.query = Some(DiscoveryQuery::Brokers { id });
                }
                return true;
            }
            Some(DiscoveryQuery::Brokers { id: query_id }) if query_id == id => {}
            _ => return false,
        }
        self.leader_discovery.query = None;
        self.leader_discovery.not_before = add_ms(now, QUERY_INTERVAL_MS);
        match result {
            Ok(PeerResponse::Discovery(DiscoveryResponse { leader, brokers })) => {
                let local_id = self.identity().broker;
                self.leader_discovery.reported_leader = leader.filter(|leader| *leader != local_id);
                let known_peers = &mut self.leader_discovery.peers;
                known_peers.extend(brokers.iter().map(|broker| broker.broker));
                while known_peers.len() > MAX_PEER_ADDRESSES {
                    known_peers.pop_last();
                }
                self.announce_peers(brokers.iter().cloned());
                self.record_reported_as_leader(now, *leader == Some(local_id));
            }
            Ok(_) => tracing::debug!("unexpected response to a discovery request"),
            Err(rejection) => tracing::debug!(refusal = %rejection, "a discovery request failed"),
        }
        true
    }

    /// Reports a duplicate broker ID if peers keep reporting this broker as the leader.
    fn record_reported_as_leader(&mut self, now: Timestamp, is_reported_as_leader: bool) {
        if !is_reported_as_leader {
            self.leader_discovery.reported_as_leader_since = None;
            return;
        }
        let since = *self
            .leader_discovery
            .reported_as_leader_since
            .get_or_insert(now);
        if now >= add_ms(since, DUPLICATE_ID_TIMEOUT_MS) {
            let local_id = self.identity().broker;
            self.report_error(&Rejection::new(
                ErrorCode::DuplicateBrokerRegistration,
                format!(
                    "another process is running as broker {local_id} and leads the metadata quorum"
                ),
            ));
        }
    }

    /// Returns the leader and the broker addresses for a querying peer.
    pub(super) fn discovery_response(&self) -> DiscoveryResponse {
        DiscoveryResponse {
            leader: self.quorum().leader(),
            brokers: self.cluster().brokers().filter_map(peer_address).collect(),
        }
    }

    /// Returns the next known broker to query, round-robin.
    fn next_to_query(&mut self) -> Option<BrokerId> {
        let brokers = self.known_brokers();
        let index = self
            .leader_discovery
            .next_index
            .checked_rem(brokers.len())?;
        self.leader_discovery.next_index = index + 1;
        brokers.into_iter().nth(index)
    }

    /// Returns all other brokers known from the configuration, the log or peers.
    pub(super) fn known_brokers(&self) -> BTreeSet<BrokerId> {
        let local_id = self.identity().broker;
        let membership = self.quorum().status().membership;
        let mut brokers: BTreeSet<BrokerId> = self.identity().voters.iter().copied().collect();
        brokers.extend(membership.members());
        brokers.extend(self.cluster().brokers().map(|broker| broker.id));
        brokers.extend(&self.leader_discovery.peers);
        brokers.remove(&local_id);
        brokers
    }
}

pub(super) fn peer_address(broker: &Broker) -> Option<PeerAddress> {
    let quic = broker.endpoint(QUIC_LISTENER)?;
    Some(PeerAddress {
        broker: broker.id,
        host: quic.host.clone(),
        port: quic.port,
        shards: broker.shards,
    })
}
