//! The public keys of an issuer (RFC 7517, RFC 7518, RFC 8037).

use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde_json::Value;

use super::TokenError;
use super::claims::Header;

/// Maximum keys in a set. Providers have two or three, or at worst one per tenant.
pub const MAX_KEYS: usize = 100;

/// A supported signature algorithm. `none` and shared-secret algorithms are deliberately excluded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algorithm {
    /// RSA with SHA-256 and PKCS #1 padding.
    Rs256,
    /// RSA with SHA-256 and PSS padding.
    Ps256,
    /// ECDSA on P-256 with SHA-256.
    Es256,
    /// Ed25519.
    EdDsa,
}

/// The current keys of an issuer.
#[derive(Clone, Debug, Default)]
pub struct KeySet(Vec<Key>);

/// An error in parsing a key set.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeySetError {
    /// The text is not JSON with a `keys` list.
    #[error("a key set must be JSON with a list `keys`")]
    Malformed,
    /// The set has too many keys.
    #[error("a key set may have at most {MAX_KEYS} keys")]
    TooMany,
    /// No key can verify a token.
    #[error("the key set has no key for RS256, PS256, ES256 or EdDSA")]
    NoneUsable,
}

/// A public key for verifying signatures.
#[derive(Clone)]
pub(super) struct Key {
    id: Option<String>,
    /// The algorithm that the issuer restricts the key to, if any.
    only: Option<Algorithm>,
    material: Material,
}

#[derive(Clone)]
enum Material {
    Rsa { modulus: Vec<u8>, exponent: Vec<u8> },
    P256(Vec<u8>),
    Ed25519(Vec<u8>),
}

impl Algorithm {
    /// Returns the algorithm's name in tokens.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Rs256 => "RS256",
            Self::Ps256 => "PS256",
            Self::Es256 => "ES256",
            Self::EdDsa => "EdDSA",
        }
    }

    /// Returns the algorithm with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let all = [Self::Rs256, Self::Ps256, Self::Es256, Self::EdDsa];
        all.into_iter().find(|known| known.name() == name)
    }
}

impl KeySet {
    /// Parses a JWKS, skipping keys for other purposes and algorithms.
    ///
    /// # Errors
    /// The set is malformed, too large or has no usable key.
    pub fn from_json(json: &[u8]) -> Result<Self, KeySetError> {
        let set: Value = serde_json::from_slice(json).map_err(|_| KeySetError::Malformed)?;
        let keys = set.get("keys").and_then(Value::as_array);
        let keys = keys.ok_or(KeySetError::Malformed)?;
        if keys.len() > MAX_KEYS {
            return Err(KeySetError::TooMany);
        }
        let keys: Vec<Key> = keys.iter().filter_map(Key::from_json).collect();
        match keys.is_empty() {
            true => Err(KeySetError::NoneUsable),
            false => Ok(Self(keys)),
        }
    }

    /// Returns the key that the header names. The key id may be omitted if only one key fits the
    /// algorithm.
    pub(super) fn find(&self, header: &Header) -> Result<&Key, TokenError> {
        let fitting = self.0.iter().filter(|key| key.fits(header.algorithm));
        match &header.key_id {
            Some(id) => {
                let mut named = fitting.filter(|key| key.id.as_ref() == Some(id));
                named
                    .next()
                    .ok_or_else(|| TokenError::UnknownKey(short(id)))
            }
            None => {
                let mut fitting = fitting;
                match (fitting.next(), fitting.next()) {
                    (Some(key), None) => Ok(key),
                    _ => Err(TokenError::UnknownKey(String::new())),
                }
            }
        }
    }
}

/// Truncates an untrusted key id for logging.
fn short(id: &str) -> String {
    const MAX_CHARS: usize = 100;
    id.chars().take(MAX_CHARS).collect()
}

impl Key {
    fn from_json(json: &Value) -> Option<Self> {
        let text = |name: &str| json.get(name).and_then(Value::as_str);
        let bytes = |name: &str| BASE64_URL_SAFE_NO_PAD.decode(text(name)?).ok();
        if text("use").is_some_and(|purpose| purpose != "sig") {
            return None;
        }
        let only = match text("alg") {
            None => None,
            Some(name) => Some(Algorithm::from_name(name)?),
        };
        let material = match (text("kty")?, text("crv")) {
            ("RSA", _) => Material::Rsa {
                modulus: without_zeros(bytes("n")?),
                exponent: without_zeros(bytes("e")?),
            },
            ("EC", Some("P-256")) => {
                let (x, y) = (bytes("x")?, bytes("y")?);
                (x.len() == 32 && y.len() == 32).then_some(())?;
                // An uncompressed point (SEC 1, 2.3.3).
                Material::P256([&[4], x.as_slice(), y.as_slice()].concat())
            }
            ("OKP", Some("Ed25519")) => Material::Ed25519(bytes("x")?),
            _ => return None,
        };
        let id = text("kid").map(str::to_owned);
        Some(Self { id, only, material })
    }

    fn fits(&self, algorithm: Algorithm) -> bool {
        let is_kind = matches!(
            (&self.material, algorithm),
            (Material::Rsa { .. }, Algorithm::Rs256 | Algorithm::Ps256)
                | (Material::P256(_), Algorithm::Es256)
                | (Material::Ed25519(_), Algorithm::EdDsa)
        );
        is_kind && self.only.is_none_or(|only| only == algorithm)
    }

    /// Returns whether the signature is valid for this key. ring accepts only RSA keys of 2,048 to
    /// 8,192 bits.
    pub(super) fn verifies(&self, algorithm: Algorithm, message: &[u8], signed: &[u8]) -> bool {
        let with = |algorithm: &'static dyn VerificationAlgorithm, key: &[u8]| {
            UnparsedPublicKey::new(algorithm, key).verify(message, signed)
        };
        let verified = match (&self.material, algorithm) {
            (Material::Rsa { modulus, exponent }, Algorithm::Rs256 | Algorithm::Ps256) => {
                let parameters = match algorithm {
                    Algorithm::Ps256 => &signature::RSA_PSS_2048_8192_SHA256,
                    _ => &signature::RSA_PKCS1_2048_8192_SHA256,
                };
                let (n, e) = (modulus, exponent);
                RsaPublicKeyComponents { n, e }.verify(parameters, message, signed)
            }
            (Material::P256(point), Algorithm::Es256) => {
                with(&signature::ECDSA_P256_SHA256_FIXED, point)
            }
            (Material::Ed25519(key), Algorithm::EdDsa) => with(&signature::ED25519, key),
            _ => return false,
        };
        verified.is_ok()
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({:?})", self.id)
    }
}

/// Strips leading zeros, which some providers add and ring rejects.
fn without_zeros(number: Vec<u8>) -> Vec<u8> {
    let zeros = number.iter().take_while(|byte| **byte == 0).count();
    number[zeros..].to_vec()
}
