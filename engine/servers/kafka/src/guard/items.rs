//! Checks for requests that name topics, groups or transactional ids.

use millrace_model::ErrorCode;
use millrace_operations::operations::Caller;
use millrace_replication::cluster::Operation;
use millrace_security::rules::Resource;

/// The error code for the partitions of an unauthorized topic.
pub(crate) const TOPIC_DENIED: i16 = ErrorCode::TopicAuthorizationFailed as i16;

/// Removes and returns the items that are not allowed.
pub(crate) fn take_denied<T>(items: &mut Vec<T>, is_allowed: impl Fn(&T) -> bool) -> Vec<T> {
    items.extract_if(.., |item| !is_allowed(item)).collect()
}

/// Removes and returns the topics on which the operation is not allowed.
pub(crate) fn take_denied_topics<T>(
    caller: &Caller<'_>,
    operation: Operation,
    topics: &mut Vec<T>,
    name: impl Fn(&T) -> &String,
) -> Vec<T> {
    take_denied(topics, |topic| {
        caller.has_permission(operation, Resource::topic(name(topic)))
    })
}

/// Converts each item of a request to its error response.
pub(crate) fn map_items<T, U>(items: Vec<T>, response: impl Fn(T) -> U) -> Vec<U> {
    items.into_iter().map(response).collect()
}

/// Checks the `Write` permission on a transactional id. Returns the error code of a denial.
pub(crate) fn may_write_transaction(caller: &Caller<'_>, id: &str) -> Result<(), i16> {
    let allowed = caller.authorize(Operation::Write, Resource::transactional_id(id));
    allowed.map_err(|rejection| rejection.code as i16)
}

/// Checks the `Read` permission on a group. Returns the error code of a denial.
pub(crate) fn may_read_group(caller: &Caller<'_>, group: &str) -> Result<(), i16> {
    let allowed = caller.authorize(Operation::Read, Resource::group(group));
    allowed.map_err(|rejection| rejection.code as i16)
}
