//! The client's side of PLAIN, and of SCRAM (RFC 5802) without channel binding, as Kafka uses it.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use millrace_replication::cluster::ScramMechanism;
use ring::{digest, hmac, pbkdf2};
use zeroize::Zeroizing;

use crate::Secret;

/// Accepted SCRAM iteration counts. Fewer make the password easy to guess, and more take seconds.
const ITERATIONS: RangeInclusive<u32> = 4_096..=1_000_000;

/// A client's credentials.
#[derive(Clone, Debug)]
pub struct ClientCredentials {
    /// The hash function of SCRAM, or `None` for PLAIN.
    pub scram: Option<ScramMechanism>,
    /// The user name.
    pub user: String,
    /// The password.
    pub password: Secret,
}

/// A login in progress.
pub struct ClientLogin(Step);

enum Step {
    Challenge {
        mechanism: ScramMechanism,
        password: Secret,
        nonce: String,
        first: String,
    },
    /// The server's last message, which proves that it knows the password.
    Verifier(String),
    Done,
}

impl ClientCredentials {
    /// Returns the name of the mechanism.
    #[must_use]
    pub fn mechanism(&self) -> &'static str {
        let mechanism = self.scram.map(super::Mechanism::Scram);
        mechanism.unwrap_or(super::Mechanism::Plain).name()
    }

    /// Starts a login with an unpredictable `nonce`, and returns its first message.
    #[must_use]
    pub fn login(&self, nonce: &[u8]) -> (ClientLogin, Vec<u8>) {
        let Some(mechanism) = self.scram else {
            let fields = [b"", self.user.as_bytes(), self.password.expose()];
            return (ClientLogin(Step::Done), fields.join(&0));
        };
        let nonce = millrace_model::text::hex(nonce);
        let user = self.user.replace('=', "=3D").replace(',', "=2C");
        let first = format!("n={user},r={nonce}");
        let message = format!("n,,{first}").into();
        let step = Step::Challenge {
            mechanism,
            password: self.password.clone(),
            nonce,
            first,
        };
        (ClientLogin(step), message)
    }
}

impl ClientLogin {
    /// Returns the reply to the server's message, or `None` if the login is complete. Deriving a key
    /// takes milliseconds.
    ///
    /// # Errors
    /// The server's message is invalid.
    pub fn step(&mut self, message: &[u8]) -> Result<Option<Vec<u8>>, &'static str> {
        let message = String::from_utf8_lossy(message);
        match std::mem::replace(&mut self.0, Step::Done) {
            Step::Challenge {
                mechanism,
                password,
                nonce,
                first,
            } => {
                let (proof, verifier) = prove(mechanism, &password, &nonce, &first, &message)
                    .ok_or("the SCRAM challenge is invalid")?;
                self.0 = Step::Verifier(verifier);
                Ok(Some(proof.into()))
            }
            Step::Verifier(expected) if expected != message => {
                Err("the SCRAM server signature is invalid")
            }
            Step::Verifier(_) | Step::Done => Ok(None),
        }
    }
}

/// Returns the client's last message and the expected response.
fn prove(
    mechanism: ScramMechanism,
    password: &Secret,
    nonce: &str,
    first: &str,
    challenge: &str,
) -> Option<(String, String)> {
    let (mac, derivation) = match mechanism {
        ScramMechanism::Sha256 => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
        ScramMechanism::Sha512 => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
    };
    let field = |name| challenge.split(',').find_map(|it| it.strip_prefix(name));
    let nonces = field("r=").filter(|nonces| nonces.starts_with(nonce))?;
    let salt = BASE64_STANDARD.decode(field("s=")?).ok()?;
    let iterations = field("i=")?.parse::<NonZeroU32>().ok();
    let iterations = iterations.filter(|count| ITERATIONS.contains(&count.get()))?;

    let sign = |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(mac, key), text.as_bytes());
    let mut salted = Zeroizing::new(vec![0; mac.digest_algorithm().output_len()]);
    pbkdf2::derive(
        derivation,
        iterations,
        &salt,
        password.expose(),
        &mut salted,
    );
    let last = format!("c=biws,r={nonces}");
    let transcript = format!("{first},{challenge},{last}");
    let client_key = sign(&salted, "Client Key");
    let stored_key = digest::digest(mac.digest_algorithm(), client_key.as_ref());
    let signature = sign(stored_key.as_ref(), &transcript);
    let pairs = client_key.as_ref().iter().zip(signature.as_ref());
    let proof = BASE64_STANDARD.encode(pairs.map(|(a, b)| a ^ b).collect::<Vec<_>>());
    let verifier = sign(sign(&salted, "Server Key").as_ref(), &transcript);
    let verifier = BASE64_STANDARD.encode(verifier);
    Some((format!("{last},p={proof}"), format!("v={verifier}")))
}
