//! The classic side of migration to and from the consumer protocol.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use millrace_model::{ErrorCode, sort};

use super::hold::Hold;
use super::{CONSUMER_PROTOCOL_TYPE, ClassicGroup, Member, State};
use crate::consumer::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, ExportedClassicGroup,
    ExportedClassicMember,
};
use crate::context::GroupContext;

impl ClassicGroup {
    /// Exports the group for an upgrade. Each member gets its last assignment plus the partitions
    /// it owned when it joined, because it may not yet know that the leader revoked them.
    pub(crate) fn export(&self) -> ExportedClassicGroup {
        let in_use = self.protocol.as_deref();
        ExportedClassicGroup {
            generation: self.generation,
            members: self
                .members
                .iter()
                .map(|(id, member)| member.export(id, in_use))
                .collect(),
        }
    }

    /// Creates a group that was downgraded from the consumer protocol. It must rebalance because
    /// the partitions of the departed member are unassigned. Its record has no leader, so that a
    /// restarted coordinator also rebalances.
    pub(crate) fn from_exported(
        name: &str,
        exported: ExportedClassicGroup,
        context: &mut GroupContext<'_>,
    ) -> Self {
        let mut group = Self::new(name, context.wall);
        group.state = State::Stable;
        group.generation = exported.generation;
        group.protocol_type = Some(CONSUMER_PROTOCOL_TYPE.to_owned());
        for member in exported.members {
            group.insert_member(
                member.member,
                Member {
                    instance: member.instance,
                    client: member.client,
                    rebalance_timeout_ms: member.rebalance_timeout_ms,
                    session_timeout_ms: member.session_timeout_ms,
                    protocols: member.protocols,
                    assignment: member.assignment,
                    pending_join: None,
                    pending_sync: None,
                    hold: Hold::default(),
                },
            );
        }
        group.protocol = group.choose_protocol();
        group.write(context);
        let ids: Vec<String> = group.members.keys().cloned().collect();
        for id in &ids {
            group.touch(context.now, id);
        }
        group.restart_rebalance(context);
        group
    }

    /// Fails all pending requests with `REBALANCE_IN_PROGRESS`, so that the members rejoin.
    pub(crate) fn fail_with_rebalance(&mut self, context: &mut GroupContext<'_>) {
        for ticket in std::mem::take(&mut self.waiting).into_keys() {
            context.fail(ticket, ErrorCode::RebalanceInProgress);
        }
    }
}

impl Member {
    /// Exports the member, with the protocol in use listed first.
    fn export(&self, id: &str, in_use: Option<&str>) -> ExportedClassicMember {
        let mut protocols = self.protocols.clone();
        sort::by_key(&mut protocols, |(name, _)| Some(name.as_str()) != in_use);
        ExportedClassicMember {
            member: id.to_owned(),
            instance: self.instance.clone(),
            client: self.client.clone(),
            rebalance_timeout_ms: self.rebalance_timeout_ms,
            session_timeout_ms: self.session_timeout_ms,
            protocols,
            assignment: self.assigned_or_owned(in_use),
        }
    }

    /// Returns the union of the assignment and the owned partitions. If either cannot be decoded,
    /// returns the assignment unchanged.
    fn assigned_or_owned(&self, in_use: Option<&str>) -> Bytes {
        let subscription = ConsumerProtocolSubscription::decode(&self.metadata(in_use));
        let assigned = ConsumerProtocolAssignment::decode(&self.assignment);
        let (Ok(subscription), Ok(assigned)) = (subscription, assigned) else {
            return self.assignment.clone();
        };
        let mut by_topic: BTreeMap<String, BTreeSet<u32>> = BTreeMap::new();
        for (topic, partitions) in subscription.owned.into_iter().chain(assigned.partitions) {
            by_topic.entry(topic).or_default().extend(partitions);
        }
        let partitions = by_topic.into_iter();
        let union = ConsumerProtocolAssignment {
            version: subscription.version,
            partitions: partitions
                .map(|(topic, partitions)| (topic, partitions.into_iter().collect()))
                .collect(),
        };
        union.encode()
    }
}
