//! Endpoints that modify topics, produce records and change groups. Each response includes the
//! equivalent `millctl` command.

use std::collections::BTreeMap;

use hyper::StatusCode;
use millrace_console::commands;
use millrace_console::record::{LISTED_BYTES, Long};
use millrace_console::responses::{ChangeResponse, ProducedRecord, Reset, ResetRow};
use millrace_console::time;
use millrace_model::text::unhex;
use millrace_model::{
    ErrorCode, LogId, Offset, PartitionId, Timestamp, is_internal_topic, partition_of_key,
};
use millrace_operations::operations::Intent;
use millrace_operations::operations::browse::{Direction, StartPosition};
use millrace_operations::operations::names::TopicRef;
use millrace_operations::operations::produce::NewRecord;
use millrace_operations::operations::records::Position;
use millrace_operations::operations::settings::{Change, Resource, Subject};
use millrace_operations::operations::topic_settings;
use millrace_operations::operations::topics::{self, NewTopic, Placement};
use millrace_replication::Rejection;
use millrace_replication::cluster::ClusterTopic;
use millrace_shard::clock;
use serde::Deserialize;
use serde_json::Value;

use super::problem::Problem;
use super::records::next_record;
use super::{ApiResult, Request, body, groups, json};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Create {
    name: String,
    partitions: Option<u32>,
    replication_factor: Option<usize>,
    #[serde(default)]
    configs: BTreeMap<String, Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Alter {
    id: String,
    partitions: Option<u32>,
    #[serde(default)]
    configs: BTreeMap<String, Value>,
    /// The values that the client last saw, used to detect concurrent changes.
    #[serde(default)]
    seen: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Delete {
    id: String,
    name: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Produce {
    partition: Option<u32>,
    key: Option<String>,
    key_hex: Option<String>,
    value: Option<String>,
    value_hex: Option<String>,
    #[serde(default)]
    headers: BTreeMap<String, Option<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ResetTo {
    topic: String,
    partitions: Option<Vec<u32>>,
    to: Value,
    plan: Option<String>,
}

pub(super) fn intent(request: &Request<'_>) -> Intent {
    Intent::from_validate_only(request.query.has("plan"))
}

pub(super) fn change_response(request: &Request<'_>, command: Option<String>) -> ChangeResponse {
    ChangeResponse {
        done: intent(request) == Intent::Apply,
        command,
    }
}

/// Converts JSON setting values to text. `null` resets a setting to its default.
fn settings(configs: BTreeMap<String, Value>) -> Result<Vec<Change>, Problem> {
    let setting = |(name, value): (String, Value)| {
        let value = match value {
            Value::Null => None,
            Value::String(text) => Some(text),
            Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
            _ => {
                return Err(Problem::bad_request(format!(
                    "the value of `{name}` must be a string"
                )));
            }
        };
        Ok((name, value))
    };
    configs.into_iter().map(setting).collect()
}

/// `POST topics`.
pub(super) async fn create(request: &Request<'_>) -> ApiResult {
    let create: Create = body(request)?;
    let settings = settings(create.configs)?;
    let settings = settings
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)));
    let settings: Vec<(String, String)> = settings.collect();
    let command = commands::create_topic(
        &create.name,
        create.partitions,
        create.replication_factor,
        &settings,
    );
    let topic = NewTopic {
        name: create.name,
        placement: Placement::Automatic {
            partitions: create.partitions,
            replication: create.replication_factor,
        },
        settings,
    };
    topics::create(request.shard, &request.caller(), topic, intent(request)).await?;
    Ok(json(&change_response(request, Some(command))))
}

/// Returns the topic with this name if it still has the ID that the client saw.
fn topic_with_id(request: &Request<'_>, name: &str, id: &str) -> Result<ClusterTopic, Problem> {
    let topic = topics::describe(request.shard, &request.caller(), name)?;
    match topic.id.to_string() == id {
        true => Ok(topic),
        false => Err(Problem::conflict(format!(
            "`{name}` was deleted and recreated; reload it"
        ))),
    }
}

/// Rejects the request if a setting has changed since the client read it.
fn check_unchanged(
    request: &Request<'_>,
    topic: &ClusterTopic,
    expected: &BTreeMap<String, String>,
) -> Result<(), Problem> {
    let settings = topic_settings::describe(request.shard, &request.caller(), topic);
    for setting in settings {
        if let Some(expected) = expected.get(setting.name)
            && *expected != setting.value
        {
            let (name, value) = (setting.name, setting.value);
            let message = format!("another user has set {name} to `{value}` in the meantime");
            return Err(
                Problem::conflict(message).with_hint("reload the setting before you change it")
            );
        }
    }
    Ok(())
}

/// `PATCH topics/NAME`.
pub(super) async fn alter(request: &Request<'_>, name: &str) -> ApiResult {
    let (shard, caller) = (request.shard, request.caller());
    let alter: Alter = body(request)?;
    let topic = topic_with_id(request, name, &alter.id)?;
    check_unchanged(request, &topic, &alter.seen)?;
    let changes = settings(alter.configs)?;
    if changes.is_empty() && alter.partitions.is_none() {
        return Err(Problem::bad_request("the request contains no changes"));
    }
    let command = commands::alter_topic(name, alter.partitions, &changes);
    let resource = Resource::of(shard, Subject::Topic(name.to_owned()));
    // Validate the partition count first, so that an invalid one does not leave only the settings
    // changed.
    if let Some(total) = alter.partitions {
        topics::add_partitions(shard, &caller, name, total, None, Intent::ValidateOnly).await?;
    }
    if !changes.is_empty() {
        resource.change(&caller, changes, intent(request)).await?;
    }
    if let Some(total) = alter.partitions {
        topics::add_partitions(shard, &caller, name, total, None, intent(request)).await?;
    }
    Ok(json(&change_response(request, Some(command))))
}

/// `DELETE topics/NAME`.
pub(super) async fn delete(request: &Request<'_>, name: &str) -> ApiResult {
    let delete: Delete = body(request)?;
    let topic = topic_with_id(request, name, &delete.id)?;
    if delete.name != name {
        return Err(Problem::bad_request("the name does not match the topic"));
    }
    if intent(request) == Intent::Apply {
        let caller = request.caller();
        topics::delete(request.shard, &caller, TopicRef::Id(topic.id)).await?;
    }
    Ok(json(&change_response(
        request,
        Some(commands::delete_topic(name)),
    )))
}

/// Decodes bytes sent either as text or as hexadecimal.
fn bytes(text: Option<&str>, hex: Option<&str>) -> Result<Option<Vec<u8>>, Problem> {
    match (text, hex) {
        (None, None) => Ok(None),
        (Some(text), None) => Ok(Some(text.as_bytes().to_vec())),
        (None, Some(hex)) => match unhex(hex) {
            Some(bytes) => Ok(Some(bytes)),
            None => Err(Problem::bad_request(
                "`_hex` requires two hexadecimal digits per byte",
            )),
        },
        (Some(_), Some(_)) => Err(Problem::bad_request("either text or `_hex`, not both")),
    }
}

/// `POST topics/NAME/records`.
pub(super) async fn produce(request: &Request<'_>, name: &str) -> ApiResult {
    let produce: Produce = body(request)?;
    let topic = topics::describe(request.shard, &request.caller(), name)?;
    let (key, value) = (produce.key.as_deref(), produce.value.as_deref());
    let headers: Vec<(String, Option<String>)> = produce.headers.into_iter().collect();
    let is_text = produce.key_hex.is_none() && produce.value_hex.is_none();
    let command = is_text.then(|| commands::produce(name, produce.partition, key, value, &headers));
    let record = NewRecord {
        key: bytes(key, produce.key_hex.as_deref())?,
        value: bytes(value, produce.value_hex.as_deref())?,
        headers: headers
            .into_iter()
            .map(|(name, value)| (name, value.map(String::into_bytes)))
            .collect(),
    };
    let count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    let partition = match (produce.partition, &record.key) {
        (Some(partition), _) if partition >= count => {
            let message = format!("`{name}` has {count} partitions");
            let code = ErrorCode::UnknownTopicOrPartition;
            return Err(Problem::new(StatusCode::NOT_FOUND, code, message));
        }
        (Some(partition), _) => partition,
        (None, Some(key)) => partition_of_key(key, count),
        // Any partition is acceptable, so prefer one that this broker leads.
        (None, None) => {
            let local_id = Some(request.shard.broker());
            let local_partition = topic.partitions.iter().position(|it| it.leader == local_id);
            local_partition
                .and_then(|local_partition| u32::try_from(local_partition).ok())
                .unwrap_or(0)
        }
    };
    let log = LogId {
        topic: topic.id,
        partition: PartitionId(partition),
    };
    let cluster_queries = &request.console.cluster_queries;
    let offset = match intent(request) {
        Intent::ValidateOnly => None,
        Intent::Apply => Some(
            cluster_queries
                .produce(&request.caller(), log, &record)
                .await?,
        ),
    };
    Ok(json(&ProducedRecord {
        done: change_response(request, command.flatten()),
        partition: Some(partition),
        offset: offset.map(|offset| Long(offset.0)),
    }))
}

/// `DELETE group`.
pub(super) async fn delete_group(request: &Request<'_>) -> ApiResult {
    let group = groups::name(request)?;
    let (cluster_queries, caller) = (&request.console.cluster_queries, request.caller());
    match intent(request) {
        Intent::Apply => cluster_queries.delete_group(&caller, group).await?,
        Intent::ValidateOnly => drop(cluster_queries.group(&caller, group).await?),
    }
    Ok(json(&change_response(
        request,
        Some(commands::delete_group(group)),
    )))
}

/// Parses the target of an offset reset. Returns the position and the equivalent `millctl` flag and
/// value.
pub(super) fn target(to: &Value) -> Result<(Position, &'static str, Option<String>), Problem> {
    let text = match to {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let target = match (text.as_str(), text.strip_prefix('@')) {
        ("earliest", _) => (Position::Earliest, "--to-earliest", None),
        ("latest", _) => (Position::Latest, "--to-latest", None),
        (_, Some(at)) => {
            let at = time::parse(at, clock::timestamp().0).map_err(Problem::bad_request)?;
            (
                Position::Since(Timestamp(at)),
                "--to-datetime",
                Some(at.to_string()),
            )
        }
        (offset, None) => match offset.parse() {
            Ok(offset) => (Position::At(Offset(offset)), "--to-offset", Some(text)),
            Err(_) => {
                let message = "`to` must be earliest, latest, @TIME or an offset";
                return Err(Problem::bad_request(message));
            }
        },
    };
    Ok(target)
}

/// `POST group/reset`.
pub(super) async fn reset(request: &Request<'_>) -> ApiResult {
    let group = groups::name(request)?;
    let reset: ResetTo = body(request)?;
    let (shard, caller) = (request.shard, request.caller());
    let topic = topics::describe(shard, &caller, &reset.topic)?;
    if is_internal_topic(&topic.name) {
        return Err(Problem::bad_request(
            "offsets cannot be reset for internal topics",
        ));
    }
    let (position, flag, value) = target(&reset.to)?;
    let cluster_queries = &request.console.cluster_queries;
    let summary = match cluster_queries.group(&caller, group).await {
        Ok((summary, ..)) => Some(summary),
        // Committing offsets creates the group.
        Err(rejection) if rejection.code == ErrorCode::GroupIdNotFound => None,
        Err(rejection) => return Err(rejection.into()),
    };
    let members = summary.as_ref().map_or(0, |it| it.size);
    let count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    let partitions = reset
        .partitions
        .clone()
        .unwrap_or_else(|| (0..count).collect());
    if partitions.iter().any(|partition| *partition >= count) {
        let message = format!("`{}` has {count} partitions", topic.name);
        return Err(Problem::bad_request(message));
    }
    let log = |partition: u32| LogId {
        topic: topic.id,
        partition: PartitionId(partition),
    };
    let for_all_partitions = |position| {
        partitions
            .iter()
            .map(move |it| (log(*it), position))
            .collect()
    };
    let found = cluster_queries
        .find(&caller, for_all_partitions(position))
        .await;
    let ends = cluster_queries
        .find(&caller, for_all_partitions(Position::Latest))
        .await;
    let positions = summary.iter().flat_map(|summary| &summary.places);
    let positions = positions.filter(|progress| progress.topic == *topic.name);
    let committed: BTreeMap<_, _> = positions.map(|it| (it.partition, it.committed)).collect();
    let (mut rows, mut pace) = (Vec::with_capacity(partitions.len()), shard.pace());
    for ((partition, found), end) in partitions.iter().zip(found).zip(ends) {
        // If no record is as recent as the timestamp, use the end offset.
        let end = end?.unwrap_or(Offset::ZERO);
        let to = found?.unwrap_or(end);
        if to > end {
            let message = format!("partition {partition} ends at {end}");
            return Err(Rejection::new(ErrorCode::OffsetOutOfRange, message).into());
        }
        rows.push(ResetRow {
            topic: topic.name.to_string(),
            partition: *partition,
            from: committed
                .get(partition)
                .copied()
                .flatten()
                .map(|it| Long(it.0)),
            to: Long(to.0),
            next: None,
        });
    }
    let plan = fingerprint(group, &rows);
    let command = commands::reset_group(
        group,
        &topic.name,
        reset.partitions.as_deref(),
        flag,
        value.as_deref(),
    );
    if intent(request) == Intent::ValidateOnly {
        for row in &mut rows {
            pace.step().await;
            let from = StartPosition::At(Offset(row.to.0));
            // The record is only a preview, so a failed read does not fail the plan.
            let next = next_record(
                request,
                log(row.partition),
                Direction::Forward,
                from,
                LISTED_BYTES,
            );
            row.next = next.await.ok().flatten();
        }
        return Ok(json(&Reset {
            done: change_response(request, Some(command)),
            rows,
            plan,
        }));
    }
    if members > 0 {
        let message = format!("the group has {members} members");
        return Err(Rejection::new(ErrorCode::NonEmptyGroup, message).into());
    }
    if reset.plan.as_deref() != Some(plan.as_str()) {
        let message = "the group or the topic has changed since the plan was made";
        return Err(Problem::conflict(message)
            .with_hint("repeat the request with ?plan, and send the returned `plan`"));
    }
    let offsets = rows.iter();
    let offsets = offsets.map(|row| (row.topic.clone(), row.partition, row.to.0));
    let codes = cluster_queries
        .set_offsets(&caller, group, offsets.collect())
        .await?;
    if let Some(code) = codes.into_iter().find(|code| *code != ErrorCode::None) {
        let message = "not all offsets were committed; check the group's offsets";
        return Err(Rejection::new(code, message).into());
    }
    Ok(json(&Reset {
        done: change_response(request, Some(command)),
        rows,
        plan,
    }))
}

/// Returns a checksum that identifies a reset plan by its current and target offsets.
fn fingerprint(group: &str, rows: &[ResetRow]) -> String {
    let mut text = group.to_owned();
    for row in rows {
        let from = row.from.map_or(u64::MAX, |from| from.0);
        text += &format!("\n{} {} {from} {}", row.topic, row.partition, row.to.0);
    }
    format!("{:08x}", crc32c::crc32c(text.as_bytes()))
}
