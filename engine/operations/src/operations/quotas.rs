//! Lists and changes the quotas of users, client ids and addresses.

use millrace_macros::boxed;
use millrace_replication::Rejection;
use millrace_replication::cluster::{
    ACCESS_CONTROL, ClusterRequest, Operation, QuotaChange, QuotaEntity, QuotaValue,
};
use millrace_security::quota::QuotaFilter;
use millrace_security::rules::Resource;
use millrace_shard::shard::Shard;

use super::users::enable_access_control;
use super::{Caller, Intent, change};

/// Returns the quotas that match a filter.
///
/// # Errors
/// The caller is not authorized.
pub fn find(
    shard: &Shard,
    caller: &Caller<'_>,
    filter: &QuotaFilter,
) -> Result<Vec<(QuotaEntity, Vec<QuotaValue>)>, Rejection> {
    caller.authorize(Operation::DescribeConfigs, Resource::CLUSTER)?;
    let cluster = shard.metadata().cluster();
    let matches = cluster
        .quotas()
        .filter(|(entity, _)| filter.matches(entity));
    Ok(matches
        .map(|(entity, values)| (entity.clone(), values.to_vec()))
        .collect())
}

/// Sets or removes the quotas of an entity.
///
/// # Errors
/// The caller is not authorized, there are too many quotas, or a broker is too old to support
/// quotas.
#[boxed]
pub async fn alter(
    shard: &Shard,
    caller: &Caller<'_>,
    entity: QuotaEntity,
    changes: Vec<QuotaChange>,
    intent: Intent,
) -> Result<(), Rejection> {
    caller.authorize(Operation::AlterConfigs, Resource::CLUSTER)?;
    let has_quotas = shard.metadata().cluster().feature_level() >= ACCESS_CONTROL;
    if !has_quotas {
        let only_removes = changes.iter().all(|change| change.amount.is_none());
        if only_removes || intent == Intent::ValidateOnly {
            return Ok(());
        }
        enable_access_control(shard).await?;
    }
    let description = format!("{entity:?}: {changes:?}");
    let request = ClusterRequest::AlterQuotas { entity, changes };
    change(shard, request, intent).await?;
    if intent == Intent::Apply {
        caller.audit_change("quotas changed", Operation::Alter, "quota", description);
    }
    Ok(())
}
