//! Reconciles a member's assignment with its target, one step at a time (KIP-848, "Member State
//! Machine").
//!
//! The member first revokes partitions at its old epoch. After it confirms, it moves to the target
//! epoch and gets the target partitions that are free. Partitions that others still own follow in
//! later steps.

use millrace_model::TopicId;

use super::{Current, Partitions};
use crate::record::MemberState;

/// The target of a member's reconciliation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target<'a> {
    /// The epoch of the target assignment.
    pub(super) epoch: i32,
    /// The member's target assignment.
    pub(super) partitions: &'a Partitions,
}

/// Returns the member's state after one step, which equals `current` if it must wait. `owned` holds
/// the partitions it reported, if any. `owner_count` returns the number of owners of a partition,
/// including this member.
pub(super) fn reconcile(
    current: &Current,
    target: Target<'_>,
    owned: Option<&Partitions>,
    owner_count: impl Fn(TopicId, u32) -> u32,
) -> Current {
    match current.state {
        MemberState::Stable if current.epoch == target.epoch => current.clone(),
        MemberState::UnrevokedPartitions if still_owns(owned, &current.pending_revocation) => {
            current.clone()
        }
        // The pending revocation is confirmed, which starts the next epoch.
        MemberState::UnrevokedPartitions => {
            step(current, current.epoch + 1, target, owned, owner_count)
        }
        MemberState::Stable | MemberState::UnreleasedPartitions => {
            step(current, current.epoch, target, owned, owner_count)
        }
    }
}

fn step(
    current: &Current,
    epoch: i32,
    target: Target<'_>,
    owned: Option<&Partitions>,
    owner_count: impl Fn(TopicId, u32) -> u32,
) -> Current {
    let mut assigned = current.assigned.intersection(target.partitions);
    let revoked = current.assigned.difference(target.partitions);
    if !revoked.is_empty() && still_owns(owned, &revoked) {
        return Current {
            state: MemberState::UnrevokedPartitions,
            assigned,
            pending_revocation: revoked,
            ..at_epoch(current, epoch)
        };
    }
    let is_owned = |topic, partition| {
        current.assigned.contains(topic, partition)
            || current.pending_revocation.contains(topic, partition)
    };
    let mut state = MemberState::Stable;
    for (topic, partition) in target.partitions.difference(&assigned).iter() {
        let others =
            owner_count(topic, partition).saturating_sub(u32::from(is_owned(topic, partition)));
        match others {
            0 => {
                assigned.insert(topic, partition);
            }
            _ => state = MemberState::UnreleasedPartitions,
        }
    }
    Current {
        state,
        assigned,
        pending_revocation: Partitions::new(),
        ..at_epoch(current, target.epoch)
    }
}

/// A member that does not report its partitions is assumed to still own them.
fn still_owns(owned: Option<&Partitions>, revoked: &Partitions) -> bool {
    owned.is_none_or(|owned| owned.intersects(revoked))
}

fn at_epoch(current: &Current, epoch: i32) -> Current {
    let previous_epoch = match epoch == current.epoch {
        true => current.previous_epoch,
        false => current.epoch,
    };
    Current {
        epoch,
        previous_epoch,
        ..Current::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPIC: TopicId = TopicId([1; 16]);

    fn set(partitions: &[u32]) -> Partitions {
        partitions.iter().map(|p| (TOPIC, *p)).collect()
    }

    fn run(
        current: &Current,
        epoch: i32,
        target: &[u32],
        owned: Option<&[u32]>,
        owned_by_others: &[u32],
    ) -> Current {
        let target = set(target);
        let goal = Target {
            epoch,
            partitions: &target,
        };
        let owner_count = |topic, partition| {
            u32::from(owned_by_others.contains(&partition))
                + u32::from(current.assigned.contains(topic, partition))
                + u32::from(current.pending_revocation.contains(topic, partition))
        };
        reconcile(current, goal, owned.map(set).as_ref(), owner_count)
    }

    #[test]
    fn revocation_precedes_assignment() {
        let joined = run(&Current::default(), 1, &[0, 1, 2], Some(&[]), &[]);
        assert_eq!((joined.epoch, joined.assigned.len()), (1, 3));
        let revoking = run(&joined, 2, &[0, 3], Some(&[0, 1, 2]), &[]);
        assert_eq!(revoking.state, MemberState::UnrevokedPartitions);
        assert_eq!((revoking.epoch, &revoking.assigned), (1, &set(&[0])));
        assert_eq!(revoking.pending_revocation, set(&[1, 2]));
        assert_eq!(
            run(&revoking, 2, &[0, 3], None, &[]),
            revoking,
            "omitting the owned partitions does not confirm a revocation"
        );
        assert_eq!(run(&revoking, 2, &[0, 3], Some(&[0, 2]), &[]), revoking);
        let done = run(&revoking, 2, &[0, 3], Some(&[0]), &[]);
        assert_eq!((done.epoch, done.previous_epoch), (2, 1));
        assert_eq!(
            (done.state, &done.assigned),
            (MemberState::Stable, &set(&[0, 3]))
        );
    }

    #[test]
    fn free_partitions_are_assigned_before_unreleased_ones() {
        let waiting = run(&Current::default(), 1, &[0, 1], Some(&[]), &[1]);
        assert_eq!(waiting.state, MemberState::UnreleasedPartitions);
        assert_eq!((waiting.epoch, &waiting.assigned), (1, &set(&[0])));
        assert_eq!(run(&waiting, 1, &[0, 1], None, &[1]), waiting);
        let complete = run(&waiting, 1, &[0, 1], None, &[]);
        assert_eq!(
            (complete.state, complete.assigned.len()),
            (MemberState::Stable, 2)
        );
    }

    #[test]
    fn a_target_that_changed_meanwhile_needs_further_reconciliation() {
        let joined = run(&Current::default(), 1, &[0, 1, 2], Some(&[]), &[]);
        let revoking = run(&joined, 2, &[0, 1], Some(&[0, 1, 2]), &[]);
        let next = run(&revoking, 4, &[1, 2], Some(&[0, 1]), &[]);
        assert_eq!(next.state, MemberState::UnrevokedPartitions);
        assert_eq!((next.epoch, &next.pending_revocation), (2, &set(&[0])));
        // A revoked partition can be returned immediately because no other member received it.
        let done = run(&next, 4, &[1, 2], Some(&[1]), &[]);
        assert_eq!((done.epoch, &done.assigned), (4, &set(&[1, 2])));
    }
}
