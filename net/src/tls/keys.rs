//! Private keys as signers, and the types of public keys.

use std::fmt;
use std::sync::Arc;

use der::Decode as _;
use der::asn1::{ObjectIdentifier, UintRef};
use p521::ecdsa::signature::Signer as _;
use p521::pkcs8::SubjectPublicKeyInfoRef;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{SignatureAlgorithm, SignatureScheme};
use rustls_pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};

const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
const RSA_PSS: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.10");
const DSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10040.4.1");
const EC: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
const ED25519: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.101.112");
const ED448: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.101.113");

const CURVES: [(ObjectIdentifier, &str); 3] = [
    (ObjectIdentifier::new_unwrap("1.2.840.10045.3.1.7"), "P-256"),
    (ObjectIdentifier::new_unwrap("1.3.132.0.34"), "P-384"),
    (ObjectIdentifier::new_unwrap("1.3.132.0.35"), "P-521"),
];

/// Returns the signer for a key, or `None` if the key is malformed or not supported.
pub(super) fn signing_key(key: &PrivateKeyDer<'_>) -> Option<Arc<dyn SigningKey>> {
    if let Ok(signer) = any_supported_type(key) {
        return Some(signer);
    }
    let der = key.secret_der();
    // Java stores an EC key without its public key, which ring requires. Encoding adds it.
    let completed = p256::SecretKey::from_der(der)
        .map(|key| key.to_sec1_der())
        .or_else(|_| p384::SecretKey::from_der(der).map(|key| key.to_sec1_der()));
    if let Ok(Ok(completed)) = completed {
        return any_supported_type(&PrivateKeyDer::Sec1(completed.as_slice().into())).ok();
    }
    let key = p521::SecretKey::from_der(der).ok()?;
    Some(Arc::new(P521Key(key.into())))
}

/// A key on the curve P-521, which ring lacks.
#[derive(Clone, Debug)]
struct P521Key(p521::ecdsa::SigningKey);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let signer = || Box::new(self.clone()) as Box<dyn Signer>;
        offered.contains(&self.scheme()).then(signer)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let point = self.0.verifying_key().to_sec1_point(false);
        Some(public_key_to_spki(&alg_id::ECDSA_P521, point.as_bytes()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        let signature: Result<p521::ecdsa::DerSignature, _> = self.0.try_sign(message);
        let signature = signature.map_err(|error| rustls::Error::General(error.to_string()))?;
        Ok(signature.as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}

/// The type of a public key. It is displayed with an article, for messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyType {
    Rsa { bits: usize },
    Ec { curve: &'static str },
    Ed25519,
    Unsupported(&'static str),
}

impl KeyType {
    /// Classifies a DER-encoded `SubjectPublicKeyInfo`.
    pub(super) fn from_public_key(public_key: &[u8]) -> Self {
        Self::parse(public_key).unwrap_or(Self::Unsupported("a key of an unknown type"))
    }

    fn parse(public_key: &[u8]) -> Option<Self> {
        let info = SubjectPublicKeyInfoRef::from_der(public_key).ok()?;
        Some(match info.algorithm.oid {
            RSA => {
                let numbers = Vec::<UintRef<'_>>::from_der(info.subject_public_key.raw_bytes());
                let bits = numbers.ok()?.first()?.as_bytes().len() * 8;
                Self::Rsa { bits }
            }
            EC => {
                let curve_oid = info.algorithm.parameters_oid().ok();
                match CURVES.into_iter().find(|(id, _)| Some(*id) == curve_oid) {
                    Some((_, curve)) => Self::Ec { curve },
                    None => Self::Unsupported("an EC key on an unsupported curve"),
                }
            }
            ED25519 => Self::Ed25519,
            RSA_PSS => Self::Unsupported("an RSASSA-PSS key"),
            DSA => Self::Unsupported("a DSA key"),
            ED448 => Self::Unsupported("an Ed448 key"),
            _ => return None,
        })
    }

    /// Returns whether the broker can verify signatures of such a key.
    pub(super) fn is_verifiable(self) -> bool {
        match self {
            Self::Rsa { bits } => (2048..=8192).contains(&bits),
            Self::Ec { .. } | Self::Ed25519 => true,
            Self::Unsupported(_) => false,
        }
    }
}

impl fmt::Display for KeyType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rsa { bits } => write!(f, "an RSA key of {bits} bits"),
            Self::Ec { curve } => write!(f, "an EC key on {curve}"),
            Self::Ed25519 => f.write_str("an Ed25519 key"),
            Self::Unsupported(name) => f.write_str(name),
        }
    }
}
