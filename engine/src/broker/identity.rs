//! The broker's own TLS identity.

use millrace_config::config::Config;
use millrace_net::tls::TlsError;
use millrace_net::{PeerIdentity, ServerIdentity};
use millrace_shard::peers;

/// The TLS identity that the broker presents.
#[derive(Clone)]
pub(super) enum Identity {
    /// A cluster member presents the same certificate to peers and clients, and requests a client
    /// certificate.
    Member(PeerIdentity),
    Alone(ServerIdentity),
}

impl Identity {
    /// Loads the identity from the configured files, or else from the data directory.
    pub(super) fn of(config: &Config) -> Result<Self, TlsError> {
        if let Some(peer) = peers::identity(config)? {
            return Ok(Self::Member(peer));
        }
        match (&config.tls_certificate.0, &config.tls_key.0) {
            (Some(certificate), Some(key)) => ServerIdentity::from_files(certificate, key),
            _ => ServerIdentity::in_data_dir(&config.data_dir),
        }
        .map(Self::Alone)
    }

    pub(super) fn server(&self) -> &ServerIdentity {
        match self {
            Self::Member(peer) => peer.server(),
            Self::Alone(server) => server,
        }
    }

    pub(super) fn peer(&self) -> Option<&PeerIdentity> {
        match self {
            Self::Member(peer) => Some(peer),
            Self::Alone(_) => None,
        }
    }
}
