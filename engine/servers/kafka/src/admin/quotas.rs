//! DescribeClientQuotas and AlterClientQuotas: quota administration, as used by `kafka-configs.sh`.

use std::rc::Rc;

use millrace_kafka::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, AlterQuotaResult,
    DescribeClientQuotasRequest, DescribeClientQuotasResponse, QuotaEntry, QuotaValue,
};
use millrace_operations::operations::{Intent, quotas};
use millrace_replication::Rejection;
use millrace_security::quota::{QuotaFilter, altered_quotas, entity_to_wire};
use millrace_shard::shard::Shard;

use super::code_and_message;
use crate::context::RequestContext;

/// Handles DescribeClientQuotas.
pub(crate) async fn describe_client_quotas(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let found = QuotaFilter::from_request(&request)
        .and_then(|filter| quotas::find(shard, &context.caller(), &filter));
    let found = match found {
        Ok(found) => found,
        Err(rejection) => {
            return DescribeClientQuotasResponse {
                error_code: rejection.code as i16,
                error_message: Some(rejection.message),
                entries: None,
                ..DescribeClientQuotasResponse::default()
            };
        }
    };
    let entries = found.into_iter().map(|(entity, values)| {
        let values = values.into_iter().map(|value| QuotaValue {
            key: value.key,
            value: value.amount.get(),
        });
        QuotaEntry {
            entity: entity_to_wire(&entity),
            values: values.collect(),
        }
    });
    DescribeClientQuotasResponse {
        error_message: None,
        entries: Some(entries.collect()),
        ..DescribeClientQuotasResponse::default()
    }
}

/// Handles AlterClientQuotas. Returns one result per entry.
pub(crate) async fn alter_client_quotas(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let intent = Intent::from_validate_only(request.validate_only);
    let mut entries = Vec::with_capacity(request.entries.len());
    for entry in request.entries {
        let result = match altered_quotas(&entry) {
            Ok((entity, changes)) => {
                quotas::alter(shard, &context.caller(), entity, changes, intent).await
            }
            Err(rejection) => Err(rejection),
        };
        let (error_code, error_message) = code_and_message(result);
        entries.push(AlterQuotaResult {
            error_code,
            error_message,
            entity: entry.entity,
        });
    }
    AlterClientQuotasResponse {
        entries,
        ..AlterClientQuotasResponse::default()
    }
}

/// Builds the response to an unauthorized AlterClientQuotas request.
pub(crate) fn deny_alter_client_quotas(
    request: &AlterClientQuotasRequest,
    rejection: &Rejection,
) -> AlterClientQuotasResponse {
    let entries = request.entries.iter().map(|entry| AlterQuotaResult {
        error_code: rejection.code as i16,
        error_message: Some(rejection.message.clone()),
        entity: entry.entity.clone(),
    });
    AlterClientQuotasResponse {
        entries: entries.collect(),
        ..Default::default()
    }
}
