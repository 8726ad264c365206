//! The authorized operations field of Kafka responses: a bit set of operation codes.

use millrace_operations::operations::Caller;
use millrace_security::rules::Resource;

/// Returns the operations that the caller may perform on a resource, or the value for "not
/// requested".
pub(super) fn authorized_operations(
    caller: &Caller<'_>,
    resource: Resource<'_>,
    is_requested: bool,
) -> i32 {
    match is_requested {
        true => caller.operations(resource),
        false => i32::MIN,
    }
}
