//! SASL mechanisms and session lifetimes.

use std::fmt;

use millrace_replication::cluster::ScramMechanism;

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Mechanism {
    /// A user name and password in clear text (RFC 4616).
    Plain,
    /// A proof that the client knows the password.
    Scram(ScramMechanism),
    /// A token from an OpenID provider (RFC 7628).
    OauthBearer,
}

/// The SASL settings of a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SaslSettings {
    max_lifetime_ms: Option<u64>,
}

impl Mechanism {
    /// All mechanisms, most secure first.
    pub const ALL: [Self; 4] = [
        Self::Scram(ScramMechanism::Sha512),
        Self::Scram(ScramMechanism::Sha256),
        Self::OauthBearer,
        Self::Plain,
    ];

    /// Returns the mechanism's SASL name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(ScramMechanism::Sha256) => "SCRAM-SHA-256",
            Self::Scram(ScramMechanism::Sha512) => "SCRAM-SHA-512",
            Self::OauthBearer => "OAUTHBEARER",
        }
    }

    /// Returns the mechanism with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|mechanism| mechanism.name() == name)
    }

    /// Returns whether an eavesdropper could reuse the credential. By default, such mechanisms are
    /// offered only over TLS or on loopback.
    #[must_use]
    pub const fn sends_secret(self) -> bool {
        matches!(self, Self::Plain | Self::OauthBearer)
    }
}

impl fmt::Display for Mechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl SaslSettings {
    /// Creates the settings. Sessions last for `connections.max.reauth.ms`, or as long as the
    /// connection if that is 0.
    #[must_use]
    pub fn new(max_reauth_ms: u64) -> Self {
        Self {
            max_lifetime_ms: Some(max_reauth_ms).filter(|lifetime| *lifetime > 0),
        }
    }

    /// Returns the session lifetime: the shorter of the setting and the credential's remaining
    /// lifetime.
    pub(crate) fn lifetime_ms(&self, credential_ms: Option<u64>) -> Option<u64> {
        self.max_lifetime_ms.into_iter().chain(credential_ms).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mechanism_names_round_trip() {
        for mechanism in Mechanism::ALL {
            assert_eq!(Mechanism::from_name(mechanism.name()), Some(mechanism));
        }
        assert_eq!(Mechanism::from_name("GSSAPI"), None);
    }

    #[test]
    fn the_shorter_lifetime_applies() {
        let with_lifetime = SaslSettings::new;
        assert_eq!(with_lifetime(5_000).lifetime_ms(None), Some(5_000));
        assert_eq!(with_lifetime(0).lifetime_ms(None), None);
        assert_eq!(with_lifetime(0).lifetime_ms(Some(5)), Some(5));
        let bounded = with_lifetime(60_000);
        assert_eq!(bounded.lifetime_ms(Some(90_000)), Some(60_000));
        assert_eq!(bounded.lifetime_ms(Some(5)), Some(5));
    }

    #[test]
    fn only_scram_keeps_the_secret_from_an_eavesdropper() {
        let safe = Mechanism::ALL.into_iter().filter(|it| !it.sends_secret());
        let safe: Vec<_> = safe.map(Mechanism::name).collect();
        assert_eq!(safe, ["SCRAM-SHA-512", "SCRAM-SHA-256"]);
    }
}
