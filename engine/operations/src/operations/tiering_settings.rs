//! Validates the tiered storage settings of a new or changed topic.

use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{
    ErrorCode, TIERING_ACTIVATED, TIERING_ENABLE, TopicSettings, is_internal_topic,
};
use millrace_replication::Rejection;
use millrace_replication::cluster::{ClusterRequest, TIERED_STORAGE};
use millrace_runtime::sleep;
use millrace_services::ShardServices;
use millrace_services::tiering::document::StoreError;
use millrace_shard::shard::{Shard, topic_settings_of};

use super::{Intent, change, shared_store};

/// Checks a request that sets `names` and results in the settings `after`. Returns the internal
/// override to add if the request enables tiered storage.
pub(crate) fn check<'a>(
    shard: &Shard,
    topic: &str,
    names: impl Iterator<Item = &'a String>,
    after: &TopicSettings,
) -> Result<Option<(String, String)>, Rejection> {
    let mut requests_tiering = false;
    for name in names {
        if TopicSettings::is_internal(name) {
            return Err(invalid(format!("{name}: there is no such setting")));
        }
        requests_tiering |= name == TIERING_ENABLE && after.remote_storage_requested;
    }
    let cluster = shard.metadata().cluster();
    let before = cluster
        .topic_by_name(topic)
        .map(|it| topic_settings_of(shard, it));
    let before = before.unwrap_or_default();
    if before.tiers() && !after.tiers() && !after.remote_log_delete_on_disable {
        let warning = match before.cleanup_policy.compacts() {
            true => {
                ", which also deletes the current value of every key that is only in the store, including all compacted records"
            }
            false => "",
        };
        return Err(invalid(format!(
            "remote.storage.enable=false: to keep the remote records and stop uploading, set \
             remote.storage.enable=true,remote.log.copy.disable=true; to delete them, set \
             remote.storage.enable=false,remote.log.delete.on.disable=true{warning}"
        )));
    }
    let should_activate = requests_tiering
        && match blocker(shard, topic, after) {
            None => true,
            // Tools that apply all of a topic's settings repeat a value from an earlier release.
            Some(_) if before.remote_storage_requested => false,
            Some(reason) => return Err(invalid(format!("{TIERING_ENABLE}=true: {reason}"))),
        };
    let checked = match should_activate {
        true => after.clone().with_tiering().check_tiering(),
        false => after.check_tiering(),
    };
    checked.map_err(|error| invalid(error.to_string()))?;
    Ok(should_activate.then(|| (TIERING_ACTIVATED.to_owned(), "true".to_owned())))
}

/// Checks the owner of the store and raises the feature level, for a request that enables tiered storage.
pub(super) async fn raise_level(
    shard: &Shard,
    request: &ClusterRequest,
    intent: Intent,
) -> Result<(), Rejection> {
    reject_foreign_store(shard).await?;
    if intent == Intent::ValidateOnly
        || shard.metadata().cluster().feature_level() >= TIERED_STORAGE
    {
        return Ok(());
    }
    // An invalid request must not raise the level, which prevents downgrades.
    change(shard, request.clone(), Intent::ValidateOnly).await?;
    shard.require_feature_level(TIERED_STORAGE).await
}

/// Rejects a store that another cluster owns, or that not all brokers use. An unavailable store is
/// accepted, and its owner is checked before uploads.
async fn reject_foreign_store(shard: &Shard) -> Result<(), Rejection> {
    const TIMEOUT: Duration = Duration::from_secs(2);
    let timed_out = async {
        sleep(TIMEOUT).await;
        Ok(())
    };
    match or(Box::pin(shared_store::check(shard)), timed_out).await {
        Err(StoreError::Rejected(reason)) => {
            Err(invalid(format!("{TIERING_ENABLE}=true: {reason}")))
        }
        _ => Ok(()),
    }
}

/// Returns the reason that a topic cannot be tiered.
fn blocker(shard: &Shard, topic: &str, settings: &TopicSettings) -> Option<String> {
    if is_internal_topic(topic) || settings.remote_storage_source.is_some() {
        return Some("internal and read-only topics cannot be tiered".to_owned());
    }
    if shard.tiering().bucket().is_none() {
        return Some(
            "tiered storage is disabled; set remote.storage.url on every broker".to_owned(),
        );
    }
    let cluster = shard.metadata().cluster();
    if cluster.feature_level() < TIERED_STORAGE
        && let Err(rejection) = cluster.check_feature_level(TIERED_STORAGE)
    {
        return Some(rejection.message);
    }
    shard
        .tiering()
        .store_statuses()
        .into_iter()
        .find_map(|it| it.rejection)
}

fn invalid(message: impl Into<String>) -> Rejection {
    Rejection::new(ErrorCode::InvalidConfig, message)
}
