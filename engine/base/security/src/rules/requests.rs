//! Parses the rules and filters in Kafka's ACL requests.

use millrace_kafka::{AclCreation, DeleteAclsFilter, DescribeAclsRequest};
use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use millrace_replication::cluster::{
    Acl, AclFilter, Operation, PatternFilter, PatternType, Permission, ResourceType,
};

use super::Host;

/// The filter code that matches any value.
const ANY: i8 = 1;

/// The pattern type code that selects all rules that apply to a name.
const MATCH: i8 = 2;

/// Validates a rule from a CreateAcls request.
///
/// # Errors
/// `INVALID_REQUEST` if the resource name, principal or host is invalid, or a code is unknown or
/// valid only in filters.
pub fn parse_acl_creation(request: &AclCreation) -> Result<Acl, Rejection> {
    let acl = Acl {
        resource: decode_known(
            "resource type",
            request.resource_type,
            ResourceType::from_code,
        )?,
        name: request.resource_name.clone(),
        pattern: decode_known(
            "pattern type",
            request.resource_pattern_type,
            PatternType::from_code,
        )?,
        principal: request.principal.clone(),
        host: request.host.clone(),
        operation: decode_known("operation", request.operation, Operation::from_code)?,
        permission: decode_known("permission", request.permission_type, Permission::from_code)?,
    };
    acl.check()?;
    match Host::parse(&acl.host) {
        Ok(_) => Ok(acl),
        Err(error) => Err(Rejection::new(ErrorCode::InvalidRequest, error.to_string())),
    }
}

/// Parses the filter of a DescribeAcls request.
///
/// # Errors
/// `INVALID_REQUEST` if a numeric code is unknown.
pub fn parse_describe_filter(request: &DescribeAclsRequest) -> Result<AclFilter, Rejection> {
    filter(
        [
            request.resource_type_filter,
            request.pattern_type_filter,
            request.operation,
            request.permission_type,
        ],
        [
            &request.resource_name_filter,
            &request.principal_filter,
            &request.host_filter,
        ],
    )
}

/// Parses a filter of a DeleteAcls request.
///
/// # Errors
/// `INVALID_REQUEST` if a numeric code is unknown.
pub fn parse_delete_filter(request: &DeleteAclsFilter) -> Result<AclFilter, Rejection> {
    filter(
        [
            request.resource_type_filter,
            request.pattern_type_filter,
            request.operation,
            request.permission_type,
        ],
        [
            &request.resource_name_filter,
            &request.principal_filter,
            &request.host_filter,
        ],
    )
}

pub(crate) fn filter(
    [resource, pattern, operation, permission]: [i8; 4],
    [name, principal, host]: [&Option<String>; 3],
) -> Result<AclFilter, Rejection> {
    let pattern = match pattern {
        ANY => PatternFilter::Any,
        MATCH => PatternFilter::Match,
        number => PatternFilter::Only(decode_known(
            "pattern type",
            number,
            PatternType::from_code,
        )?),
    };
    Ok(AclFilter {
        resource: decode_filter("resource type", resource, ResourceType::from_code)?,
        name: name.clone(),
        pattern,
        principal: principal.clone(),
        host: host.clone(),
        operation: decode_filter("operation", operation, Operation::from_code)?,
        permission: decode_filter("permission", permission, Permission::from_code)?,
    })
}

fn decode_filter<T>(
    field: &str,
    number: i8,
    decode: fn(i8) -> Option<T>,
) -> Result<Option<T>, Rejection> {
    match number {
        ANY => Ok(None),
        number => decode_known(field, number, decode).map(Some),
    }
}

fn decode_known<T>(field: &str, number: i8, decode: fn(i8) -> Option<T>) -> Result<T, Rejection> {
    let unknown = || {
        Rejection::new(
            ErrorCode::InvalidRequest,
            format!("{number} is not a valid {field} here"),
        )
    };
    decode(number).ok_or_else(unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn creation() -> AclCreation {
        AclCreation {
            resource_type: 2,
            resource_name: "orders".to_owned(),
            resource_pattern_type: 3,
            principal: "User:alice".to_owned(),
            host: "*".to_owned(),
            operation: 3,
            permission_type: 3,
        }
    }

    #[test]
    fn invalid_rules_are_rejected_individually() {
        let acl = parse_acl_creation(&creation()).unwrap();
        assert_eq!(acl.operation, Operation::Read);
        let rejected = |change: fn(&mut AclCreation)| {
            let mut request = creation();
            change(&mut request);
            parse_acl_creation(&request).map_err(|rejection| rejection.code)
        };
        let changes: [fn(&mut AclCreation); 10] = [
            |it| it.resource_name.clear(),
            |it| it.principal = "alice".to_owned(),
            |it| it.host = "localhost".to_owned(),
            |it| it.host = "10.0.0.0/33".to_owned(),
            |it| it.resource_type = ANY,
            |it| it.resource_type = 4,
            |it| it.resource_pattern_type = ANY,
            |it| it.resource_pattern_type = MATCH,
            |it| it.operation = ANY,
            |it| it.permission_type = ANY,
        ];
        for (at, change) in changes.into_iter().enumerate() {
            assert_eq!(rejected(change), Err(ErrorCode::InvalidRequest), "{at}");
        }
    }

    #[test]
    fn filter_fields_are_optional() {
        let request = DescribeAclsRequest {
            resource_type_filter: ANY,
            resource_name_filter: None,
            pattern_type_filter: ANY,
            principal_filter: None,
            host_filter: None,
            operation: ANY,
            permission_type: ANY,
        };
        assert_eq!(parse_describe_filter(&request), Ok(AclFilter::ALL));
        let request = DeleteAclsFilter {
            resource_type_filter: 2,
            resource_name_filter: Some("orders".to_owned()),
            pattern_type_filter: MATCH,
            principal_filter: None,
            host_filter: None,
            operation: 3,
            permission_type: ANY,
        };
        let filter = parse_delete_filter(&request).unwrap();
        assert_eq!(filter.pattern, PatternFilter::Match);
        assert!(filter.matches(&parse_acl_creation(&creation()).unwrap()));
        let unknown = DeleteAclsFilter {
            operation: 0,
            ..request
        };
        assert!(parse_delete_filter(&unknown).is_err());
    }
}
