//! The broker side of SASL authentication over the Kafka protocol (KIP-43, KIP-152, KIP-368).
//!
//! A [`Session`] belongs to a connection and moves with it. It checks each request before decoding
//! ([`Session::admit`]) and handles the login requests itself. Credentials are checked with
//! [`Verifiers`]: the cluster's users, JAAS users, an issuer's keys and a cache of verified
//! passwords.
//!
//! | file | contents |
//! | --- | --- |
//! | `session` | connection states, lifetimes and re-authentication |
//! | `exchange` | the steps of one login, by mechanism |
//! | `scram`, `scram_message` | SCRAM (RFC 5802, RFC 7677): the proof and the message format |
//! | `bound` | SCRAM with channel binding, for the native protocol |
//! | `plain`, `oauth_bearer` | the messages of PLAIN and OAUTHBEARER |
//! | `delegated` | SCRAM with a delegation token |
//! | `check` | the slow steps, which run off the shards |
//! | `jaas` | the users in the broker's configuration |
//! | `password` | checking of clear-text passwords against SCRAM credentials |
//!
//! **Invariant:** a failed login reports the mechanism, but never whether the user exists. An
//! unknown user gets a stable fake salt and fails at the same step as a wrong password.
//! **Invariant:** a shard computes nothing slower than a signature check. PBKDF2 runs on another
//! thread, as a [`PasswordCheck`].

mod bound;
mod check;
mod client;
mod delegated;
mod exchange;
mod jaas;
mod mechanism;
mod oauth_bearer;
mod password;
mod plain;
mod scram;
mod scram_message;
mod session;

pub use bound::BoundLogin;
pub use check::{CheckedPassword, PasswordCheck};
pub use client::{ClientCredentials, ClientLogin};
pub use delegated::{DelegationVerifier, TokenLogin};
pub use exchange::LoginFailure;
pub use jaas::JaasUsers;
pub use mechanism::{Mechanism, SaslSettings};
pub use password::PasswordCache;
pub use scram::{Decoy, NONCE_LEN};
pub use session::{
    Admission, AuthenticateResponse, CloseReason, HandshakeResponse, Progress, Session, Verifiers,
};

pub(crate) use oauth_bearer::BearerMessage;
pub(crate) use plain::PlainMessage;
pub(crate) use scram_message::{ClientFinal, ClientFirst};
