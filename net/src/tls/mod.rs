//! The broker's certificate, the keys derived from it, and authentication between brokers.
//!
//! - [`ServerIdentity`]: the certificate that a broker presents. A standalone broker generates a
//!   self-signed certificate on first start, which clients pin by fingerprint.
//! - [`PeerIdentity`]: mutual authentication between the brokers of a cluster, whose certificates
//!   are signed by one CA.
//! - [`TcpIdentity`]: the TLS configuration of a listener for clients over TCP, loaded from
//!   [`TlsOptions`].
//! - [`ClientChain`]: the certificate of a QUIC client, which a listener's trust store verifies.
//!
//! QUIC uses only TLS 1.3, with ring. Session tickets and 0-RTT are disabled because a produce
//! request must not be replayed.
//!
//! Invariant: a connection is treated as a broker's only if [`authenticated_peer`] confirms it. Clients
//! need no certificate, and a broker's certificate from another CA is rejected in the handshake.

mod chain;
mod client_chain;
mod clients;
mod credentials;
mod current;
mod derived;
mod generated;
mod identity;
mod keys;
mod options;
mod outgoing;
mod over_tcp;
mod peers;
mod signatures;
mod store;
mod suites;
#[cfg(test)]
pub(crate) mod tests;
mod validity;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use millrace_model::text::hex;
use millrace_wire::PeerName;

pub use client_chain::ClientChain;
pub use generated::SERVER_NAME;
pub use identity::ServerIdentity;
pub use options::{ClientAuth, KeySource, Password, TlsOptions, TlsVersion, TrustSource};
pub use outgoing::ClientTls;
pub use over_tcp::{CertificateExpiry, TcpIdentity};
pub(crate) use over_tcp::{ServerNameCell, is_broker_certificate};
pub use peers::{PeerFault, PeerFiles, PeerIdentity, authenticated_peer};
pub use validity::certificate_expiries;

/// SHA-256 over a certificate's DER bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fingerprint(pub [u8; 32]);

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

/// An error from loading or generating the broker's certificate.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file or directory cannot be read or written.
    #[error("{path}: {source}", path = path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// A file or an inline PEM text has invalid content.
    #[error("{path}: {what}", path = path.display())]
    Content {
        /// The file, or the name of the setting that holds the text.
        path: PathBuf,
        /// A description of the problem.
        what: String,
    },
    /// A setting cannot be applied.
    #[error("{name}: {what}")]
    Setting {
        /// Kafka's name of the setting.
        name: &'static str,
        /// A description of the problem.
        what: String,
    },
    /// One of the two generated files is missing.
    #[error(
        "{missing} is missing while {present} exists: restore it, or remove both for a new \
         certificate (clients that pinned the old one will refuse it)",
        missing = missing.display(), present = present.display()
    )]
    IncompletePair {
        /// The file that exists.
        present: PathBuf,
        /// The missing file.
        missing: PathBuf,
    },
    /// rustls rejects the certificate or its key.
    #[error("the certificate {path} cannot be served: {source}", path = path.display())]
    Unusable {
        /// The certificate's file.
        path: PathBuf,
        /// The error from rustls.
        source: rustls::Error,
    },
    /// The key belongs to a different certificate.
    #[error(
        "{key} is not the key of the certificate {certificate}: one of the two files was replaced without the other",
        certificate = certificate.display(), key = key.display()
    )]
    Mismatch {
        /// The certificate's file.
        certificate: PathBuf,
        /// The key's file.
        key: PathBuf,
    },
    /// The certificate was not issued for this broker.
    #[error(
        "{path} is the certificate of {found}, not of {expected}; create the right one with `millctl certs`. To present another certificate to Kafka clients, set ssl.keystore.location",
        path = path.display()
    )]
    WrongBroker {
        /// The certificate's file.
        path: PathBuf,
        /// This broker's name.
        expected: PeerName,
        /// The broker names in the certificate.
        found: String,
    },
    /// The other brokers would reject the certificate.
    #[error(
        "{path} would be refused by the other brokers, which trust {authority}: {source}; create a new certificate with `millctl certs`",
        path = path.display(), authority = authority.display()
    )]
    Rejected {
        /// The certificate's file.
        path: PathBuf,
        /// The file of the CA that the brokers trust.
        authority: PathBuf,
        /// The verification error.
        source: Box<rustls::Error>,
    },
    /// The certificate could not be generated.
    #[error("cannot create a certificate: {0}")]
    Generate(#[from] rcgen::Error),
}

impl TlsError {
    fn content(path: &Path, reason: impl fmt::Display) -> Self {
        Self::Content {
            path: path.to_owned(),
            what: reason.to_string(),
        }
    }
}
