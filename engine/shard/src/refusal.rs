//! Converts a refusal for sending to a peer or a native client.

use millrace_replication::Refusal;
use millrace_wire::WireError;

/// Returns the wire form of a refusal.
pub fn wire_error(refusal: Refusal) -> WireError {
    WireError {
        code: refusal.code as i16,
        message: refusal.message,
    }
}
