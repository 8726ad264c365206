//! The public keys of an issuer (RFC 7517, RFC 7518, RFC 8037).

use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use p521::ecdsa::signature::Verifier as _;
use ring::signature::{
    self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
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
    /// RSA with SHA-384 and PKCS #1 padding.
    Rs384,
    /// RSA with SHA-512 and PKCS #1 padding.
    Rs512,
    /// RSA with SHA-256 and PSS padding.
    Ps256,
    /// RSA with SHA-384 and PSS padding.
    Ps384,
    /// RSA with SHA-512 and PSS padding.
    Ps512,
    /// ECDSA on P-256 with SHA-256.
    Es256,
    /// ECDSA on P-384 with SHA-384.
    Es384,
    /// ECDSA on P-521 with SHA-512.
    Es512,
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
    #[error("a key set must be JSON with a list `keys`, as served at the provider's `jwks_uri`")]
    Malformed,
    /// The set has too many keys.
    #[error("a key set may have at most {MAX_KEYS} keys")]
    TooMany,
    /// No key can verify a token.
    #[error("the key set has no signing key of type RSA, P-256, P-384, P-521 or Ed25519")]
    NoneUsable,
}

/// A public key for verifying signatures.
#[derive(Clone)]
pub(super) struct Key {
    id: Option<String>,
    /// The algorithm that the issuer restricts the key to, if any.
    required_algorithm: Option<Algorithm>,
    material: Material,
}

#[derive(Clone)]
enum Material {
    Rsa { modulus: Vec<u8>, exponent: Vec<u8> },
    P256(Vec<u8>),
    P384(Vec<u8>),
    P521(Vec<u8>),
    Ed25519(Vec<u8>),
}

impl Algorithm {
    const ALL: [Self; 10] = [
        Self::Rs256,
        Self::Rs384,
        Self::Rs512,
        Self::Ps256,
        Self::Ps384,
        Self::Ps512,
        Self::Es256,
        Self::Es384,
        Self::Es512,
        Self::EdDsa,
    ];

    /// Returns the algorithm's name in tokens.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Rs256 => "RS256",
            Self::Rs384 => "RS384",
            Self::Rs512 => "RS512",
            Self::Ps256 => "PS256",
            Self::Ps384 => "PS384",
            Self::Ps512 => "PS512",
            Self::Es256 => "ES256",
            Self::Es384 => "ES384",
            Self::Es512 => "ES512",
            Self::EdDsa => "EdDSA",
        }
    }

    /// Returns the algorithm with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|algorithm| algorithm.name() == name)
    }

    /// Returns the padding and hash function, or `None` if the algorithm does not use RSA.
    fn rsa(self) -> Option<&'static RsaParameters> {
        match self {
            Self::Rs256 => Some(&signature::RSA_PKCS1_2048_8192_SHA256),
            Self::Rs384 => Some(&signature::RSA_PKCS1_2048_8192_SHA384),
            Self::Rs512 => Some(&signature::RSA_PKCS1_2048_8192_SHA512),
            Self::Ps256 => Some(&signature::RSA_PSS_2048_8192_SHA256),
            Self::Ps384 => Some(&signature::RSA_PSS_2048_8192_SHA384),
            Self::Ps512 => Some(&signature::RSA_PSS_2048_8192_SHA512),
            Self::Es256 | Self::Es384 | Self::Es512 | Self::EdDsa => None,
        }
    }
}

impl KeySet {
    /// Parses a JWKS, skipping keys for other purposes and algorithms.
    ///
    /// # Errors
    /// The set is malformed, too large or has no usable key.
    pub fn from_json(json: &[u8]) -> Result<Self, KeySetError> {
        let json = millrace_model::text::without_bom(json);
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
        let compatible = self.0.iter().filter(|key| key.supports(header.algorithm));
        match &header.key_id {
            Some(id) => {
                let mut matching = compatible.filter(|key| key.id.as_ref() == Some(id));
                matching
                    .next()
                    .ok_or_else(|| TokenError::UnknownKey(truncate_key_id(id)))
            }
            None => {
                let mut compatible = compatible;
                match (compatible.next(), compatible.next()) {
                    (Some(key), None) => Ok(key),
                    _ => Err(TokenError::UnknownKey(String::new())),
                }
            }
        }
    }
}

/// Truncates an untrusted key id for logging.
fn truncate_key_id(id: &str) -> String {
    const MAX_CHARS: usize = 100;
    id.chars().take(MAX_CHARS).collect()
}

impl Key {
    fn from_json(json: &Value) -> Option<Self> {
        let text = |name: &str| json.get(name).and_then(Value::as_str);
        let bytes = |name: &str| decode_leniently(text(name)?);
        // An uncompressed point (SEC 1, 2.3.3).
        let point = |len: usize| {
            let (x, y) = (padded(bytes("x")?, len)?, padded(bytes("y")?, len)?);
            Some([vec![4], x, y].concat())
        };
        if text("use").is_some_and(|purpose| purpose != "sig") {
            return None;
        }
        let required_algorithm = match text("alg") {
            None => None,
            Some(name) => Some(Algorithm::from_name(name)?),
        };
        let material = match (text("kty")?, text("crv")) {
            ("RSA", _) => Material::Rsa {
                modulus: without_zeros(bytes("n")?),
                exponent: without_zeros(bytes("e")?),
            },
            ("EC", Some("P-256")) => Material::P256(point(32)?),
            ("EC", Some("P-384")) => Material::P384(point(48)?),
            ("EC", Some("P-521")) => Material::P521(point(66)?),
            ("OKP", Some("Ed25519")) => Material::Ed25519(bytes("x")?),
            _ => return None,
        };
        let id = text("kid").map(str::to_owned);
        Some(Self {
            id,
            required_algorithm,
            material,
        })
    }

    fn supports(&self, algorithm: Algorithm) -> bool {
        let is_kind = match self.material {
            Material::Rsa { .. } => algorithm.rsa().is_some(),
            Material::P256(_) => algorithm == Algorithm::Es256,
            Material::P384(_) => algorithm == Algorithm::Es384,
            Material::P521(_) => algorithm == Algorithm::Es512,
            Material::Ed25519(_) => algorithm == Algorithm::EdDsa,
        };
        is_kind
            && self
                .required_algorithm
                .is_none_or(|required| required == algorithm)
    }

    /// Returns whether the signature is valid for this key. ring accepts only RSA keys of 2,048 to
    /// 8,192 bits.
    pub(super) fn verifies(
        &self,
        algorithm: Algorithm,
        message: &[u8],
        signature_bytes: &[u8],
    ) -> bool {
        let verify_with = |algorithm: &'static dyn VerificationAlgorithm, key: &[u8]| {
            let key = UnparsedPublicKey::new(algorithm, key);
            key.verify(message, signature_bytes).is_ok()
        };
        match (&self.material, algorithm) {
            (Material::Rsa { modulus, exponent }, _) => algorithm.rsa().is_some_and(|parameters| {
                let key = RsaPublicKeyComponents {
                    n: modulus,
                    e: exponent,
                };
                key.verify(parameters, message, signature_bytes).is_ok()
            }),
            (Material::P256(point), Algorithm::Es256) => {
                verify_with(&signature::ECDSA_P256_SHA256_FIXED, point)
            }
            (Material::P384(point), Algorithm::Es384) => {
                verify_with(&signature::ECDSA_P384_SHA384_FIXED, point)
            }
            (Material::P521(point), Algorithm::Es512) => {
                verify_p521(point, message, signature_bytes).is_ok()
            }
            (Material::Ed25519(key), Algorithm::EdDsa) => verify_with(&signature::ED25519, key),
            _ => false,
        }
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

/// Gives a coordinate exactly `len` bytes. Some providers omit leading zeros or add a sign byte.
fn padded(number: Vec<u8>, len: usize) -> Option<Vec<u8>> {
    let number = without_zeros(number);
    Some([vec![0; len.checked_sub(number.len())?], number].concat())
}

/// Decodes base64 in either alphabet, with or without padding, as Kafka does for keys.
fn decode_leniently(text: &str) -> Option<Vec<u8>> {
    let text = text
        .trim_end_matches('=')
        .replace('+', "-")
        .replace('/', "_");
    BASE64_URL_SAFE_NO_PAD.decode(text).ok()
}

/// Verifies an ES512 signature, which ring does not support.
fn verify_p521(
    point: &[u8],
    message: &[u8],
    signature_bytes: &[u8],
) -> Result<(), p521::ecdsa::Error> {
    let key = p521::ecdsa::VerifyingKey::from_sec1_bytes(point)?;
    key.verify(
        message,
        &p521::ecdsa::Signature::from_slice(signature_bytes)?,
    )
}
