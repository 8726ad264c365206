//! SCRAM with channel binding (RFC 5802, section 6), as used by native clients.
//!
//! Both ends derive a key from their TLS session, and the client's proof covers it. A man in the
//! middle has two connections with different keys, so a relayed login fails.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use millrace_replication::cluster::{Cluster, ScramMechanism};
use millrace_wire::{LOGIN_HEADER, LOGIN_KEY_LEN};

use super::scram::{NONCE_LEN, PendingProof};
use super::{ClientFirst, Decoy, JaasCheck, JaasUsers, LoginFailure};

/// A channel-bound login in which the broker has sent the salt and awaits the client's proof.
#[derive(Debug)]
pub struct BoundLogin {
    pending: PendingProof,
    mechanism: ScramMechanism,
    /// The base64-encoded channel binding that the proof must cover.
    binding: String,
}

/// The result of a successful channel-bound login.
#[derive(Debug, PartialEq, Eq)]
pub struct BoundUser {
    /// The user name.
    pub name: String,
    /// The server's final message, which proves that the broker knows the user's credential.
    pub response: Vec<u8>,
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
        if first.is_token() {
            return Err(LoginFailure::DelegationToken);
        }
        // Use the user's strongest mechanism. Unknown users get SHA-512, like most real ones.
        let strongest = users.credentials(&first.user).iter();
        let strongest = strongest.map(|strongest| strongest.mechanism).max();
        let mechanism = strongest.unwrap_or(ScramMechanism::Sha512);
        let stored = |user: &str| users.credential(user, mechanism);
        let pending = PendingProof::begin(mechanism, &first, stored, decoy, nonce)?;
        let header = [LOGIN_HEADER.as_bytes(), key].concat();
        Ok(Self {
            binding: BASE64_STANDARD.encode(&header),
            pending: pending.with_channel_binding(header),
            mechanism,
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

    /// Handles the final message. `users` is the current metadata.
    ///
    /// # Errors
    /// The proof is wrong, or the message is bound to another connection.
    pub fn finish(&self, message: &[u8], users: &Cluster) -> Result<BoundUser, LoginFailure> {
        let bound = format!("c={},", self.binding);
        if !message.starts_with(bound.as_bytes()) {
            return Err(LoginFailure::ChannelBindingMismatch);
        }
        let response = self.pending.finish(message)?;
        self.pending.check_still_valid(users)?;
        Ok(BoundUser {
            response,
            name: self.pending.user().to_owned(),
        })
    }

    /// Returns the check against JAAS users that follows a failure of [`Self::finish`].
    ///
    /// # Errors
    /// Returns `failure` if there are no JAAS users, or if another password would not help.
    pub fn check_jaas(
        &self,
        message: &[u8],
        failure: LoginFailure,
        users: &JaasUsers,
    ) -> Result<JaasCheck, LoginFailure> {
        JaasCheck::after_failure(failure, &self.pending, message, users)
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
        let login = begin("p=tls-exporter,,n=alice,r=abc", &[1; LOGIN_KEY_LEN]).unwrap();
        assert_eq!(login.claimed_user(), "alice");
        let server_first = String::from_utf8(login.challenge().to_vec()).unwrap();
        let nonces = server_first.split(',').next().unwrap();
        let last = |key: [u8; LOGIN_KEY_LEN]| {
            let header = BASE64_STANDARD.encode([LOGIN_HEADER.as_bytes(), &key].concat());
            let proof = BASE64_STANDARD.encode([0; 64]);
            let last = format!("c={header},{nonces},p={proof}");
            login.finish(last.as_bytes(), &users)
        };
        assert_eq!(
            last([2; LOGIN_KEY_LEN]),
            Err(LoginFailure::ChannelBindingMismatch)
        );
        assert_eq!(last([1; LOGIN_KEY_LEN]), Err(LoginFailure::UnknownUser));
        // A login without this binding could be relayed.
        for message in ["n,,n=alice,r=abc", "p=tls-unique,,n=alice,r=abc", ""] {
            assert!(begin(message, &[1; LOGIN_KEY_LEN]).is_err(), "{message}");
        }
    }
}
