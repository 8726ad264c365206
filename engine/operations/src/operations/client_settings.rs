//! Serves the requests of `millctl` for quotas and client metrics subscriptions, with the validation
//! and the permissions of the Kafka APIs.

pub use millrace_console::client_settings::PATH;
use millrace_console::client_settings::{
    ClientSettingsRequest, Entity, EntityQuotas, Subscription,
};
use millrace_kafka::{
    AlterQuotaEntry, AlterQuotaOperation, DescribeClientQuotasRequest, QuotaEntity,
};
use millrace_macros::boxed;
use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use millrace_replication::cluster::{NamedKind, NamedOwner, Operation};
use millrace_security::quota::{QuotaFilter, altered_quotas, entity_to_wire};
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::offload;
use serde::Serialize;

use super::settings::{self, Subject};
use super::{Caller, Intent, quotas};

/// Serves a JSON request, and returns its JSON response.
///
/// # Errors
/// The request is invalid, or the caller is not authorized.
#[boxed]
pub async fn respond_json(
    shard: &Shard,
    caller: &Caller<'_>,
    request: &str,
) -> Result<String, Rejection> {
    let request = serde_json::from_str(request).map_err(|error| invalid(error.to_string()))?;
    match request {
        ClientSettingsRequest::ListQuotas => return Ok(json(list_quotas(shard, caller)?).await),
        ClientSettingsRequest::ListSubscriptions => {
            return Ok(json(list_subscriptions(shard, caller)?).await);
        }
        ClientSettingsRequest::AlterQuotas { entity, changes } => {
            let (entity, changes) = altered_quotas(&quota_entry(entity, changes))?;
            quotas::alter(shard, caller, entity, changes, Intent::Apply).await?;
        }
        ClientSettingsRequest::AlterSubscription { name, .. } if name.is_empty() => {
            return Err(invalid("the name must not be empty".to_owned()));
        }
        ClientSettingsRequest::AlterSubscription { name, changes } => {
            let kind = NamedKind::ClientMetrics;
            let settings = settings::Resource::of(shard, Subject::Named(NamedOwner { kind, name }));
            settings.change(caller, changes, Intent::Apply).await?;
        }
    }
    Ok("null".to_owned())
}

fn list_quotas(shard: &Shard, caller: &Caller<'_>) -> Result<Vec<EntityQuotas>, Rejection> {
    let everything = QuotaFilter::from_request(&DescribeClientQuotasRequest::default())?;
    let found = quotas::find(shard, caller, &everything)?.into_iter();
    let entries = found.map(|(entity, values)| {
        let parts = entity_to_wire(&entity).into_iter();
        let values = values.into_iter();
        EntityQuotas {
            entity: parts.map(|it| (it.entity_type, it.entity_name)).collect(),
            quotas: values.map(|it| (it.key, it.amount.get())).collect(),
        }
    });
    Ok(entries.collect())
}

fn quota_entry(entity: Entity, changes: Vec<(String, Option<f64>)>) -> AlterQuotaEntry {
    let part = |(entity_type, entity_name)| QuotaEntity {
        entity_type,
        entity_name,
    };
    let operation = |(key, value): (String, Option<f64>)| AlterQuotaOperation {
        key,
        value: value.unwrap_or_default(),
        remove: value.is_none(),
    };
    AlterQuotaEntry {
        entity: entity.into_iter().map(part).collect(),
        ops: changes.into_iter().map(operation).collect(),
    }
}

fn list_subscriptions(shard: &Shard, caller: &Caller<'_>) -> Result<Vec<Subscription>, Rejection> {
    caller.authorize(Operation::DescribeConfigs, Resource::CLUSTER)?;
    let cluster = shard.metadata().cluster();
    let owners = cluster.named_owners();
    let owners = owners.filter(|it| it.kind == NamedKind::ClientMetrics);
    let subscriptions = owners.map(|owner| Subscription {
        name: owner.name.clone(),
        settings: settings::Resource::of(shard, Subject::Named(owner.clone())).overrides(),
    });
    Ok(subscriptions.collect())
}

async fn json<T: Serialize + Send + 'static>(list: Vec<T>) -> String {
    let items = list.len();
    let render = move || serde_json::to_string(&list).expect("all map keys are strings");
    offload(items, render).await
}

fn invalid(message: String) -> Rejection {
    Rejection::new(ErrorCode::InvalidRequest, message)
}
