//! Collects the keys and certificates of a PKCS12 store (RFC 7292), which the `pkcs12` crate
//! decodes.

use der::asn1::{Any, AnyRef, BmpString, ObjectIdentifier, OctetString};
use der::{Decode as _, ErrorKind};
use millrace_security::certificate::Certificate;
use pkcs12::cms::content_info::ContentInfo;
use pkcs12::cms::encrypted_data::EncryptedData;
use pkcs12::kdf::{Pkcs12KeyType, derive_key};
use pkcs12::{CertBag, MacData, Pfx, SafeBag};
use ring::hmac;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use sha1::Sha1;
use sha2::{Sha256, Sha384, Sha512};

use super::encryption::{check_iterations, decrypt, pkcs12_passwords};
use super::{KeyEntry, Store, StoreError, StoredKey};

const DATA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.7.1");
const ENCRYPTED_DATA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.7.6");

const FRIENDLY_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.9.20");
const LOCAL_KEY_ID: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.9.21");
/// Java marks a trusted certificate with this attribute.
const TRUSTED_USAGE: ObjectIdentifier =
    ObjectIdentifier::new_unwrap("2.16.840.1.113894.746875.1.1");

const SHA1: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.14.3.2.26");
const SHA256: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.16.840.1.101.3.4.2.1");
const SHA384: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.16.840.1.101.3.4.2.2");
const SHA512: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.16.840.1.101.3.4.2.3");

/// A certificate with the attributes of its bag.
struct StoredCertificate {
    der: CertificateDer<'static>,
    key_id: Option<Any>,
    is_trusted: bool,
}

pub(super) fn parse(bytes: &[u8], password: Option<&str>) -> Result<Store, StoreError> {
    let (mut keys, mut certificates) = (Vec::new(), Vec::new());
    for bag in bags(bytes, password)? {
        // The value is wrapped in an explicit tag.
        let value = AnyRef::from_der(&bag.bag_value)?.value().to_vec();
        match bag.bag_id {
            pkcs12::PKCS_12_KEY_BAG_OID => {
                keys.push((StoredKey::Plain(PrivateKeyDer::Pkcs8(value.into())), bag));
            }
            pkcs12::PKCS_12_PKCS8_KEY_BAG_OID => keys.push((StoredKey::Encrypted(value), bag)),
            pkcs12::PKCS_12_CERT_BAG_OID => {
                let der = CertBag::from_der(&value)?.cert_value.as_bytes().to_vec();
                certificates.push(StoredCertificate {
                    der: der.into(),
                    key_id: attribute(&bag, LOCAL_KEY_ID).cloned(),
                    is_trusted: attribute(&bag, TRUSTED_USAGE).is_some(),
                });
            }
            _ => {}
        }
    }
    // OpenSSL marks no certificate as trusted, but a store without keys has no other purpose.
    let trusts_all = keys.is_empty() && !certificates.iter().any(|it| it.is_trusted);
    let trusted = certificates.iter().filter(|it| trusts_all || it.is_trusted);
    let entry = |(key, bag): (StoredKey, SafeBag)| KeyEntry {
        alias: alias(&bag).unwrap_or_default(),
        key,
        chain: chain(attribute(&bag, LOCAL_KEY_ID), &certificates),
    };
    Ok(Store {
        keys: keys.into_iter().map(entry).collect(),
        trusted: trusted.map(|it| it.der.clone()).collect(),
    })
}

/// Checks the integrity of the store, and returns its decrypted bags.
fn bags(bytes: &[u8], password: Option<&str>) -> Result<Vec<SafeBag>, StoreError> {
    let pfx = Pfx::from_der(bytes).map_err(|error| match error.kind() {
        ErrorKind::IndefiniteLength => StoreError::Unsupported("BER encoding".to_owned()),
        _ => error.into(),
    })?;
    let content = contents(&pfx.auth_safe, password)?;
    if let (Some(mac), Some(password)) = (&pfx.mac_data, password) {
        check_mac(mac, password, &content)?;
    }
    let mut bags = Vec::new();
    for part in Vec::<ContentInfo>::from_der(&content)? {
        bags.extend(Vec::<SafeBag>::from_der(&contents(&part, password)?)?);
    }
    Ok(bags)
}

fn contents(info: &ContentInfo, password: Option<&str>) -> Result<Vec<u8>, StoreError> {
    match info.content_type {
        DATA => Ok(info.content.decode_as::<OctetString>()?.as_bytes().to_vec()),
        ENCRYPTED_DATA => {
            let info = info.content.decode_as::<EncryptedData>()?.enc_content_info;
            let encrypted = info.encrypted_content.as_ref();
            decrypt(
                info.content_enc_alg.oid,
                info.content_enc_alg.parameters.as_ref(),
                encrypted.map(OctetString::as_bytes).unwrap_or_default(),
                password.unwrap_or_default(),
            )
        }
        other => Err(StoreError::Unsupported(format!("the content type {other}"))),
    }
}

fn check_mac(mac: &MacData, password: &str, content: &[u8]) -> Result<(), StoreError> {
    type Derive = fn(&[u8], &[u8], Pkcs12KeyType, i32, usize) -> der::Result<Vec<u8>>;
    let (derive, algorithm): (Derive, _) = match mac.mac.algorithm.oid {
        SHA1 => (derive_key::<Sha1>, hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY),
        SHA256 => (derive_key::<Sha256>, hmac::HMAC_SHA256),
        SHA384 => (derive_key::<Sha384>, hmac::HMAC_SHA384),
        SHA512 => (derive_key::<Sha512>, hmac::HMAC_SHA512),
        other => {
            return Err(StoreError::Unsupported(format!(
                "the MAC algorithm {other}"
            )));
        }
    };
    check_iterations(mac.iterations.into())?;
    let (salt, len) = (
        mac.mac_salt.as_bytes(),
        algorithm.digest_algorithm().output_len(),
    );
    for password in pkcs12_passwords(password) {
        let key = derive(&password, salt, Pkcs12KeyType::Mac, mac.iterations, len)?;
        let key = hmac::Key::new(algorithm, &key);
        if hmac::verify(&key, content, mac.mac.digest.as_bytes()).is_ok() {
            return Ok(());
        }
    }
    Err(StoreError::Password)
}

fn attribute(bag: &SafeBag, id: ObjectIdentifier) -> Option<&Any> {
    let mut attributes = bag.bag_attributes.as_ref()?.iter();
    attributes.find(|it| it.oid == id)?.values.iter().next()
}

fn alias(bag: &SafeBag) -> Option<String> {
    let name: BmpString = attribute(bag, FRIENDLY_NAME)?.decode_as().ok()?;
    Some(name.to_string())
}

/// Returns the certificate of the key with this id, followed by its issuers. A store does not keep
/// them in order.
fn chain(key_id: Option<&Any>, certificates: &[StoredCertificate]) -> Vec<CertificateDer<'static>> {
    let leaf = certificates
        .iter()
        .find(|it| key_id.is_some() && it.key_id.as_ref() == key_id);
    let mut next = leaf.or_else(|| certificates.iter().find(|it| !it.is_trusted));
    let mut chain = Vec::new();
    while let Some(current) = next.filter(|it| !chain.contains(&it.der)) {
        chain.push(current.der.clone());
        next = issuer(current, certificates);
    }
    chain
}

fn issuer<'a>(
    certificate: &StoredCertificate,
    certificates: &'a [StoredCertificate],
) -> Option<&'a StoredCertificate> {
    let certificate = Certificate::parse(&certificate.der).ok()?;
    if certificate.issuer() == certificate.subject() {
        return None;
    }
    let issuers = certificates.iter().filter(|other| {
        Certificate::parse(&other.der).is_ok_and(|other| other.subject() == certificate.issuer())
    });
    // A trusted entry with the same name may be an earlier certificate of the CA.
    issuers.min_by_key(|it| it.is_trusted)
}
