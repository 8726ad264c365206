//! Access control lists: DescribeAcls, CreateAcls and DeleteAcls.

use crate::table::{empty, messages};

/// The pattern type that matches the exact resource name.
const LITERAL: i8 = 3;

messages! {
    /// The DescribeAcls request.
    DescribeAclsRequest {
        resource_type_filter: i8,
        resource_name_filter: Option<String> = empty(),
        pattern_type_filter: i8 = LITERAL,
        principal_filter: Option<String> = empty(),
        host_filter: Option<String> = empty(),
        operation: i8,
        permission_type: i8,
    }

    /// The DescribeAcls response.
    DescribeAclsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String> = empty(),
        resources: Vec<DescribeAclsResource>,
    }

    /// Part of [`DescribeAclsResponse`].
    DescribeAclsResource {
        resource_type: i8,
        resource_name: String,
        pattern_type: i8 = LITERAL,
        acls: Vec<AclDescription>,
    }

    /// Part of [`DescribeAclsResponse`].
    AclDescription {
        principal: String,
        host: String,
        operation: i8,
        permission_type: i8,
    }

    /// The CreateAcls request.
    CreateAclsRequest {
        creations: Vec<AclCreation>,
    }

    /// Part of [`CreateAclsRequest`].
    AclCreation {
        resource_type: i8,
        resource_name: String,
        resource_pattern_type: i8 = LITERAL,
        principal: String,
        host: String,
        operation: i8,
        permission_type: i8,
    }

    /// The CreateAcls response.
    CreateAclsResponse {
        throttle_time_ms: i32,
        results: Vec<AclCreationResult>,
    }

    /// Part of [`CreateAclsResponse`].
    AclCreationResult {
        error_code: i16,
        error_message: Option<String> = empty(),
    }

    /// The DeleteAcls request.
    DeleteAclsRequest {
        filters: Vec<DeleteAclsFilter>,
    }

    /// Part of [`DeleteAclsRequest`].
    DeleteAclsFilter {
        resource_type_filter: i8,
        resource_name_filter: Option<String> = empty(),
        pattern_type_filter: i8 = LITERAL,
        principal_filter: Option<String> = empty(),
        host_filter: Option<String> = empty(),
        operation: i8,
        permission_type: i8,
    }

    /// The DeleteAcls response.
    DeleteAclsResponse {
        throttle_time_ms: i32,
        filter_results: Vec<DeleteAclsFilterResult>,
    }

    /// Part of [`DeleteAclsResponse`].
    DeleteAclsFilterResult {
        error_code: i16,
        error_message: Option<String> = empty(),
        matching_acls: Vec<DeleteAclsMatchingAcl>,
    }

    /// Part of [`DeleteAclsResponse`].
    DeleteAclsMatchingAcl {
        error_code: i16,
        error_message: Option<String> = empty(),
        resource_type: i8,
        resource_name: String,
        pattern_type: i8 = LITERAL,
        principal: String,
        host: String,
        operation: i8,
        permission_type: i8,
    }
}
