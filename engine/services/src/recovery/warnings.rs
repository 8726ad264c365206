//! Describes the files that a log has set aside and that an operator should look at.

use std::rc::Rc;

use millrace_model::LogId;
use millrace_shard::partition::{Partition, partition_name};
use millrace_shard::shard::Shard;

use crate::ShardServices;

/// Returns the warnings of all logs that this shard has opened, including those that it has closed.
pub(super) fn all(shard: &Shard) -> Vec<(LogId, String)> {
    let mut warnings = Vec::new();
    for partition in shard.open_partitions() {
        warnings.extend(
            of(shard, &partition)
                .into_iter()
                .map(|it| (partition.id(), it)),
        );
    }
    let mut at_opening = shard.recovery().warnings_at_opening.borrow_mut();
    at_opening.retain(|log, _| shard.metadata().has_replica(*log));
    for (log, messages) in at_opening.iter() {
        if shard.open_partition(*log).is_none() {
            warnings.extend(messages.iter().map(|it| (*log, it.clone())));
        }
    }
    warnings
}

/// Logs the warnings of a newly opened log, and keeps them for when it is closed as unused.
pub(crate) fn record_opening(shard: &Rc<Shard>, partition: &Partition) {
    let (messages, id) = (of(shard, partition), partition.id());
    let mut at_opening = shard.recovery().warnings_at_opening.borrow_mut();
    if at_opening.remove(&id).as_ref() != Some(&messages) {
        for message in &messages {
            millrace_log::warn!(
                partition = partition.name(),
                "{message}; see `millctl log set-aside`"
            );
        }
    }
    if !messages.is_empty() {
        at_opening.insert(id, messages);
    }
}

fn of(shard: &Shard, partition: &Partition) -> Vec<String> {
    let (name, log) = (partition.name(), partition.log());
    let name_of = |id: LogId| partition_name(&shard.metadata().name(id.topic), id).to_string();
    let truncated = log.backups().into_iter().filter(|it| it.is_committed);
    let truncated = truncated.map(|it| {
        let (from, last) = (it.from, it.to.0 - 1);
        format!("offsets {from} to {last} of {name} were truncated although they may have been acknowledged")
    });
    let kept = log
        .kept_files()
        .into_iter()
        .filter(|it| it.needs_attention());
    truncated
        .chain(kept.map(|it| it.describe(name, name_of)))
        .collect()
}
