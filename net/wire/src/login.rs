//! Client authentication. A client sends these messages before any other request.
//!
//! Passwords and delegation tokens use SCRAM (RFC 5802) with TLS exporter channel binding
//! (RFC 9266). Parts in brackets are optional.
//!
//! | method | [`LoginMessage`] | [`LoginAnswer`] |
//! | --- | --- | --- |
//! | SCRAM, first step | `p=tls-exporter,,n=user,r=nonce[,tokenauth=true][,reauth=true]` | `r=nonces,s=salt,i=rounds` and the chosen mechanism |
//! | SCRAM, second step | `c=header and key,r=nonces,p=proof` | `v=signature[,lifetime_ms=N]` |
//! | OAUTHBEARER (RFC 7628) | `n,,^Aauth=Bearer TOKEN^A^A` | `[lifetime_ms=N]` |
//! | client certificate | `EXTERNAL` | empty |
//!
//! The broker closes the connection when the lifetime ends, unless the client has logged in again
//! as the same user. A SCRAM client is sent the lifetime only if it has sent `reauth=true`.
//! A certificate identifies its client from the handshake on; `EXTERNAL` only confirms that.
//!
//! Brokers without logins respond with `INVALID_REQUEST`. Those that know only passwords respond
//! to the other methods with `ILLEGAL_SASL_STATE`, or with [`LOGIN_WRONG_PASSWORD`].

use std::fmt;

use rkyv::{Archive, Deserialize, Serialize};

/// The TLS exporter label for channel binding. The context is empty.
pub const LOGIN_KEY_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// Length of the channel binding key.
pub const LOGIN_KEY_LEN: usize = 32;

/// The GS2 header. It starts the first message and precedes the key in the final one.
pub const LOGIN_HEADER: &str = "p=tls-exporter,,";

/// The SCRAM extension that marks the user name as the ID of a delegation token (KIP-48).
pub const LOGIN_DELEGATED: &str = "tokenauth=true";

/// The SCRAM extension with which a client requests the lifetime of its session.
pub const LOGIN_REAUTH: &str = "reauth=true";

/// The attribute with the lifetime of a session, in milliseconds.
pub const LOGIN_LIFETIME: &str = "lifetime_ms=";

/// The message that asks whether the client's certificate identifies a user.
pub const LOGIN_EXTERNAL: &str = "EXTERNAL";

/// The error message for a rejected password.
pub const LOGIN_WRONG_PASSWORD: &str = "invalid user name or password";

/// A login message from the client.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LoginMessage(pub Vec<u8>);

/// A login message from the broker.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LoginAnswer {
    /// The mechanism, by its number in Kafka's protocol: 1 is SCRAM-SHA-256, 2 is SCRAM-SHA-512.
    /// It is 0 for the other methods.
    pub mechanism: i8,
    /// The message.
    pub message: Vec<u8>,
}

impl fmt::Debug for LoginMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

impl fmt::Debug for LoginAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}
