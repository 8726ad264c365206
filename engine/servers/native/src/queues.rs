//! Control requests about queues and delayed records.

use std::rc::Rc;

use millrace_groups::share::ShareHeartbeat;
use millrace_operations::cluster_queries::ClusterQueries;
use millrace_operations::operations::queue_admin::{self, settings};
use millrace_operations::operations::{Caller, Intent, groups, topics};
use millrace_replication::Rejection;
use millrace_shard::shard::{Shard, topic_settings_of};
use millrace_wire::{QueueRequest, QueueResponse, TopicConfig};

use super::groups::{MAX_CLIENT_ID_CHARS, assignment};

pub(super) async fn respond(
    shard: &Rc<Shard>,
    caller: &Caller<'_>,
    request: QueueRequest,
) -> Result<QueueResponse, Rejection> {
    let cluster = ClusterQueries::new(shard);
    Ok(match request {
        QueueRequest::Heartbeat {
            group,
            member,
            epoch,
            topics,
        } => {
            let client_id = caller.client_id.unwrap_or_default().chars();
            let client_id: String = client_id.take(MAX_CLIENT_ID_CHARS).collect();
            let caller = Caller {
                client_id: Some(&client_id),
                ..*caller
            };
            let request = millrace_groups::Request::ShareHeartbeat(ShareHeartbeat {
                group,
                member,
                member_epoch: epoch,
                rack: None,
                subscribed_topics: Some(topics),
            });
            QueueResponse::Heartbeat(assignment(
                shard,
                groups::call(shard, &caller, request).await,
            )?)
        }
        QueueRequest::Describe { group } => {
            QueueResponse::Partitions(queue_admin::describe(shard, caller, &group).await?)
        }
        QueueRequest::Configs { group } => {
            let configs = queue_admin::overrides(shard, caller, &group)?.into_iter();
            let configs = configs.map(|(name, value)| TopicConfig {
                name,
                value,
                is_default: false,
            });
            QueueResponse::Configs(configs.collect())
        }
        QueueRequest::Alter { group, configs } => {
            settings(shard, &group)
                .change(caller, configs, Intent::Apply)
                .await?;
            QueueResponse::Done
        }
        QueueRequest::Reset {
            group,
            topic,
            partitions,
        } => {
            let starts = partitions
                .into_iter()
                .map(|(index, to)| (index, super::consume::position(to)));
            queue_admin::reset(shard, caller, &group, &topic, starts, Intent::Apply).await?;
            QueueResponse::Done
        }
        QueueRequest::DeadLetters { group, from } => {
            QueueResponse::DeadLetters(cluster.dead_letters(caller, &group, from).await?)
        }
        QueueRequest::Redrive {
            group,
            skip_unusable,
            until,
        } => {
            let mut redrive = cluster.plan_redrive(caller, &group).await?;
            (redrive.skip_unusable, redrive.until) = (skip_unusable, until);
            QueueResponse::Redriven(cluster.redrive(caller, redrive).await?)
        }
        QueueRequest::MaxDelay { topic } => {
            let topic = topics::describe(shard, caller, &topic)?;
            QueueResponse::MaxDelayMs(topic_settings_of(shard, &topic).delivery_delay_max_ms)
        }
        QueueRequest::Delayed { topic } => {
            topics::describe(shard, caller, &topic)?;
            let (mut backlogs, _) = cluster.delayed_records(caller, Some(&topic)).await?;
            QueueResponse::Delayed(backlogs.remove(&topic).unwrap_or_default())
        }
    })
}
