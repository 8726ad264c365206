//! Leader hints (KIP-951): a broker that rejects a request because it is not the leader returns the
//! current leader and its address. Clients switch at once, without a backoff or a metadata request.
//!
//! A broker that is shutting down also names the next leader in successful Produce responses.
//! librdkafka then finishes its requests in flight and switches to that broker, which expects it;
//! after an error it would pause for `retry.backoff.ms`. Other clients switch only after an error.

use std::collections::BTreeSet;

use millrace_model::{BrokerId, ErrorCode, LeaderEpoch};
use millrace_operations::operations::names::{self, TopicRef};
use millrace_shard::shard::Shard;

use super::cluster::{BrokerAddress, WithoutListener, registered_brokers, signed_epoch, signed_id};
use super::context::RequestContext;

/// The leader hints of one response.
pub(super) struct Leaders<'a> {
    shard: &'a Shard,
    context: &'a RequestContext,
    is_enabled: bool,
    hinted: BTreeSet<BrokerId>,
    /// Computed for the first hint, because most responses have none.
    without_listener: Option<WithoutListener>,
}

/// A leader and its epoch in wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leader {
    pub(super) id: i32,
    pub(super) epoch: i32,
}

impl<'a> Leaders<'a> {
    /// Creates an empty set for an API that supports hints from version `first`.
    pub(super) fn new(shard: &'a Shard, context: &'a RequestContext, first: i16) -> Self {
        Self {
            shard,
            context,
            is_enabled: context.version >= first,
            hinted: BTreeSet::new(),
            without_listener: None,
        }
    }

    /// Returns the current leader of a partition that failed with `code`, if that helps the client.
    pub(super) fn current_leader_hint(
        &mut self,
        code: ErrorCode,
        topic: TopicRef<'_>,
        partition: i32,
    ) -> Option<Leader> {
        let is_leader_error = matches!(
            code,
            ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch
        );
        if !self.is_enabled || !is_leader_error {
            return None;
        }
        let log = names::find(self.shard, topic).and_then(|resolved| resolved.partition(partition));
        let cluster = self.shard.metadata().cluster();
        let partition = cluster.partition(log.ok()?)?;
        let leader = partition.leader?;
        if leader == self.shard.broker() && code == ErrorCode::NotLeaderOrFollower {
            // This broker is about to gain or give up leadership, so the client has to wait.
            return None;
        }
        self.hint_for(leader, partition.leader_epoch)
    }

    /// Returns the next leader of a partition, if this broker is shutting down.
    pub(super) fn next_leader_hint(
        &mut self,
        topic: TopicRef<'_>,
        partition: i32,
    ) -> Option<Leader> {
        if !self.is_enabled || !self.shard.metadata().is_shutting_down() {
            return None;
        }
        let log = names::find(self.shard, topic).and_then(|resolved| resolved.partition(partition));
        let (log, cluster) = (log.ok()?, self.shard.metadata().cluster());
        let successor = cluster.successor(log)?;
        let LeaderEpoch(epoch) = cluster.partition(log)?.leader_epoch;
        self.hint_for(successor, LeaderEpoch(epoch.saturating_add(1)))
    }

    /// Returns the hint for `leader`, unless it lacks the client's listener.
    fn hint_for(&mut self, leader: BrokerId, epoch: LeaderEpoch) -> Option<Leader> {
        let find = || WithoutListener::of(self.shard, self.context);
        if self
            .without_listener
            .get_or_insert_with(find)
            .contains(leader)
        {
            return None;
        }
        self.hinted.insert(leader);
        Some(Leader {
            id: signed_id(Some(leader)),
            epoch: signed_epoch(epoch),
        })
    }

    /// Returns the addresses of the hinted leaders.
    pub(super) fn brokers(&self) -> Vec<BrokerAddress> {
        if self.hinted.is_empty() {
            return Vec::new();
        }
        let hinted: Vec<i32> = self.hinted.iter().map(|id| signed_id(Some(*id))).collect();
        let mut brokers = registered_brokers(self.shard, self.context);
        brokers.retain(|broker| hinted.contains(&broker.id));
        brokers
    }
}
