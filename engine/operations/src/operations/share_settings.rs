//! Validates the settings of a share group beyond their types and ranges.

use std::collections::BTreeMap;

use millrace_groups::share::{OffsetReset, ShareSettings};
use millrace_model::{ErrorCode, TopicName};
use millrace_replication::Rejection;
use millrace_replication::cluster::{ClusterTopic, Operation};
use millrace_security::rules::Resource;
use millrace_shard::shard::{Shard, topic_settings_of};

use super::Caller;
use super::layers::Layers;
use super::settings::Change;

const OFFSET_RESET: &str = "share.auto.offset.reset";
const PREFIX: &str = "errors.deadletterqueue.topic.name.prefix";

/// Checks `changes`, after which the group has the overrides `overrides`.
pub(super) fn check(
    shard: &Shard,
    caller: &Caller<'_>,
    changes: &[Change],
    overrides: &BTreeMap<String, String>,
) -> Result<(), Rejection> {
    let is_changed = |prefix| changes.iter().any(|(name, _)| name.starts_with(prefix));
    if let Some(value) = overrides.get(OFFSET_RESET)
        && is_changed(OFFSET_RESET)
        && OffsetReset::parse(value).is_none()
    {
        return invalid(format!(
            "{OFFSET_RESET}={value}: must be latest, earliest, or a duration such as by_duration:PT1H"
        ));
    }
    let overrides = overrides.iter().map(|(name, value)| (&**name, &**value));
    let settings = shard.config().share_settings().with(overrides);
    let (first, max) = (settings.retry_backoff_ms, settings.retry_backoff_max_ms);
    if first > max && is_changed("share.retry.") {
        return invalid(format!(
            "share.retry.backoff.ms={first}: must be at most share.retry.backoff.max.ms, which is {max}"
        ));
    }
    // Enabling copies moves data to the topic's readers, so it needs the same permission.
    match &settings.dead_letter_topic {
        Some(topic) if is_changed("errors.deadletterqueue.") => {
            check_dead_letter_topic(shard, caller, topic, &settings)
        }
        _ => Ok(()),
    }
}

fn check_dead_letter_topic(
    shard: &Shard,
    caller: &Caller<'_>,
    name: &str,
    settings: &ShareSettings,
) -> Result<(), Rejection> {
    let reject = |reason: &str| {
        invalid(format!(
            "errors.deadletterqueue.topic.name={name}: {reason}"
        ))
    };
    if let Err(error) = TopicName::parse(name) {
        return reject(&error.to_string());
    }
    if name.starts_with("__") {
        return reject("must not start with two underscores");
    }
    let prefixes = Layers::of(shard).chain(PREFIX);
    let prefix = prefixes.first().map_or("", |layer| &layer.value);
    if !name.starts_with(prefix) {
        return reject(&format!("must start with `{prefix}` ({PREFIX})"));
    }
    caller.authorize(Operation::Write, Resource::topic(name))?;
    // A mirror copies a group's settings before it promotes the topic. The letters wait until then.
    let is_copied =
        |topic: &ClusterTopic| caller.broker().is_some() && topic.mirror_stage().is_some();
    match shard.metadata().cluster().topic_by_name(name) {
        Some(topic) if topic.is_read_only() && !is_copied(topic) => {
            reject("the topic must not be read-only")
        }
        Some(topic) if topic_settings_of(shard, topic).cleanup_policy.compacts() => {
            reject("the topic must not be compacted, because compaction removes dead letters")
        }
        Some(topic) if topic_settings_of(shard, topic).dead_letter_group_enable => Ok(()),
        Some(_) => reject("set errors.deadletterqueue.group.enable=true on the topic first"),
        None if settings.dead_letter_auto_create => {
            caller.authorize_resource_or_cluster(Operation::Create, Resource::topic(name))
        }
        None => reject("create the topic first, with errors.deadletterqueue.group.enable=true"),
    }
}

fn invalid(message: String) -> Result<(), Rejection> {
    Err(Rejection::new(ErrorCode::InvalidConfig, message))
}
