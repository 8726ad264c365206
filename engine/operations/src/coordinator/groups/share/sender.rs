//! Sends a group's state changes to the partition leaders until they are committed.
//!
//! Each leader's results are reported as they arrive, so an unavailable leader does not delay the
//! other partitions of a round. State epochs make repeated and late messages harmless.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use millrace_groups::share::{PendingChange, StateChange};
use millrace_model::{BrokerId, TopicId};
use millrace_replication::Rejection;
use millrace_runtime::sleep;
use millrace_services::group_settings;
use millrace_shard::join;
use millrace_shard::shard::{Shard, topic_settings_of};

use super::ShareChanges;
use super::peer::{MAX_MESSAGES, PeerRequest, by_leader, call_leader};

/// The pause after a failed round, which grows with each consecutive failure up to the maximum.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);
const MAX_RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The number of failed rounds between two warnings.
const ROUNDS_PER_WARNING: u32 = 30;

pub(super) async fn run(shard: Rc<Shard>, changes: ShareChanges) {
    let mut failures = 0;
    while let Some(pending) = changes.pending(&shard).await {
        if failures == 0 {
            warn_of_short_retention(&shard, &changes.group, &pending);
        }
        let Err(rejection) = send_round(&shard, &changes, pending).await else {
            failures = 0;
            continue;
        };
        failures += 1;
        if failures % ROUNDS_PER_WARNING == 0 {
            millrace_log::warn!(group = ?changes.group, refusal = %rejection, "a partition leader has not committed a share group's state; retrying");
        }
        sleep((RETRY_BACKOFF * failures).min(MAX_RETRY_BACKOFF)).await;
    }
}

/// Sends each change once. Returns the first error.
async fn send_round(
    shard: &Rc<Shard>,
    changes: &ShareChanges,
    pending: Vec<PendingChange>,
) -> Result<(), Rejection> {
    let required = topics(&pending)
        .into_iter()
        .map(|topic| shard.companions().require_share_state(topic));
    let mut results = join::all(required, MAX_MESSAGES).await;
    let messages = by_leader(shard, pending, |change| change.log).into_iter();
    let sent = messages.map(|(leader, pending)| send(shard, changes, leader, pending));
    results.extend(join::all(sent, MAX_MESSAGES).await);
    results.into_iter().collect()
}

async fn send(
    shard: &Rc<Shard>,
    changes: &ShareChanges,
    leader: Option<BrokerId>,
    pending: Vec<PendingChange>,
) -> Result<(), Rejection> {
    let entries = pending.iter().map(|it| {
        let start = match it.change {
            StateChange::Initialize(start) => Some(start.into()),
            StateChange::Delete => None,
        };
        (it.log.into(), it.state_epoch, start)
    });
    let request = PeerRequest::ChangeState(entries.collect());
    let results = call_leader(shard, leader, &changes.group, request, pending.len()).await;
    let committed = pending
        .into_iter()
        .zip(&results)
        .filter_map(|(change, result)| result.is_ok().then_some(change));
    changes.report_committed(shard, committed.collect()).await;
    results.into_iter().try_for_each(|result| result.map(drop))
}

fn warn_of_short_retention(shard: &Shard, group: &str, pending: &[PendingChange]) {
    let backoff_ms = group_settings::share_settings(shard, group).total_backoff_ms();
    let cluster = shard.metadata().cluster();
    for topic in topics(pending)
        .into_iter()
        .filter_map(|id| cluster.topic(id))
    {
        if topic_settings_of(shard, topic)
            .retention_ms
            .is_some_and(|ms| ms < backoff_ms)
        {
            millrace_log::warn!(?group, topic = %topic.name, backoff_ms, "the group's retries take longer than retention.ms, so records can be deleted before their last delivery");
        }
    }
}

fn topics(pending: &[PendingChange]) -> BTreeSet<TopicId> {
    pending.iter().map(|change| change.log.topic).collect()
}
