//! The authorized operations field of Kafka responses: a bit set of operation codes.

use millrace_operations::operations::Caller;
use millrace_security::rules::Resource;

/// Returns the operations that the caller may perform on a resource, or the value for "not
/// requested".
pub(super) fn told(caller: &Caller<'_>, with: Resource<'_>, is_asked_for: bool) -> i32 {
    match is_asked_for {
        true => caller.operations(with),
        false => i32::MIN,
    }
}
