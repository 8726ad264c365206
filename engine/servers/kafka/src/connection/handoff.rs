//! Moves a connection to the shard that owns the partitions its client uses.
//!
//! The kernel assigns a new connection to any shard. If another shard owns the partition, every
//! batch and its result cross the mesh, which doubles the CPU time and wakes two cores instead of
//! one. So when a request concerns only partitions of one other shard, that shard takes over the
//! socket and serves the request.
//!
//! A consumer may start with one partition and add many more. The consumers of a topic would then
//! all stay with that partition's owner, which would send all their bytes. So a connection whose
//! Fetch names partitions of many shards returns to the shard that accepted it. The kernel's hash
//! of the client's address and port spreads those evenly.
//!
//! **Invariant:** a connection moves only when all started requests are answered and their
//! responses written. Only unprocessed bytes move with it, so the order of requests and responses
//! is preserved.

use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::BytesMut;
use millrace_kafka::{FetchRequest, Request, ShareFetchRequest};
use millrace_model::{ShardId, TopicId};
use millrace_net::{TcpConnection, TcpSocket, TlsLayer};
use millrace_operations::operations::names::{self, TopicRef};
use millrace_replication::cluster::Cluster;
use millrace_shard::shard::Shard;

use super::super::fetch;
use super::super::listener::ConnectionPermit;
use super::login::Login;
use super::stats::ConnectionStats;
use crate::KafkaShard;
use crate::share::{self, ConnectionSessions};

/// After this many moves a connection may only return to the shard that accepted it, so that a
/// client that alternates between shards eventually stays on one.
const MAX_MOVES: u8 = 4;

/// The number of owners from which a Fetch is wide: it gains little from being served by one of
/// them.
const WIDE_OWNERS: usize = 8;

/// The state that moves with a connection.
pub(crate) struct Handoff {
    /// The index of the listener that accepted the connection.
    pub(super) listener: usize,
    /// The shard that accepted the connection.
    origin: ShardId,
    /// Its slots in the connection limits. Taken when the connection moves.
    permit: Option<ConnectionPermit>,
    /// Bytes read but not yet processed.
    pub(super) unprocessed: BytesMut,
    /// Whether heartbeat responses to this client may be held.
    pub(super) tolerates_holds: bool,
    /// Whether the client has a fetch session, which exists on this shard only.
    pub(super) has_session: bool,
    /// Created at the first share request.
    pub(super) share_sessions: Option<ConnectionSessions>,
    /// The number of moves so far.
    moves: u8,
    /// The authentication state.
    pub(super) login: Login,
    /// Statistics and client identity.
    pub(super) stats: ConnectionStats,
}

impl Handoff {
    /// Creates the state of a newly accepted connection.
    pub(crate) fn new(listener: usize, origin: ShardId, permit: ConnectionPermit) -> Self {
        Self {
            listener,
            origin,
            permit: Some(permit),
            unprocessed: BytesMut::new(),
            tolerates_holds: false,
            has_session: false,
            share_sessions: None,
            moves: 0,
            login: Login::default(),
            stats: ConnectionStats::default(),
        }
    }

    /// Releases the records that the connection has acquired, unless it has moved.
    pub(crate) fn close_share_sessions(&self, shard: &Rc<Shard>) {
        if let Some(sessions) = &self.share_sessions {
            sessions.close(shard);
        }
    }

    pub(super) fn may_move(&self, from: ShardId) -> bool {
        self.moves < MAX_MOVES || from != self.origin
    }

    /// Takes the state for a move to another shard.
    pub(super) fn take_for_move(&mut self, unprocessed: BytesMut, socket: &TcpConnection) -> Self {
        Self {
            listener: self.listener,
            origin: self.origin,
            permit: self.permit.take(),
            unprocessed,
            tolerates_holds: self.tolerates_holds,
            has_session: false,
            share_sessions: self.share_sessions.take(),
            moves: self.moves + 1,
            login: std::mem::take(&mut self.login),
            stats: self.stats.take_for_handoff(socket),
        }
    }
}

/// A connection in transit to another shard.
pub(crate) struct MovingConnection {
    pub socket: TcpSocket,
    pub tls: Option<TlsLayer>,
    pub(crate) handoff: Handoff,
}

/// Returns the other shard that should serve a request, if the connection may move there. Fetch
/// sessions and the record of rejected producers are local to this shard, and can prevent a move to
/// an owner. A wide Fetch loses its session instead, and the client starts a new one.
pub(super) fn target_shard(shard: &Shard, handoff: &Handoff, request: &Request) -> Option<ShardId> {
    let cluster = shard.metadata().cluster();
    let target = match request {
        Request::Fetch(fetch)
            if shard.id() != handoff.origin && is_wide(shard, &cluster, fetch) =>
        {
            Some(handoff.origin)
        }
        _ if handoff.moves >= MAX_MOVES => None,
        Request::Produce(produce)
            if !handoff.has_session && shard.service::<KafkaShard>().unresolved().is_empty() =>
        {
            common_owner(produce.topic_data.iter().flat_map(|topic| {
                let indexes = topic.partition_data.iter().map(|data| data.index);
                owners(shard, &cluster, &topic.name, topic.topic_id, indexes)
            }))
        }
        Request::Fetch(fetch) if fetch::is_full_fetch(fetch) => {
            common_owner(fetch_owners(shard, &cluster, fetch))
        }
        Request::ShareFetch(fetch) if !handoff.has_session => share_owner(shard, handoff, fetch),
        _ => None,
    };
    target.filter(|target| *target != shard.id())
}

/// Returns whether a Fetch names partitions of at least [`WIDE_OWNERS`] shards.
fn is_wide(shard: &Shard, cluster: &Cluster, fetch: &FetchRequest) -> bool {
    let partitions: usize = fetch.topics.iter().map(|it| it.partitions.len()).sum();
    if partitions.min(usize::from(shard.shards().get())) < WIDE_OWNERS {
        return false;
    }
    let mut seen = BTreeSet::new();
    fetch_owners(shard, cluster, fetch)
        .flatten()
        .any(|owner| seen.insert(owner.0) && seen.len() == WIDE_OWNERS)
}

/// Returns the owner of each partition that a Fetch names.
fn fetch_owners<'a>(
    shard: &'a Shard,
    cluster: &'a Cluster,
    fetch: &'a FetchRequest,
) -> impl Iterator<Item = Option<ShardId>> {
    fetch.topics.iter().flat_map(move |topic| {
        let indexes = topic.partitions.iter().map(|data| data.partition);
        owners(shard, cluster, &topic.topic, topic.topic_id, indexes)
    })
}

/// Returns the common owner of a share session's partitions, if the request opens or shrinks it.
fn share_owner(shard: &Shard, handoff: &Handoff, fetch: &ShareFetchRequest) -> Option<ShardId> {
    let mut session_partitions = Vec::new();
    if fetch.share_session_epoch != share::INITIAL_EPOCH {
        let forgotten = share::forgotten(fetch)
            .ok()
            .filter(|logs| !logs.is_empty())?;
        let forgotten = BTreeSet::from_iter(forgotten);
        session_partitions = handoff.share_sessions.as_ref()?.partitions();
        session_partitions.retain(|log| !forgotten.contains(log));
    }
    let cluster = shard.metadata().cluster();
    let requested = fetch.topics.iter().flat_map(|topic| {
        let indexes = topic.partitions.iter().map(|data| data.partition_index);
        owners(shard, &cluster, "", topic.topic_id, indexes)
    });
    common_owner(
        session_partitions
            .into_iter()
            .map(|log| Some(shard.owner(log)))
            .chain(requested),
    )
}

/// Returns the common owner, or `None` if the owners differ or a partition is unknown.
fn common_owner(mut owners: impl Iterator<Item = Option<ShardId>>) -> Option<ShardId> {
    let first = owners.next()??;
    owners.all(|owner| owner == Some(first)).then_some(first)
}

/// Returns the owner of each partition. The topic is looked up by id if its name is empty.
fn owners(
    shard: &Shard,
    cluster: &Cluster,
    name: &str,
    id: TopicId,
    partitions: impl Iterator<Item = i32>,
) -> impl Iterator<Item = Option<ShardId>> {
    let topic_ref = match name.is_empty() {
        true => TopicRef::Id(id),
        false => TopicRef::Name(name),
    };
    let topic = names::find_in(cluster, topic_ref).ok();
    partitions.map(move |index| {
        let log = topic.as_ref()?.partition(index).ok()?;
        Some(shard.owner(log))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn common_owner_of(owners: &[Option<u8>]) -> Option<u8> {
        let owners = owners.iter().map(|owner| owner.map(ShardId));
        common_owner(owners).map(|ShardId(owner)| owner)
    }

    #[test]
    fn an_owner_owns_all_requested_partitions() {
        assert_eq!(common_owner_of(&[]), None);
        assert_eq!(common_owner_of(&[Some(1)]), Some(1));
        assert_eq!(common_owner_of(&[Some(1), Some(1)]), Some(1));
        assert_eq!(common_owner_of(&[Some(1), Some(0)]), None);
        assert_eq!(common_owner_of(&[Some(1), None]), None);
        assert_eq!(common_owner_of(&[None, Some(1)]), None);
    }
}
