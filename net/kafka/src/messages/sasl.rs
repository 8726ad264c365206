//! SASL authentication: SaslHandshake and SaslAuthenticate.

use crate::SecretBytes;
use crate::table::{empty, messages};

messages! {
    /// The SaslHandshake request.
    SaslHandshakeRequest {
        mechanism: String,
    }

    /// The SaslHandshake response.
    SaslHandshakeResponse {
        error_code: i16,
        mechanisms: Vec<String>,
    }

    /// The SaslAuthenticate request.
    SaslAuthenticateRequest {
        auth_bytes: SecretBytes,
    }

    /// The SaslAuthenticate response.
    SaslAuthenticateResponse {
        error_code: i16,
        error_message: Option<String> = empty(),
        auth_bytes: SecretBytes,
        session_lifetime_ms: i64 [1.., else omitted],
    }
}
