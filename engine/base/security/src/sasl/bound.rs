//! SCRAM with channel binding (RFC 5802, section 6), as used by native clients.
//!
//! Both ends derive a key from their TLS session, and the client's proof covers it. A man in the
//! middle has two connections with different keys, so a relayed login fails.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use millrace_replication::cluster::{Cluster, ScramMechanism};
use millrace_wire::{LOGIN_HEADER, LOGIN_KEY_LEN};

use super::exchange::Exchange;
use super::scram::{NONCE_LEN, PendingProof};
use super::{ClientFirst, Decoy, LoginFailure, Mechanism, Session};

/// A channel-bound login in which the broker has sent the salt and awaits the client's proof.
#[derive(Debug)]
pub struct BoundLogin {
    pending: PendingProof,
    mechanism: ScramMechanism,
    is_token: bool,
    /// The base64-encoded channel binding that the proof must cover.
    binding: String,
}

impl BoundLogin {
    /// Handles the first message on a connection with the TLS-derived `key`. `nonce` must be
    /// random.
    ///
    /// # Errors
    /// The message is not a valid first message of a channel-bound login.
    pub fn begin(
        message: &[u8],
        key: &[u8; LOGIN_KEY_LEN],
        users: &Cluster,
        decoy: &Decoy,
        nonce: [u8; NONCE_LEN],
    ) -> Result<Self, LoginFailure> {
        let bare = message.strip_prefix(LOGIN_HEADER.as_bytes());
        let bare = bare.ok_or(LoginFailure::Malformed("p=tls-exporter,,n=user,r=nonce"))?;
        let unbound = [b"n,,", bare].concat();
        let first = ClientFirst::parse(&unbound)?;
        let is_token = first.is_token();
        // Use the user's strongest mechanism. Unknown users get SHA-512, like most real ones.
        let strongest = users.credentials(&first.user).iter();
        let strongest = strongest.map(|strongest| strongest.mechanism).max();
        let mechanism = strongest
            .filter(|_| !is_token)
            .unwrap_or(ScramMechanism::Sha512);
        let stored = |user: &str| users.credential(user, mechanism);
        let pending = match is_token {
            true => PendingProof::for_token(mechanism, &first, decoy, nonce)?,
            false => PendingProof::begin(mechanism, &first, stored, decoy, nonce)?,
        };
        let header = [LOGIN_HEADER.as_bytes(), key].concat();
        Ok(Self {
            binding: BASE64_STANDARD.encode(&header),
            pending: pending.with_channel_binding(header),
            mechanism,
            is_token,
        })
    }

    /// Returns the mechanism that the client must use.
    #[must_use]
    pub fn mechanism(&self) -> ScramMechanism {
        self.mechanism
    }

    /// Returns the challenge to send to the client.
    #[must_use]
    pub fn challenge(&self) -> &[u8] {
        self.pending.challenge()
    }

    /// Returns the user name that the client claimed.
    #[must_use]
    pub fn claimed_user(&self) -> &str {
        self.pending.user()
    }

    /// Returns whether the client claimed a delegation token.
    #[must_use]
    pub fn is_token(&self) -> bool {
        self.is_token
    }

    /// Returns the session that verifies the final `message` with [`Session::authenticate`].
    ///
    /// # Errors
    /// The message is bound to another connection.
    pub fn into_session(self, message: &[u8]) -> Result<Session, LoginFailure> {
        let bound = format!("c={},", self.binding);
        if !message.starts_with(bound.as_bytes()) {
            return Err(LoginFailure::ChannelBindingMismatch);
        }
        let exchange = match self.is_token {
            true => Exchange::Delegation(Box::new(self.pending)),
            false => Exchange::Scram(Box::new(self.pending)),
        };
        Ok(Session::continuing(
            Mechanism::Scram(self.mechanism),
            exchange,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Secret;

    #[test]
    fn a_login_of_another_connection_is_rejected() {
        let (users, decoy) = (Cluster::default(), Decoy::new(&Secret::default()));
        let begin = |message: &str, key| {
            BoundLogin::begin(message.as_bytes(), key, &users, &decoy, [0; NONCE_LEN])
        };
        let login = || begin("p=tls-exporter,,n=alice,r=abc", &[1; LOGIN_KEY_LEN]).unwrap();
        assert_eq!(login().claimed_user(), "alice");
        let server_first = String::from_utf8(login().challenge().to_vec()).unwrap();
        let nonces = server_first.split(',').next().unwrap();
        let last = |key: [u8; LOGIN_KEY_LEN]| {
            let header = BASE64_STANDARD.encode([LOGIN_HEADER.as_bytes(), &key].concat());
            let proof = BASE64_STANDARD.encode([0; 64]);
            let last = format!("c={header},{nonces},p={proof}");
            login().into_session(last.as_bytes()).map(drop)
        };
        assert_eq!(
            last([2; LOGIN_KEY_LEN]),
            Err(LoginFailure::ChannelBindingMismatch)
        );
        assert_eq!(last([1; LOGIN_KEY_LEN]), Ok(()));
        // A login without this binding could be relayed.
        for message in ["n,,n=alice,r=abc", "p=tls-unique,,n=alice,r=abc", ""] {
            assert!(begin(message, &[1; LOGIN_KEY_LEN]).is_err(), "{message}");
        }
    }
}
