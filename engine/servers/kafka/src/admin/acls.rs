//! DescribeAcls, CreateAcls and DeleteAcls: ACL administration, as used by `kafka-acls.sh`.

use std::rc::Rc;
use std::sync::Arc;

use millrace_kafka::{
    AclCreationResult, AclDescription, CreateAclsRequest, CreateAclsResponse,
    DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest, DeleteAclsResponse,
    DescribeAclsRequest, DescribeAclsResource, DescribeAclsResponse,
};
use millrace_operations::operations::rules;
use millrace_replication::Rejection;
use millrace_replication::cluster::{Acl, AclFilter};
use millrace_security::rules::{parse_acl_creation, parse_delete_filter, parse_describe_filter};
use millrace_shard::shard::Shard;
use millrace_shard::shard::pace::offload;

use super::code_and_message;
use crate::context::RequestContext;

/// Handles DescribeAcls. The ACLs are grouped by resource.
pub(crate) async fn describe_acls(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: DescribeAclsRequest,
) -> DescribeAclsResponse {
    let found = parse_describe_filter(&request)
        .and_then(|filter| rules::find(shard, &context.caller(), &filter));
    match found {
        Ok(found) => DescribeAclsResponse {
            error_message: None,
            resources: offload(found.len(), move || by_resource(&found)).await,
            ..DescribeAclsResponse::default()
        },
        Err(rejection) => DescribeAclsResponse {
            error_code: rejection.code as i16,
            error_message: Some(rejection.message),
            ..DescribeAclsResponse::default()
        },
    }
}

fn by_resource(acls: &[Arc<Acl>]) -> Vec<DescribeAclsResource> {
    let is_same = |one: &Arc<Acl>, next: &Arc<Acl>| {
        (one.resource, one.pattern, &one.name) == (next.resource, next.pattern, &next.name)
    };
    let rule = |acl: &Arc<Acl>| AclDescription {
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: acl.operation.number(),
        permission_type: acl.permission.number(),
    };
    // The ACLs are sorted by resource, name and pattern.
    let resources = acls.chunk_by(is_same).map(|acls| DescribeAclsResource {
        resource_type: acls[0].resource.number(),
        resource_name: acls[0].name.clone(),
        pattern_type: acls[0].pattern.number(),
        acls: acls.iter().map(rule).collect(),
    });
    resources.collect()
}

/// Handles CreateAcls. Invalid ACLs are rejected individually; the rest are added in one change.
pub(crate) async fn create_acls(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: CreateAclsRequest,
) -> CreateAclsResponse {
    let requested: Vec<Result<Acl, Rejection>> =
        request.creations.iter().map(parse_acl_creation).collect();
    let valid = requested.iter().flatten().cloned().collect();
    let added = rules::replace(shard, &context.caller(), Vec::new(), valid).await;
    let added = added.map(drop);
    let results = requested.into_iter().map(|requested| {
        let (error_code, error_message) = code_and_message(requested.and_then(|_| added.clone()));
        AclCreationResult {
            error_code,
            error_message,
        }
    });
    CreateAclsResponse {
        results: results.collect(),
        ..CreateAclsResponse::default()
    }
}

/// Handles DeleteAcls. Returns the ACLs that each filter removed.
pub(crate) async fn delete_acls(
    shard: &Rc<Shard>,
    context: &RequestContext,
    request: DeleteAclsRequest,
) -> DeleteAclsResponse {
    let filters: Vec<_> = request.filters.iter().map(parse_delete_filter).collect();
    let valid: Vec<_> = filters.iter().flatten().cloned().collect();
    let mut removed = Vec::with_capacity(valid.len());
    for run in AclFilter::runs(&valid) {
        match rules::replace(shard, &context.caller(), run.to_vec(), Vec::new()).await {
            Ok(acls) => removed.extend(acls.into_iter().map(Ok)),
            Err(rejection) => {
                removed.resize(valid.len(), Err(rejection));
                break;
            }
        }
    }
    let mut removed = removed.into_iter();
    let results = filters.into_iter().map(|filter| {
        // `removed` has entries for valid filters only.
        let (acls, outcome) = match filter.and_then(|_| removed.next().transpose()) {
            Ok(acls) => (acls.unwrap_or_default(), Ok(())),
            Err(rejection) => (Vec::new(), Err(rejection)),
        };
        let (error_code, error_message) = code_and_message(outcome);
        DeleteAclsFilterResult {
            error_code,
            error_message,
            matching_acls: acls.into_iter().map(removed_acl).collect(),
        }
    });
    DeleteAclsResponse {
        filter_results: results.collect(),
        ..DeleteAclsResponse::default()
    }
}

fn removed_acl(acl: Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl {
        error_message: None,
        resource_type: acl.resource.number(),
        resource_name: acl.name,
        pattern_type: acl.pattern.number(),
        principal: acl.principal,
        host: acl.host,
        operation: acl.operation.number(),
        permission_type: acl.permission.number(),
        ..DeleteAclsMatchingAcl::default()
    }
}

/// Builds the response to an unauthorized CreateAcls request.
pub(crate) fn deny_create_acls(
    request: &CreateAclsRequest,
    rejection: &Rejection,
) -> CreateAclsResponse {
    let result = AclCreationResult {
        error_code: rejection.code as i16,
        error_message: Some(rejection.message.clone()),
    };
    CreateAclsResponse {
        results: vec![result; request.creations.len()],
        ..Default::default()
    }
}

/// Builds the response to an unauthorized DeleteAcls request.
pub(crate) fn deny_delete_acls(
    request: &DeleteAclsRequest,
    rejection: &Rejection,
) -> DeleteAclsResponse {
    let result = DeleteAclsFilterResult {
        error_code: rejection.code as i16,
        error_message: Some(rejection.message.clone()),
        ..Default::default()
    };
    DeleteAclsResponse {
        filter_results: vec![result; request.filters.len()],
        ..Default::default()
    }
}
