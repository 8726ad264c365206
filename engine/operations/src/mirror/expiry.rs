//! Finds the groups that still need records which retention may delete after the promotion.
//!
//! A source serves expired records for as long as their segment also has newer ones. The local
//! segments end elsewhere, so they can expire as soon as `retention.ms` applies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_console::mirror::{Account, Outcome, Subject};
use millrace_latency::display::visible;
use millrace_mirror::SourcePartition;
use millrace_shard::clock;
use millrace_shard::shard::{Shard, topic_settings_of};

use super::client::{Offsets, SourceClient, SourceMetadata};
use super::definition::MirrorTopic;

/// A group's offset below the end of a partition.
pub(super) struct Backlog<'a> {
    pub(super) group: &'a str,
    pub(super) topic: &'a MirrorTopic,
    pub(super) partition: u32,
    pub(super) offset: u64,
}

impl Backlog<'_> {
    fn key(&self) -> SourcePartition {
        let name = Arc::clone(&self.topic.topic.name);
        (name, self.partition.cast_signed())
    }
}

/// Records a warning for each group and topic whose backlog is older than `retention.ms`.
pub(super) async fn check(
    shard: &Shard,
    client: &mut SourceClient,
    metadata: &SourceMetadata,
    backlogs: &[Backlog<'_>],
    account: &mut Account,
) {
    let mut retentions = BTreeMap::new();
    let mut by_retention = BTreeMap::<u64, BTreeSet<SourcePartition>>::new();
    for it in backlogs {
        let retention = retentions.entry(it.topic.topic.id).or_insert_with(|| {
            let settings = topic_settings_of(shard, &it.topic.topic);
            let deletes = settings.cleanup_policy.deletes();
            settings.retention_ms.filter(|_| deletes)
        });
        if let Some(ms) = *retention {
            by_retention.entry(ms).or_default().insert(it.key());
        }
    }
    let mut first_retained = Offsets::new();
    for (ms, partitions) in by_retention {
        if let cutoff @ 1.. = clock::timestamp().0.saturating_sub_unsigned(ms) {
            first_retained.extend(client.offsets_in(shard, metadata, partitions, cutoff).await);
        }
    }
    let mut expired = BTreeMap::<(&str, &str), u64>::new();
    for it in backlogs {
        if let Some(first) = first_retained.get(&it.key()).filter(|at| at.0 > it.offset) {
            let count = expired.entry((it.group, &it.topic.topic.name)).or_default();
            *count = count.saturating_add(first.0 - it.offset);
        }
    }
    for ((group, topic), count) in expired {
        let message = format!(
            "group `{}` has not read {count} offsets of `{topic}` that are older than its retention.ms, and may be deleted right after the promotion; let the group read them, or raise retention.ms at the source first",
            visible(group, 300)
        );
        account.record(Subject::Groups, Outcome::Warning, message);
    }
}
