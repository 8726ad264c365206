//! AlterConfigs, which replaces all settings of a resource, and IncrementalAlterConfigs, which
//! changes only the named ones.
//!
//! Requests are validated in the same order as in Kafka, so that clients get the error codes they
//! expect: first the form of the request (`validate_changes`), then the settings of the resource
//! ([`Resource`]). Nothing is changed until both checks pass.

use millrace_config::logging::{self, LoggerError};
use millrace_operations::operations::Intent;
use millrace_operations::operations::settings::{Change, Resource};
use millrace_runtime::collections::HashSet;
use millrace_shard::shard::Shard;
use std::collections::BTreeMap;
use std::rc::Rc;

use millrace_kafka::{
    AlterConfigsRequest, AlterConfigsResource, AlterConfigsResourceResponse, AlterConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResource,
    IncrementalAlterConfigsResourceResponse, IncrementalAlterConfigsResponse,
};
use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_security::rules;

use super::batches::{CHANGES_PER_BATCH, in_batches};
use super::configs::{ResourceType, check_broker, subject};
use super::{code_and_message, duplicates};
use crate::context::RequestContext;

/// Handles AlterConfigs.
pub(crate) async fn alter_configs(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let resource_key = |(kind, name): (i8, &String)| (kind, name.clone());
    let resources = request.resources.iter();
    let duplicates =
        duplicates(resources.map(|r| resource_key((r.resource_type, &r.resource_name))));
    let response = async |resource: &AlterConfigsResource| {
        let (kind, name) = (resource.resource_type, &resource.resource_name);
        let configs = resource.configs.iter();
        let configs = configs.map(|config| (config.name.as_str(), SET, config.value.as_deref()));
        let result = match duplicates.contains(&resource_key((kind, name))) {
            true => Err(duplicate_error()),
            false => {
                let configs = configs.collect();
                replace(shard, context, kind, name, configs, request.validate_only).await
            }
        };
        let (error_code, error_message) = code_and_message(result);
        AlterConfigsResourceResponse {
            error_code,
            error_message,
            resource_type: kind,
            resource_name: name.clone(),
        }
    };
    let changes = request.resources.iter().map(|it| (0, response(it)));
    let responses = in_batches(changes, CHANGES_PER_BATCH).await;
    AlterConfigsResponse {
        responses,
        ..AlterConfigsResponse::default()
    }
}

/// Handles IncrementalAlterConfigs.
pub(crate) async fn incremental_alter_configs(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let resource_key = |(kind, name): (i8, &String)| (kind, name.clone());
    let resources = request.resources.iter();
    let duplicates =
        duplicates(resources.map(|r| resource_key((r.resource_type, &r.resource_name))));
    let response = async |resource: &IncrementalAlterConfigsResource| {
        let (kind, name) = (resource.resource_type, &resource.resource_name);
        let configs = resource.configs.iter();
        let configs = configs.map(|config| {
            let value = config.value.as_deref();
            (config.name.as_str(), config.config_operation, value)
        });
        let result = match duplicates.contains(&resource_key((kind, name))) {
            true => Err(duplicate_error()),
            false => {
                let configs = configs.collect();
                alter(shard, context, kind, name, configs, request.validate_only).await
            }
        };
        let (error_code, error_message) = code_and_message(result);
        IncrementalAlterConfigsResourceResponse {
            error_code,
            error_message,
            resource_type: kind,
            resource_name: name.clone(),
        }
    };
    let changes = request.resources.iter().map(|it| (0, response(it)));
    let responses = in_batches(changes, CHANGES_PER_BATCH).await;
    IncrementalAlterConfigsResponse {
        responses,
        ..IncrementalAlterConfigsResponse::default()
    }
}

/// A requested change to one setting: name, operation and value.
type ConfigChange<'a> = (&'a str, i8, Option<&'a str>);

/// The operation codes of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

async fn replace(
    shard: &Shard,
    context: &RequestContext,
    kind: i8,
    name: &str,
    requested_changes: Vec<ConfigChange<'_>>,
    validate_only: bool,
) -> Result<(), Rejection> {
    validate_changes(&requested_changes)?;
    if kind == ResourceType::BrokerLogger as i8 {
        let message = "logger levels can only be changed with IncrementalAlterConfigs";
        return Err(Rejection::new(ErrorCode::InvalidRequest, message));
    }
    let subject = subject(shard, ResourceType::from_i8(kind)?, name)?;
    let resource = Resource::of(shard, subject);
    let requested = requested_changes.iter();
    let requested =
        requested.map(|(name, _, value)| ((*name).to_owned(), value.map(str::to_owned)));
    let requested: Vec<Change> = requested.collect();
    let present = resource.overrides().into_keys();
    let removed = present.filter(|name| requested.iter().all(|(requested, _)| requested != name));
    let removed: Vec<Change> = removed.map(|name| (name, None)).collect();
    let changes = removed.into_iter().chain(requested).collect();
    change(&resource, context, changes, validate_only).await
}

async fn alter(
    shard: &Shard,
    context: &RequestContext,
    kind: i8,
    name: &str,
    requested_changes: Vec<ConfigChange<'_>>,
    validate_only: bool,
) -> Result<(), Rejection> {
    validate_changes(&requested_changes)?;
    if kind == ResourceType::BrokerLogger as i8 {
        let caller = context.caller();
        caller.authorize(Operation::AlterConfigs, rules::Resource::CLUSTER)?;
        check_broker(shard, name)?;
        alter_loggers(&requested_changes, validate_only)?;
        for (logger, ..) in requested_changes.iter().filter(|_| !validate_only) {
            let subject = format_args!("logger {logger:?}");
            caller.audit_change("log level changed", Operation::Alter, "setting", subject);
        }
        return Ok(());
    }
    let subject = subject(shard, ResourceType::from_i8(kind)?, name)?;
    let resource = Resource::of(shard, subject);
    let mut effective = None;
    let mut changes = Vec::with_capacity(requested_changes.len());
    for (name, operation, value) in requested_changes {
        let value = match (operation, value) {
            (SET, value) => value.map(str::to_owned),
            (DELETE, _) => None,
            (APPEND | SUBTRACT, Some(value)) if resource.is_list(name) => {
                let effective: &BTreeMap<String, String> =
                    effective.get_or_insert_with(|| resource.effective());
                let present = effective.get(name).map_or("", String::as_str);
                Some(list_with(present, value, operation == APPEND))
            }
            (APPEND | SUBTRACT, _) => {
                let message =
                    format!("`{name}` is not a list, so APPEND and SUBTRACT do not apply");
                return Err(Rejection::new(ErrorCode::InvalidConfig, message));
            }
            _ => {
                let message = format!("there is no operation {operation}");
                return Err(Rejection::new(ErrorCode::InvalidRequest, message));
            }
        };
        changes.push((name.to_owned(), value));
    }
    change(&resource, context, changes, validate_only).await
}

async fn change(
    resource: &Resource<'_>,
    context: &RequestContext,
    mut changes: Vec<Change>,
    validate_only: bool,
) -> Result<(), Rejection> {
    // Ignore resets of unknown settings: Kafka's tools delete settings that they may have set.
    changes.retain(|(name, value)| value.is_some() || resource.has_setting(name));
    let intent = Intent::from_validate_only(validate_only);
    resource.change(&context.caller(), changes, intent).await
}

/// Changes log levels of this process only. They are neither persisted nor sent to other brokers.
fn alter_loggers(
    requested_changes: &[ConfigChange<'_>],
    validate_only: bool,
) -> Result<(), Rejection> {
    let mut changes = Vec::with_capacity(requested_changes.len());
    for &(name, operation, value) in requested_changes {
        changes.push(match operation {
            SET => (name, value),
            DELETE => (name, None),
            _ => {
                let message = format!("the level of `{name}` can only be set or deleted");
                return Err(Rejection::new(ErrorCode::InvalidRequest, message));
            }
        });
    }
    logging::change_loggers(&changes, validate_only).map_err(|error| {
        let code = match error {
            LoggerError::Unknown(_) | LoggerError::Level { .. } => ErrorCode::InvalidConfig,
            LoggerError::NotInstalled | LoggerError::Root => ErrorCode::InvalidRequest,
        };
        Rejection::new(code, error.to_string())
    })
}

/// Rejects duplicate names and null values, which Kafka rejects for every resource type.
fn validate_changes(changes: &[ConfigChange<'_>]) -> Result<(), Rejection> {
    let reject = |message: String| Err(Rejection::new(ErrorCode::InvalidRequest, message));
    let mut names = HashSet::default();
    if let Some((name, ..)) = changes.iter().find(|(name, ..)| !names.insert(*name)) {
        return reject(format!("`{name}` is in the request twice"));
    }
    let null_names = changes
        .iter()
        .filter(|(_, operation, value)| *operation != DELETE && value.is_none());
    let null_names: Vec<&str> = null_names.map(|(name, ..)| *name).collect();
    match null_names.is_empty() {
        true => Ok(()),
        false => reject(format!("no value is given for {}", null_names.join(", "))),
    }
}

fn duplicate_error() -> Rejection {
    let message = "the resource is in the request twice";
    Rejection::new(ErrorCode::InvalidRequest, message)
}

/// Returns the list with the `changed` elements added (without duplicates) or removed.
fn list_with(present: &str, changed: &str, is_append: bool) -> String {
    let elements = |text| -> Vec<&str> {
        let elements = str::split(text, ',').map(str::trim);
        elements.filter(|element| !element.is_empty()).collect()
    };
    let (mut present, changed) = (elements(present), elements(changed));
    match is_append {
        true => {
            let mut seen: HashSet<&str> = present.iter().copied().collect();
            present.extend(changed.into_iter().filter(|element| seen.insert(element)));
        }
        false => {
            let changed: HashSet<&str> = changed.into_iter().collect();
            present.retain(|element| !changed.contains(element));
        }
    }
    present.join(",")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn nulls_and_duplicates_are_rejected_first() {
        assert_eq!(
            validate_changes(&[("a", SET, Some("1")), ("b", DELETE, None)]),
            Ok(())
        );
        for changes in [
            [("a", SET, None), ("b", SET, Some("1"))],
            [("a", APPEND, None), ("b", SET, Some("1"))],
            [("a", SET, Some("1")), ("a", DELETE, None)],
        ] {
            let rejection = validate_changes(&changes).unwrap_err();
            assert_eq!(rejection.code, ErrorCode::InvalidRequest, "{changes:?}");
        }
    }

    #[test]
    fn lists_support_append_and_subtract() {
        for (present, changed, is_append, expected) in [
            ("delete", "compact", true, "delete,compact"),
            ("delete", "delete", true, "delete"),
            ("compact,delete", "delete", false, "compact"),
            ("delete", "delete", false, ""),
            ("", "0:1, 1:2", true, "0:1,1:2"),
        ] {
            assert_eq!(list_with(present, changed, is_append), expected);
        }
    }
}
