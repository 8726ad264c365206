//! Migrates a group between the protocols. The classic side is represented as plain data.
//!
//! A classic group is upgraded when the first consumer-protocol member joins. Each member's
//! partitions become its assignment and its target, and the generation becomes its epoch. The group
//! is downgraded when the last such member leaves, and must then rebalance as a classic group.

use bytes::Bytes;
use millrace_model::ErrorCode;

use super::classic::{assignment_blob, by_id};
use super::member::empty_metadata;
use super::{
    ConsumerGroup, ConsumerProtocolAssignment, ConsumerProtocolError, ConsumerProtocolSubscription,
    Current, RequestContext, failure,
};
use crate::record::{ClassicWithinConsumer, ConsumerGroupValue, ConsumerMemberValue};
use crate::{Client, Failure, GroupRecord, MigrationPolicy};

/// A classic group of consumers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExportedClassicGroup {
    /// The generation.
    pub generation: i32,
    /// The members.
    pub members: Vec<ExportedClassicMember>,
}

/// A member of a classic group of consumers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportedClassicMember {
    /// The member id.
    pub member: String,
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The client's id and host.
    pub client: Client,
    /// The rebalance timeout.
    pub rebalance_timeout_ms: i32,
    /// The session timeout.
    pub session_timeout_ms: i32,
    /// Assignors with the member's metadata for each. The preferred one comes first; in an upgrade,
    /// that is the group's assignor.
    pub protocols: Vec<(String, Bytes)>,
    /// The encoded assignment.
    pub assignment: Bytes,
}

impl MigrationPolicy {
    /// Returns whether a classic group may be upgraded to the consumer protocol.
    #[must_use]
    pub const fn allows_upgrade(self) -> bool {
        matches!(self, Self::Bidirectional | Self::Upgrade)
    }

    /// Returns whether a consumer-protocol group may be downgraded to the classic protocol.
    #[must_use]
    pub const fn allows_downgrade(self) -> bool {
        matches!(self, Self::Bidirectional | Self::Downgrade)
    }
}

impl ConsumerGroup {
    /// Upgrades a classic group and returns the new group with its records. The caller writes the
    /// classic group's tombstone first and fails its pending joins and syncs with
    /// [`ErrorCode::RebalanceInProgress`]. If the triggering request fails, the caller discards the
    /// result.
    ///
    /// # Errors
    /// [`ErrorCode::GroupIdNotFound`], as in Kafka, if the policy forbids the upgrade, the group
    /// has too many members or their metadata is malformed.
    pub fn from_classic(
        context: &RequestContext<'_>,
        name: &str,
        classic: &ExportedClassicGroup,
    ) -> Result<(Self, Vec<GroupRecord>), Failure> {
        let reject = |reason: &str| {
            failure(
                ErrorCode::GroupIdNotFound,
                format!(
                    "classic group `{name}` cannot be upgraded to the consumer protocol: {reason}"
                ),
            )
        };
        if !context.settings.migration.allows_upgrade() {
            return Err(reject("group.consumer.migration.policy forbids it"));
        }
        if classic.members.len() > context.settings.consumer_max_size as usize {
            return Err(reject("it has more members than group.consumer.max.size"));
        }
        let mut group = Self::new(name);
        // 0 is not a valid member epoch. A group at generation 0 has not issued a generation to any
        // member.
        let generation = classic.generation.max(1);
        for member in &classic.members {
            group
                .import_classic_member(context, generation, member)
                .map_err(|error| reject(&error.to_string()))?;
        }
        // The hash is unknown until the next change of topics or members computes it.
        group.replay(&GroupRecord::ConsumerGroup {
            group: name.to_owned(),
            value: Some(ConsumerGroupValue {
                epoch: generation,
                metadata_hash: 0,
            }),
        });
        group.replay(&group.target_epoch_record(generation));
        group.start_timers(context);
        let records = group.records();
        Ok((group, records))
    }

    /// Returns whether the group must be downgraded: only classic members remain, and the settings
    /// allow it. Call this after every membership change.
    #[must_use]
    pub fn should_downgrade(&self, context: &RequestContext<'_>) -> bool {
        !self.members.is_empty()
            && self.members.values().all(super::Member::is_classic)
            && self.members.len() <= context.settings.max_size as usize
            && context.settings.migration.allows_downgrade()
    }

    /// Returns the group as a classic group, which must rebalance, and the tombstones for this
    /// group. Each member keeps its current assignment, never a partition that another may still
    /// own.
    #[must_use]
    pub fn to_classic(
        &self,
        context: &RequestContext<'_>,
    ) -> (ExportedClassicGroup, Vec<GroupRecord>) {
        let members = self.members.iter().filter_map(|(id, member)| {
            let details = &member.details;
            let classic = details.classic.as_ref()?;
            Some(ExportedClassicMember {
                member: id.clone(),
                instance: details.instance.clone(),
                client: details.client.clone(),
                rebalance_timeout_ms: details.rebalance_timeout_ms,
                session_timeout_ms: classic.session_timeout_ms,
                protocols: classic.protocols.clone(),
                assignment: assignment_blob(member, context.topics),
            })
        });
        let exported = ExportedClassicGroup {
            // Up-to-date members have the target epoch as their generation and must not be fenced.
            // The group epoch was bumped when the last member left, so no member has it.
            generation: self.target_epoch,
            members: members.collect(),
        };
        (exported, self.tombstones())
    }

    fn import_classic_member(
        &mut self,
        context: &RequestContext<'_>,
        generation: i32,
        member: &ExportedClassicMember,
    ) -> Result<(), ConsumerProtocolError> {
        let metadata = member.protocols.first().map(|(_, metadata)| metadata);
        let metadata = metadata.ok_or(ConsumerProtocolError::Malformed)?;
        let subscription = ConsumerProtocolSubscription::decode(metadata)?;
        let assignment = ConsumerProtocolAssignment::decode(&member.assignment)?;
        let assigned = by_id(&assignment.partitions, context.topics);
        let details = ConsumerMemberValue {
            instance: member.instance.clone(),
            rack: subscription.rack,
            client: member.client.clone(),
            subscribed_topics: subscription.topics,
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            classic: Some(ClassicWithinConsumer {
                session_timeout_ms: member.session_timeout_ms,
                protocols: member.protocols.clone(),
            }),
            ..empty_metadata()
        };
        let current = Current {
            epoch: generation,
            previous_epoch: generation,
            assigned,
            ..Current::default()
        };
        self.replay(&self.member_record(&member.member, details));
        self.replay(&self.target_record(&member.member, &current.assigned));
        self.replay(&self.current_record(&member.member, &current));
        Ok(())
    }
}
