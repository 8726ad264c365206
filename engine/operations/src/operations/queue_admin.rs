//! Share groups as the native protocol and the console describe and change them.

use std::collections::BTreeMap;
use std::rc::Rc;

use millrace_macros::boxed;
use millrace_model::{ErrorCode, Offset};
use millrace_replication::Rejection;
use millrace_replication::cluster::{NamedKind, NamedOwner, Operation};
use millrace_security::rules::Resource;
use millrace_shard::refusal::wire_error;
use millrace_shard::shard::Shard;
use millrace_wire::{OffsetRange, QueueCounts, QueuePartition};

use super::records::Position;
use super::settings::{self, Subject};
use super::share_groups::{self, ShareOffset, StartOffset};
use super::{Caller, Intent, topics};

/// Counts a group's records in the partitions that the caller may describe. A partition whose
/// state is missing or unavailable has an error.
///
/// # Errors
/// The caller may not describe the group, or its coordinator is unavailable.
#[boxed]
pub async fn describe(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    group: &str,
) -> Result<Vec<QueuePartition>, Rejection> {
    let offsets = share_groups::offsets(shard, caller, group, None).await?;
    Ok(shard.pace().map(offsets, partition).await)
}

fn partition(offset: ShareOffset) -> QueuePartition {
    let no_state = || {
        let message = "the group's state is being initialized, or was lost; after a loss, the next fetch restarts at the first record";
        Rejection::new(ErrorCode::OffsetNotAvailable, message)
    };
    let statistics = offset
        .statistics
        .and_then(|it| it.ok_or_else(no_state))
        .map_err(wire_error);
    let counts = statistics.as_ref().map(|it| QueueCounts {
        waiting: it.waiting,
        in_flight: it.in_flight,
        retried: it.retried,
        dead: it.dead,
        pending_dead_letters: it.pending_dead_letters,
        expired: it.expired,
    });
    QueuePartition {
        topic: offset.topic,
        partition: offset.partition,
        counts: counts.unwrap_or_default(),
        offsets: statistics.map(|it| OffsetRange {
            start: Offset(it.start),
            end: Offset(it.end),
        }),
    }
}

/// Returns the settings resource of a group.
pub fn settings<'a>(shard: &'a Shard, group: &str) -> settings::Resource<'a> {
    let owner = NamedOwner {
        kind: NamedKind::Group,
        name: group.to_owned(),
    };
    settings::Resource::of(shard, Subject::Named(owner))
}

/// Returns the settings that a group overrides.
///
/// # Errors
/// The caller is not authorized.
pub fn overrides(
    shard: &Shard,
    caller: &Caller<'_>,
    group: &str,
) -> Result<BTreeMap<String, String>, Rejection> {
    caller.authorize(Operation::DescribeConfigs, Resource::group(group))?;
    Ok(settings(shard, group).overrides())
}

/// Sets a group's start offsets in partitions of a topic.
///
/// # Errors
/// The caller is not authorized, the group has members, or a partition fails.
pub async fn reset(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    group: &str,
    topic: &str,
    starts: impl Iterator<Item = (u32, Position)>,
    intent: Intent,
) -> Result<(), Rejection> {
    caller.authorize(Operation::Read, Resource::group(group))?;
    caller.authorize(Operation::Read, Resource::topic(topic))?;
    let count = topics::describe(shard, caller, topic)?.partitions.len();
    let mut offsets = Vec::new();
    for (partition, position) in starts {
        if offsets.len().max(partition as usize) >= count {
            let message = format!("the last partition of `{topic}` is {}", count - 1);
            return Err(Rejection::new(ErrorCode::UnknownTopicOrPartition, message));
        }
        let start = match position {
            Position::Earliest => StartOffset::Earliest,
            Position::Latest => StartOffset::Latest,
            Position::Since(time) => StartOffset::Timestamp(time),
            Position::At(offset) => StartOffset::Offset(offset),
            _ => {
                return Err(Rejection::new(
                    ErrorCode::InvalidRequest,
                    "invalid start position",
                ));
            }
        };
        offsets.push((topic.to_owned(), partition, start));
    }
    if intent == Intent::ValidateOnly {
        return Ok(());
    }
    share_groups::alter_offsets(shard, caller, group, offsets)
        .await?
        .into_iter()
        .collect()
}
