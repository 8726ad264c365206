//! Authentication, authorization and quotas.
//!
//! This crate is pure logic: it does no I/O and reads no clock. Random bytes, the time, files and
//! issuer keys are arguments. Users, access rules and quotas are plain data in the cluster metadata
//! ([`millrace_replication::cluster`]); this crate indexes them for fast lookups.
//!
//! | module | decides |
//! | --- | --- |
//! | [`enforcement`] | who must log in, and whether access rules apply |
//! | [`sasl`] | which requests a connection may send, and whether a login succeeds |
//! | [`credentials`] | what is stored for a password, and which changes are valid |
//! | [`delegation`] | which HMAC a delegation token has |
//! | [`native`] | how users and rules are represented in the native protocol |
//! | [`token`] | whether a token from an OpenID provider is valid |
//! | [`certificate`] | which user a client certificate maps to, and when a certificate is valid |
//! | [`rules`] | what a user may do, and by which access rule |
//! | [`requirements`] | which permission each request needs, and how a denial is reported |
//! | [`quota`] | how long a client is throttled |
//!
//! **Invariant:** credentials are never printed. [`Secret`] formats as `[hidden]` and is cleared on
//! drop.
//! **Invariant:** no untrusted input makes this crate panic, which [`fuzz`] checks.
//! **Invariant:** an unreadable rule never grants access: it applies if it denies, and is ignored
//! if it allows.
//!
//! This crate does not handle sockets, TLS or files.

pub mod certificate;
pub mod cluster_id;
pub mod credentials;
pub mod delegation;
pub mod enforcement;
pub mod fuzz;
pub mod native;
mod principal;
pub mod quota;
pub mod requirements;
pub mod rules;
pub mod sasl;
pub mod token;

pub use millrace_model::Secret;
pub use principal::{Principal, PrincipalError};

/// The current time. Session lifetimes use the monotonic clock, and tokens use the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Monotonic milliseconds since an arbitrary start.
    pub monotonic_ms: u64,
    /// Milliseconds since the Unix epoch.
    pub unix_ms: i64,
}
