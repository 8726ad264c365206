//! Finds the groups that still need records which retention may delete after the promotion.
//!
//! A source serves records beyond its limits for as long as their segment also has newer ones. The
//! local segments end elsewhere and their frames are larger, so those records can be deleted as soon
//! as `retention.ms` and `retention.bytes` apply.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_console::mirror::{Account, Outcome, Subject};
use millrace_latency::display::visible;
use millrace_mirror::SourcePartition;
use millrace_model::Offset;
use millrace_shard::clock;
use millrace_shard::partition::Partition;
use millrace_shard::shard::{Shard, topic_settings_of};

use super::client::{Offsets, SourceClient, SourceMetadata};
use super::definition::MirrorTopic;

/// A group's offset below the end of a partition.
pub(super) struct Backlog<'a> {
    pub(super) group: &'a str,
    pub(super) topic: &'a MirrorTopic,
    pub(super) partition: u32,
    pub(super) offset: u64,
    /// The partition's [`size_cutoff`].
    pub(super) size_cutoff: u64,
}

impl Backlog<'_> {
    fn key(&self) -> SourcePartition {
        let name = Arc::clone(&self.topic.topic.name);
        (name, self.partition.cast_signed())
    }
}

/// Returns the offset below which `retention.bytes` would delete the records of a partition. It is
/// an estimate if the partition has objects in the store.
pub(super) fn size_cutoff(shard: &Shard, partition: &Partition) -> Option<Offset> {
    let (cluster, log) = (shard.metadata().cluster(), partition.log());
    let settings = topic_settings_of(shard, cluster.topic(partition.id().topic)?);
    let deletes = settings.cleanup_policy.deletes();
    let keep = settings.retention_bytes.filter(|_| deletes)?;
    let (start, end, tier) = (partition.log_start(), log.accepted_end(), log.tier());
    if tier.has_records() {
        let total = tier.bytes + log.estimate_len(tier.end..end);
        let excess = u128::from(total.saturating_sub(keep));
        let offsets = u128::from(end.0.saturating_sub(start.0)) * excess;
        return Some(start.plus(offsets.checked_div(total.into())? as u64));
    }
    // A segment is deleted if the later ones reach the limit.
    let (mut low, mut high) = (start, end);
    while low < high {
        let middle = low.plus((high.0 - low.0).div_ceil(2));
        let base = log.segment_start(middle);
        match log.estimate_len(base..end) >= keep {
            true => low = middle,
            false => high = Offset(middle.0 - 1),
        }
    }
    Some(log.segment_start(low))
}

/// Records a warning for each group and topic whose backlog is beyond a retention limit.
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
    let mut expired = BTreeMap::<(&str, &str, &str), u64>::new();
    for it in backlogs {
        let age_cutoff = first_retained.get(&it.key()).map_or(0, |at| at.0);
        for (limit, cutoff) in [
            ("retention.ms", age_cutoff),
            ("retention.bytes", it.size_cutoff),
        ] {
            if cutoff > it.offset {
                let count = expired
                    .entry((it.group, &it.topic.topic.name, limit))
                    .or_default();
                *count = count.saturating_add(cutoff - it.offset);
            }
        }
    }
    for ((group, topic, limit), count) in expired {
        let message = format!(
            "group `{}` has not read {count} offsets of `{topic}` that are beyond its {limit}, and may be deleted right after the promotion; let the group read them, or raise {limit} at the source first",
            visible(group, 300)
        );
        account.record(Subject::Groups, Outcome::Warning, message);
    }
}
