//! The settings that the metadata stores for individual groups.

use std::collections::BTreeMap;

use millrace_groups::GroupOverrides;
use millrace_groups::share::ShareSettings;
use millrace_groups::streams::StreamsOverrides;
use millrace_replication::cluster::{Cluster, NamedKind, NamedOwner};
use millrace_shard::shard::Shard;
use millrace_shard::shard::dynamic::find;

/// Returns the effective settings of a share group, which need not exist.
pub fn share_settings(shard: &Shard, group: &str) -> ShareSettings {
    let cluster = shard.metadata().cluster();
    let overrides = cluster.named_configs(&NamedOwner::group(group)).iter();
    shard
        .config()
        .share_settings()
        .with(overrides.map(|entry| (&*entry.name, &*entry.value)))
}

/// Returns the per-group setting overrides.
pub fn group_overrides(cluster: &Cluster) -> BTreeMap<String, GroupOverrides> {
    let groups = cluster.named_owners();
    let groups = groups.filter(|owner| owner.kind == NamedKind::Group);
    let settings_of = |owner: &NamedOwner| {
        let settings = cluster.named_configs(owner);
        let number = |name| find(settings, name)?.parse().ok();
        GroupOverrides {
            streams: StreamsOverrides::read(number),
            session_timeout_ms: number("consumer.session.timeout.ms"),
            heartbeat_interval_ms: number("consumer.heartbeat.interval.ms"),
            share: settings
                .iter()
                .map(|it| (it.name.clone(), it.value.clone()))
                .collect(),
        }
    };
    groups
        .map(|owner| (owner.name.clone(), settings_of(owner)))
        .collect()
}
