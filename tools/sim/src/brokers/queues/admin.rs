//! Creates the topics of a queue history, and configures, describes, resets and deletes share groups.

use std::fmt::Debug;
use std::rc::Rc;

use millrace_kafka::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition,
    AlterShareGroupOffsetsRequestTopic, Call, DeleteGroupsRequest,
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
    DescribeShareGroupOffsetsRequestTopic, DescribeShareGroupOffsetsResponsePartition,
};
use millrace_model::{ErrorCode, TopicId};
use millrace_runtime::random;

use super::deliveries::Position;
use super::{
    BACKOFF_MS, DEAD_LETTERS, DELIVERY_LIMIT, GROUP, LOCK_MS, PARTITIONS, Queue, sleep_ms,
};
use crate::brokers::client::{Client, CoordinatorType, retry};
use crate::brokers::context::TOPIC;
use crate::brokers::requests::{self, Resource};
use crate::brokers::topics::try_create;
use crate::trace::Violation;

/// The start offsets of a group before and after its reset.
const OLD_START: i64 = 2;
const NEW_START: i64 = 1;

pub(super) async fn create(client: Client, has_delays: bool) -> TopicId {
    let delay = if has_delays { "60000" } else { "0" };
    let settings = [
        ("min.insync.replicas", "2"),
        ("segment.ms", "1500"),
        ("delivery.delay.max.ms", delay),
    ];
    let enabled = [("errors.deadletterqueue.group.enable", "true")];
    retry(async || {
        try_create(&client, TOPIC, PARTITIONS, 3, &settings).await?;
        try_create(&client, DEAD_LETTERS, 1, 1, &enabled).await?;
        configure(&client).await?;
        client.coordinator(CoordinatorType::Group, GROUP).await?;
        let topic = client.metadata(TOPIC).await?.topics.pop()?;
        (topic.error_code == 0).then_some(topic.topic_id)
    })
    .await
}

async fn configure(client: &Client) -> Option<()> {
    let settings = [
        ("share.auto.offset.reset", "earliest"),
        ("share.record.lock.duration.ms", &LOCK_MS.to_string()),
        ("share.delivery.count.limit", &DELIVERY_LIMIT.to_string()),
        ("share.retry.backoff.ms", &BACKOFF_MS.to_string()),
        ("errors.deadletterqueue.topic.name", DEAD_LETTERS),
        ("errors.deadletterqueue.copy.record.enable", "true"),
    ];
    let request = requests::alter_configs(Resource::Group, GROUP, &settings);
    let response = client.connect_to_any().await?.call(1, request).await?;
    tracing::debug!(?response, "configured the group");
    (response.responses.first()?.error_code == 0).then_some(())
}

/// Reports the position of the consumers' group to the checker, forever.
pub(super) async fn watch_start(queue: Rc<Queue>) {
    loop {
        if let Some(described) = describe(&queue.context.client, queue.partition, GROUP).await
            && let Ok(start) = u64::try_from(described.start_offset)
        {
            let position = Position {
                epoch: described.leader_epoch,
                start,
                lag: described.lag,
            };
            queue.note(queue.deliveries.borrow_mut().check_position(position));
        }
        sleep_ms(random() % 500).await;
    }
}

/// Gives another group a start offset, then resets, deletes or recreates it during the faults.
/// Afterwards the group must not have its old state.
pub(super) async fn reset_group(queue: Rc<Queue>) {
    let is_quiet = || queue.context.is_quiet.get();
    let has_records = || queue.schedule.borrow().end().cast_signed() >= OLD_START;
    retry(async || (has_records() || is_quiet()).then_some(())).await;
    if !has_records() {
        return;
    }
    let (group, expected) = retry(async || {
        // A failed request may still take effect, so only the last step is retried in one group.
        let group = format!("reset-{}", random());
        alter(&queue.context.client, queue.partition, &group, OLD_START).await?;
        sleep_ms(random() % if is_quiet() { 1 } else { 3_000 }).await;
        match random() % 3 {
            0 => {
                retry(async || delete(&queue.context.client, &group).await).await;
                return Some((group, -1));
            }
            1 => delete(&queue.context.client, &group)
                .await
                .filter(|code| *code == ErrorCode::None)
                .map(drop)?,
            _ => {}
        }
        retry(async || alter(&queue.context.client, queue.partition, &group, NEW_START).await)
            .await;
        Some((group, NEW_START))
    })
    .await;
    retry(async || is_quiet().then_some(())).await;
    // Replaced leaders need a moment to learn of their successors.
    sleep_ms(2_000).await;
    let described =
        retry(async || describe(&queue.context.client, queue.partition, &group).await).await;
    if described.start_offset != expected {
        queue.note(Err(Violation(format!(
            "{group} should start at {expected}: {described:?}"
        ))));
    }
}

async fn call<R: Call<Response: Debug>>(
    client: &Client,
    group: &str,
    version: i16,
    request: R,
) -> Option<R::Response> {
    let mut link = client.coordinator(CoordinatorType::Group, group).await?;
    let response = link.call(version, request).await;
    tracing::debug!(group, to = %link.address(), ?response, "asked a coordinator");
    response
}

pub(in crate::brokers) async fn describe(
    client: &Client,
    partition: i32,
    group: &str,
) -> Option<DescribeShareGroupOffsetsResponsePartition> {
    let topic = DescribeShareGroupOffsetsRequestTopic {
        topic_name: TOPIC.to_owned(),
        partitions: vec![partition],
    };
    let groups = vec![DescribeShareGroupOffsetsRequestGroup {
        group_id: group.to_owned(),
        topics: Some(vec![topic]),
    }];
    let request = DescribeShareGroupOffsetsRequest { groups };
    let mut response = call(client, group, 1, request).await?;
    let described = response.groups.pop()?.topics.pop()?.partitions.pop();
    described.filter(|it| it.error_code == 0)
}

pub(in crate::brokers) async fn alter(
    client: &Client,
    partition: i32,
    group: &str,
    start_offset: i64,
) -> Option<()> {
    let partitions = vec![AlterShareGroupOffsetsRequestPartition {
        partition_index: partition,
        start_offset,
    }];
    let topics = vec![AlterShareGroupOffsetsRequestTopic {
        topic_name: TOPIC.to_owned(),
        partitions,
    }];
    let request = AlterShareGroupOffsetsRequest {
        group_id: group.to_owned(),
        topics,
    };
    let response = call(client, group, 0, request).await?;
    let code = response.responses.first()?.partitions.first()?.error_code;
    (response.error_code == 0 && code == 0).then_some(())
}

/// Returns the response's code if the group no longer exists.
pub(super) async fn delete(client: &Client, group: &str) -> Option<ErrorCode> {
    let request = DeleteGroupsRequest {
        groups_names: vec![group.to_owned()],
    };
    let response = call(client, group, 2, request).await?;
    let code = ErrorCode::from_i16(response.results.first()?.error_code);
    matches!(code, ErrorCode::None | ErrorCode::GroupIdNotFound).then_some(code)
}
