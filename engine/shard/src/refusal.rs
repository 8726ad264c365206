//! Converts a rejection for sending to a peer or a native client.

use millrace_replication::Rejection;
use millrace_wire::WireError;

/// Returns the wire form of a rejection.
pub fn wire_error(rejection: Rejection) -> WireError {
    WireError {
        code: rejection.code as i16,
        message: rejection.message,
    }
}
