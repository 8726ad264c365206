//! The key from which the HMACs of delegation tokens are computed (KIP-48).

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use ring::hmac;

use crate::Secret;

/// The value of `delegation.token.secret.key`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelegationKey(Secret);

impl DelegationKey {
    /// Creates a key. An empty setting disables tokens, as in Kafka.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| Self(text.to_owned().into()))
    }

    /// Returns the HMAC of the token with this ID.
    #[must_use]
    pub fn hmac(&self, id: &str) -> Secret {
        let key = hmac::Key::new(hmac::HMAC_SHA512, self.0.expose());
        Secret::new(hmac::sign(&key, id.as_bytes()).as_ref().to_vec())
    }

    /// Returns a number by which the keys of brokers are compared. It is too short to confirm a
    /// guessed key.
    #[must_use]
    pub fn fingerprint(&self) -> u16 {
        let hmac = self.hmac("key fingerprint");
        u16::from_be_bytes([hmac.expose()[0], hmac.expose()[1]])
    }

    /// Returns the SCRAM password of the token with this ID.
    pub(crate) fn password(&self, id: &str) -> Secret {
        BASE64_STANDARD.encode(self.hmac(id).expose()).into()
    }
}

/// Formats random bytes as a token ID. It never starts with `-`, which tools read as an option.
#[must_use]
pub fn token_id(mut random: [u8; 16]) -> String {
    random[0] &= 0x7f;
    BASE64_URL_SAFE_NO_PAD.encode(random)
}
