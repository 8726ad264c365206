//! The broker's side of SCRAM (RFC 5802, section 3).

use std::fmt;
use std::num::NonZeroU32;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use millrace_replication::cluster::{Cluster, ScramCredential, ScramMechanism};
use ring::hmac;
use subtle::{Choice, ConstantTimeEq};

use super::{ClientFinal, ClientFirst, LoginFailure};
use crate::Secret;
use crate::credentials::{DEFAULT_ITERATIONS, HashFunctions, SALT_LEN, from_password};

/// Random bytes in the broker's part of a nonce. They are sent in base64, which has no commas, and
/// are never reused.
pub const NONCE_LEN: usize = 24;

/// The fewest iterations that clients accept. More add nothing, because a token's password is random.
const TOKEN_ITERATIONS: u32 = 4_096;

/// Derives stable fake credentials for unknown users, so that the salt does not reveal which users
/// exist. The secret must be the same on all brokers and across restarts.
pub struct Decoy(hmac::Key);

/// A SCRAM exchange in which the broker has sent the salt and awaits the client's proof.
#[derive(Clone, Debug)]
pub(super) struct PendingProof {
    mechanism: ScramMechanism,
    user: String,
    credential: ScramCredential,
    exists: bool,
    header: Vec<u8>,
    first_bare: String,
    server_first: String,
    nonce: String,
    client_nonce: String,
}

impl Decoy {
    /// Creates a decoy from a secret.
    #[must_use]
    pub fn new(secret: &Secret) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA512, secret.expose()))
    }

    /// Returns a fake credential for a user. No known password matches it.
    pub(super) fn credential(&self, user: &str, mechanism: ScramMechanism) -> ScramCredential {
        let derive = |label: &str| {
            let text = format!("{label} {} {user}", mechanism.number());
            hmac::sign(&self.0, text.as_bytes()).as_ref().to_vec()
        };
        let derive_prefix = |label: &str, len| derive(label)[..len].to_vec();
        ScramCredential {
            iterations: DEFAULT_ITERATIONS,
            salt: derive_prefix("salt", SALT_LEN),
            stored_key: derive_prefix("stored key", mechanism.hash_len()),
            server_key: derive_prefix("server key", mechanism.hash_len()),
        }
    }
}

impl fmt::Debug for Decoy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[hidden]")
    }
}

impl PendingProof {
    /// Handles the first message. `stored` looks up the user's credential, and `nonce` must be
    /// random.
    pub(super) fn begin<'a>(
        mechanism: ScramMechanism,
        first: &ClientFirst<'_>,
        stored: impl FnOnce(&str) -> Option<&'a ScramCredential>,
        decoy: &Decoy,
        nonce: [u8; NONCE_LEN],
    ) -> Result<Self, LoginFailure> {
        if first
            .authorization_id
            .as_ref()
            .is_some_and(|authzid| *authzid != first.user)
        {
            return Err(LoginFailure::AuthzidMismatch);
        }
        let fake = decoy.credential(&first.user, mechanism);
        let stored = stored(&first.user);
        let exists = stored.is_some();
        let credential = stored.cloned().unwrap_or(fake);
        let nonce = format!("{}{}", first.nonce, BASE64_STANDARD.encode(nonce));
        let salt = BASE64_STANDARD.encode(&credential.salt);
        Ok(Self {
            mechanism,
            user: first.user.clone(),
            exists,
            header: first.header.as_bytes().to_vec(),
            first_bare: first.bare.to_owned(),
            server_first: format!("r={nonce},s={salt},i={}", credential.iterations),
            credential,
            nonce,
            client_nonce: first.nonce.to_owned(),
        })
    }

    /// Handles the first message of a delegation token. No proof is valid until the credential is replaced.
    pub(super) fn for_token(
        mechanism: ScramMechanism,
        first: &ClientFirst<'_>,
        decoy: &Decoy,
        nonce: [u8; NONCE_LEN],
    ) -> Result<Self, LoginFailure> {
        // With the salt of an unknown user, comparing two challenges would reveal which users
        // exist. No user name contains a NUL.
        let placeholder = ScramCredential {
            iterations: TOKEN_ITERATIONS,
            ..decoy.credential(&format!("\0{}", first.user), mechanism)
        };
        let result = Self::begin(mechanism, first, |_| Some(&placeholder), decoy, nonce)?;
        Ok(Self {
            exists: false,
            ..result
        })
    }

    /// Replaces the header that the client must repeat in its final message.
    pub(super) fn with_channel_binding(self, header: Vec<u8>) -> Self {
        Self { header, ..self }
    }

    /// Returns the same exchange for a user with this password. Without a password no proof is
    /// valid, but the time is the same. This runs PBKDF2.
    pub(super) fn with_password(&self, password: Option<&Secret>) -> Self {
        let rounds = NonZeroU32::new(self.credential.iterations).unwrap_or(NonZeroU32::MIN);
        let secret = password.cloned().unwrap_or_default();
        Self {
            credential: from_password(self.mechanism, &secret, &self.credential.salt, rounds),
            exists: password.is_some(),
            ..self.clone()
        }
    }

    /// Returns the same exchange with a credential that was derived from its salt.
    pub(super) fn with_credential(&self, credential: ScramCredential) -> Self {
        Self {
            credential,
            exists: true,
            ..self.clone()
        }
    }

    pub(super) fn credential(&self) -> &ScramCredential {
        &self.credential
    }

    /// Returns the challenge to send to the client.
    pub(super) fn challenge(&self) -> &[u8] {
        self.server_first.as_bytes()
    }

    pub(super) fn user(&self) -> &str {
        &self.user
    }

    /// Fails if the user was deleted or its password changed since the exchange began.
    pub(super) fn check_still_valid(&self, users: &Cluster) -> Result<(), LoginFailure> {
        let stored = users.credential(&self.user, self.mechanism);
        match stored == Some(&self.credential) {
            true => Ok(()),
            false => Err(LoginFailure::invalid_credentials(stored.is_some())),
        }
    }

    /// Verifies the final message and returns the server signature, which authenticates the broker.
    pub(super) fn finish(&self, message: &[u8]) -> Result<Vec<u8>, LoginFailure> {
        let last = ClientFinal::parse(message)?;
        if last.header != self.header {
            return Err(LoginFailure::Malformed(
                "the header of the first message in c=",
            ));
        }
        // Compare the whole nonce; Kafka compared only its end (CVE-2024-56128). librdkafka before
        // 2.6.1 sends its own part twice.
        let repeated = last.nonce.strip_prefix(self.client_nonce.as_str());
        if last.nonce != self.nonce && repeated != Some(self.nonce.as_str()) {
            return Err(LoginFailure::Nonce);
        }
        let functions = HashFunctions::for_mechanism(self.mechanism);
        let (first, server_first, last_bare) =
            (&self.first_bare, &self.server_first, last.without_proof);
        let messages = format!("{first},{server_first},{last_bare}");
        let messages = messages.as_bytes();
        let stored_key = &self.credential.stored_key;
        let signature = functions.hmac(stored_key, messages);
        if last.proof.len() != signature.len() {
            return Err(LoginFailure::Malformed("a proof as long as the hash"));
        }
        let client_key = signature.iter().zip(&last.proof);
        let client_key = Secret::new(client_key.map(|(byte, other)| byte ^ other).collect());
        let is_proven = functions.hash(client_key.expose()).ct_eq(stored_key);
        if !bool::from(is_proven & Choice::from(u8::from(self.exists))) {
            return Err(LoginFailure::invalid_credentials(self.exists));
        }
        let proof = functions.hmac(&self.credential.server_key, messages);
        Ok(format!("v={}", BASE64_STANDARD.encode(proof)).into_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A test vector from an RFC or another implementation.
    struct TestVector {
        mechanism: ScramMechanism,
        first: &'static str,
        salt: &'static str,
        nonces: &'static str,
        last: &'static str,
        response: &'static str,
    }

    /// RFC 7677, section 3.
    const SHA_256: TestVector = TestVector {
        mechanism: ScramMechanism::Sha256,
        first: "n,,n=user,r=rOprNGfwEbeRWgbNEkqO",
        salt: "W22ZaJ0SNY7soEsUEjb6gQ==",
        nonces: "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0",
        last: "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
        response: "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=",
    };

    /// The same exchange with SHA-512, computed with Python's `hashlib`.
    const SHA_512: TestVector = TestVector {
        mechanism: ScramMechanism::Sha512,
        last: "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=gMGXRcevScNtxZ6/8lQYpGtnsNAc3mGcmNomv+xnoOMw+3R2xNJdMNnzMlTN8PPC6wdp6dybEmDYXYTxwnYPJQ==",
        response: "v=ZQnYEgWQMFmmsM8aQMF0nDDCy/AgCzkwk8CmMZYcMg0vSVlKDanekLtifDSeVGT4+5ZxXnJq199RVG2rR7N7Zw==",
        ..SHA_256
    };

    fn pending_proof(vector: &TestVector, exists: bool) -> PendingProof {
        let salt = BASE64_STANDARD.decode(vector.salt).unwrap();
        let rounds = NonZeroU32::new(4_096).unwrap();
        let password = Secret::from("pencil".to_owned());
        let credential = from_password(vector.mechanism, &password, &salt, rounds);
        let first = ClientFirst::parse(vector.first.as_bytes()).unwrap();
        PendingProof {
            mechanism: vector.mechanism,
            user: first.user.clone(),
            credential,
            exists,
            header: first.header.as_bytes().to_vec(),
            first_bare: first.bare.to_owned(),
            server_first: format!("r={},s={},i=4096", vector.nonces, vector.salt),
            nonce: vector.nonces.to_owned(),
            client_nonce: first.nonce.to_owned(),
        }
    }

    #[test]
    fn the_rfc_7677_example_passes() {
        for vector in [SHA_256, SHA_512] {
            let response = pending_proof(&vector, true)
                .finish(vector.last.as_bytes())
                .unwrap();
            assert_eq!(String::from_utf8(response).unwrap(), vector.response);
        }
    }

    /// The final message has the client's nonce twice. The proof was computed with Python's
    /// `hashlib`.
    #[test]
    fn an_old_librdkafka_logs_in() {
        let last = "c=biws,r=rOprNGfwEbeRWgbNEkqOrOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=1Y75+q7XaCGJj/r6vyQWwoNxSzV5ksS8xhp5Lqyriec=";
        let response = pending_proof(&SHA_256, true)
            .finish(last.as_bytes())
            .unwrap();
        let expected = "v=3svB0h5EwFJ/+WVn2GpJ5uBzW8HEv9nm1rcYAhYlm0A=";
        assert_eq!(String::from_utf8(response).unwrap(), expected);
    }

    /// RFC 5802, section 5, computed by the same steps with ring's SHA-1, which nothing else uses.
    #[test]
    fn the_rfc_5802_example_passes() {
        let sha1 = |key: &[u8], message: &[u8]| {
            let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key);
            hmac::sign(&key, message).as_ref().to_vec()
        };
        let salt = BASE64_STANDARD.decode("QSXCR+Q6sek8bf92").unwrap();
        let mut salted = [0; 20];
        let rounds = NonZeroU32::new(4_096).unwrap();
        let algorithm = ring::pbkdf2::PBKDF2_HMAC_SHA1;
        ring::pbkdf2::derive(algorithm, rounds, &salt, b"pencil", &mut salted);
        let nonces = "fyko+d2lbbFgONRv9qkxdawL3rfcNHYJY1ZVvWVs7j";
        let messages = format!(
            "n=user,r=fyko+d2lbbFgONRv9qkxdawL,r={nonces},s=QSXCR+Q6sek8bf92,i=4096,c=biws,r={nonces}"
        );
        let server_key = sha1(&salted, b"Server Key");
        let signature = sha1(&server_key, messages.as_bytes());
        assert_eq!(
            BASE64_STANDARD.encode(signature),
            "rmF9pqV8S7suAoZWja4dJRkFsKQ="
        );
    }

    #[test]
    fn every_field_of_the_final_message_is_verified() {
        let pending = pending_proof(&SHA_256, true);
        let finish = |from: &str, to: &str| {
            let message = SHA_256.last.replace(from, to);
            assert_ne!(message, SHA_256.last);
            pending.finish(message.as_bytes()).unwrap_err()
        };
        // Nonces in which only the end or only the beginning is correct.
        assert_eq!(finish("r=rOpr", "r=xOpr"), LoginFailure::Nonce);
        assert_eq!(finish("r=rOprNGfwEbeRWgbNEkqO", "r="), LoginFailure::Nonce);
        assert_eq!(finish("$k0", "$k1"), LoginFailure::Nonce);
        assert_eq!(finish("p=dHz", "p=dHy"), LoginFailure::WrongPassword);
        assert!(matches!(
            finish("c=biws", "c=eSws"),
            LoginFailure::Malformed(_)
        ));
        assert!(matches!(
            finish("AndVQ=", "AndA=="),
            LoginFailure::Malformed(_)
        ));
        let other = pending.finish(SHA_256.last.replace(",p=", ",x=1,p=").as_bytes());
        assert_eq!(other, Err(LoginFailure::WrongPassword));
    }

    #[test]
    fn an_unknown_user_fails_at_the_proof_with_a_stable_salt() {
        let proof = pending_proof(&SHA_256, false).finish(SHA_256.last.as_bytes());
        assert_eq!(proof, Err(LoginFailure::UnknownUser));
        let decoy = Decoy::new(&Secret::from("of the cluster".to_owned()));
        let same_decoy = Decoy::new(&Secret::from("of the cluster".to_owned()));
        let (short, long) = (ScramMechanism::Sha256, ScramMechanism::Sha512);
        let fake = decoy.credential("unknown", short);
        assert_eq!(fake, same_decoy.credential("unknown", short));
        assert_ne!(fake.salt, decoy.credential("nobodz", short).salt);
        assert_ne!(fake.salt, decoy.credential("unknown", long).salt);
        assert_eq!(decoy.credential("unknown", long).stored_key.len(), 64);
    }
}
