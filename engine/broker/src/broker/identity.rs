//! The broker's own TLS identity: the certificate of the QUIC port, and of every TCP port that has
//! none of its own.

use millrace_config::config::Config;
use millrace_net::tls::TlsError;
use millrace_net::{PeerIdentity, ServerIdentity};
use millrace_shard::peers;
use millrace_wire::PeerName;

/// The TLS identity that the broker presents.
#[derive(Clone)]
pub(super) enum Identity {
    /// A cluster member, which also requests certificates from its peers.
    Member(PeerIdentity),
    Standalone(ServerIdentity),
}

impl Identity {
    /// Loads the identity from the configured files, or else from the data directory.
    pub(super) fn load(config: &Config) -> Result<Self, TlsError> {
        let standalone = || ServerIdentity::standalone(config.own_key().as_ref(), &config.data_dir);
        let peer = match config.cluster().zip(config.controller_password.as_ref()) {
            Some((cluster, password)) => {
                let name = PeerName {
                    broker: cluster.broker,
                    cluster: cluster.id,
                };
                Some(PeerIdentity::from_password(name, password)?)
            }
            None => peers::identity(config)?,
        };
        Ok(match peer {
            // Clients must not be shown a certificate whose key can be derived.
            Some(peer) if config.derives_peer_keys => {
                Self::Member(peer.with_client_facing(&standalone()?))
            }
            Some(peer) => Self::Member(peer),
            None => Self::Standalone(standalone()?),
        })
    }

    /// Reloads the identity and switches all clones to it. Returns whether the certificate has
    /// changed.
    ///
    /// # Errors
    /// The new certificate is invalid, expired, or belongs to another broker. Nothing has changed.
    pub(super) fn renew(&self, config: &Config) -> Result<bool, TlsError> {
        let new = Self::load(config)?;
        // The fingerprint alone would miss a certificate that is presented only over TCP.
        let version = |it: &Self| (it.server().fingerprint(), it.server().expiry());
        let has_changed = version(&new) != version(self);
        // The certificate in use is not rejected for having expired: there is no alternative.
        if has_changed {
            new.server().check_validity()?;
        }
        match (self, &new) {
            (Self::Member(current), Self::Member(new)) => current.replace(new),
            (current, new) => current.server().replace(new.server()),
        }
        Ok(has_changed)
    }

    pub(super) fn server(&self) -> &ServerIdentity {
        match self {
            Self::Member(peer) => peer.server(),
            Self::Standalone(server) => server,
        }
    }

    pub(super) fn peer(&self) -> Option<&PeerIdentity> {
        match self {
            Self::Member(peer) => Some(peer),
            Self::Standalone(_) => None,
        }
    }
}
