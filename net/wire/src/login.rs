//! Client authentication: SCRAM (RFC 5802) with TLS exporter channel binding (RFC 9266).
//!
//! | client | broker |
//! | --- | --- |
//! | [`LoginMessage`] with `p=tls-exporter,,n=user,r=nonce` | [`LoginAnswer`] with `r=nonces,s=salt,i=rounds` and the chosen mechanism |
//! | [`LoginMessage`] with `c=header and key,r=nonces,p=proof` | [`LoginAnswer`] with `v=signature` |
//!
//! A client with credentials sends these before any other request. Older brokers respond with
//! `INVALID_REQUEST`.

use std::fmt;

use rkyv::{Archive, Deserialize, Serialize};

/// The TLS exporter label for channel binding. The context is empty.
pub const LOGIN_KEY_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// Length of the channel binding key.
pub const LOGIN_KEY_LEN: usize = 32;

/// The GS2 header. It starts the first message and precedes the key in the final one.
pub const LOGIN_HEADER: &str = "p=tls-exporter,,";

/// A SCRAM message from the client.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LoginMessage(pub Vec<u8>);

/// A SCRAM message from the broker.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LoginAnswer {
    /// The mechanism, by its number in Kafka's protocol: 1 is SCRAM-SHA-256, 2 is SCRAM-SHA-512.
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
