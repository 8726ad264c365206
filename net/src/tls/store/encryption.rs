//! Password-based decryption of private keys and of PKCS12 contents: PBES2 and PBES1 (RFC 8018),
//! the schemes of PKCS #12 (RFC 7292, appendix C), and that of JKS.
//!
//! Most of these ciphers are obsolete. They only read existing files and never protect a
//! connection.

use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt as _, KeyInit, KeyIvInit as _};
use der::asn1::{Any, AnyRef, ObjectIdentifier};
use der::{Decode as _, ErrorKind, Tag, Tagged as _};
use des::{Des, TdesEde2, TdesEde3};
use md5::{Digest as _, Md5};
use pkcs5::pbes2::{self, Kdf};
use pkcs12::kdf::{Pkcs12KeyType, derive_key};
use pkcs12::pbe_params::{EncryptedPrivateKeyInfo, Pkcs12PbeParams};
use rc2::Rc2;
use rc4::{Rc4, StreamCipher as _};
use sha1::Sha1;
use zeroize::Zeroizing;

use super::{StoreError, jks};

const JKS_PROTECTOR: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.4.1.42.2.17.1.1");
const PBES1_MD5_DES: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.5.3");

/// Maximum iterations of a key derivation, as in Java. A damaged count must not stall the start.
const MAX_ITERATIONS: i64 = 5_000_000;

/// Bytes in a block of DES and RC2.
const BLOCK_LEN: usize = 8;

/// Decrypts with a key and an initialization vector. `None` means that the padding is invalid.
type Cipher = fn(key: &[u8], iv: &[u8], encrypted: &[u8]) -> Option<Vec<u8>>;

/// Decrypts a PKCS #8 `EncryptedPrivateKeyInfo`.
pub(super) fn decrypt_key(der: &[u8], password: &str) -> Result<Vec<u8>, StoreError> {
    let info = EncryptedPrivateKeyInfo::from_der(der)?;
    let algorithm = &info.encryption_algorithm;
    let encrypted = info.encrypted_data.as_bytes();
    decrypt(
        algorithm.oid,
        algorithm.parameters.as_ref(),
        encrypted,
        password,
    )
}

/// Decrypts a DER-encoded sequence.
pub(super) fn decrypt(
    scheme: ObjectIdentifier,
    parameters: Option<&Any>,
    encrypted: &[u8],
    password: &str,
) -> Result<Vec<u8>, StoreError> {
    let null = Any::null();
    let parameters = parameters.unwrap_or(&null);
    let plain = match scheme {
        JKS_PROTECTOR => jks::unprotect(encrypted, password),
        pbes2::PBES2_OID => decrypt_pbes2(parameters, encrypted, password)?,
        PBES1_MD5_DES => decrypt_pbes1(parameters, encrypted, password)?,
        _ => decrypt_pkcs12(scheme, parameters, encrypted, password)?,
    };
    let plain = plain.filter(|plain| is_sequence(plain));
    plain.ok_or(StoreError::Password)
}

/// Returns whether the bytes are one DER-encoded sequence. Padding alone would let one wrong
/// password in 256 pass.
fn is_sequence(bytes: &[u8]) -> bool {
    AnyRef::from_der(bytes).is_ok_and(|any| any.tag() == Tag::Sequence)
}

fn decrypt_pbes2(
    parameters: &Any,
    encrypted: &[u8],
    password: &str,
) -> Result<Option<Vec<u8>>, StoreError> {
    let parameters = parameters.decode_as::<pbes2::Parameters>();
    let parameters = parameters.map_err(|error| match error.kind() {
        ErrorKind::OidUnknown { oid } => unsupported(oid),
        _ => error.into(),
    })?;
    // Java does not support scrypt either, and its parameters can demand any amount of memory.
    let Kdf::Pbkdf2(derivation) = &parameters.kdf else {
        return Err(StoreError::Unsupported("scrypt".to_owned()));
    };
    check_iterations(derivation.iteration_count.into())?;
    Ok(parameters.decrypt(password, encrypted).ok())
}

/// `PBEWithMD5AndDES`, the default of `openssl pkcs8 -topk8` before OpenSSL 1.1.
fn decrypt_pbes1(
    parameters: &Any,
    encrypted: &[u8],
    password: &str,
) -> Result<Option<Vec<u8>>, StoreError> {
    let Pkcs12PbeParams { salt, iterations } = parameters.decode_as::<Pkcs12PbeParams>()?;
    check_iterations(iterations.into())?;
    let first = Md5::new().chain_update(password);
    let mut digest = first.chain_update(salt.as_bytes()).finalize();
    for _ in 1..iterations {
        digest = Md5::digest(digest);
    }
    let (key, iv) = digest[..].split_at(BLOCK_LEN);
    Ok(cbc::<Des>(key, iv, encrypted))
}

fn decrypt_pkcs12(
    scheme: ObjectIdentifier,
    parameters: &Any,
    encrypted: &[u8],
    password: &str,
) -> Result<Option<Vec<u8>>, StoreError> {
    let (cipher, key_len): (Cipher, usize) = match scheme {
        pkcs12::PKCS_12_PBE_WITH_SHAAND3_KEY_TRIPLE_DES_CBC => (cbc::<TdesEde3>, 24),
        pkcs12::PKCS_12_PBE_WITH_SHAAND2_KEY_TRIPLE_DES_CBC => (cbc::<TdesEde2>, 16),
        pkcs12::PKCS_12_PBE_WITH_SHAAND128_BIT_RC2_CBC => (cbc::<Rc2>, 16),
        pkcs12::PKCS_12_PBEWITH_SHAAND40_BIT_RC2_CBC => (cbc::<Rc2>, 5),
        pkcs12::PKCS_12_PBE_WITH_SHAAND128_BIT_RC4 => (rc4, 16),
        pkcs12::PKCS_12_PBE_WITH_SHAAND40_BIT_RC4 => (rc4, 5),
        _ => return Err(unsupported(scheme)),
    };
    let Pkcs12PbeParams { salt, iterations } = parameters.decode_as::<Pkcs12PbeParams>()?;
    check_iterations(iterations.into())?;
    for password in pkcs12_passwords(password) {
        let derive =
            |purpose, len| derive_key::<Sha1>(&password, salt.as_bytes(), purpose, iterations, len);
        let key = Zeroizing::new(derive(Pkcs12KeyType::EncryptionKey, key_len)?);
        let plain = cipher(&key, &derive(Pkcs12KeyType::Iv, BLOCK_LEN)?, encrypted);
        if plain.as_deref().is_some_and(is_sequence) {
            return Ok(plain);
        }
    }
    Ok(None)
}

fn cbc<C: BlockCipherDecrypt + KeyInit>(
    key: &[u8],
    iv: &[u8],
    encrypted: &[u8],
) -> Option<Vec<u8>> {
    let cipher = cbc::Decryptor::<C>::new_from_slices(key, iv).ok()?;
    cipher.decrypt_padded_vec::<Pkcs7>(encrypted).ok()
}

fn rc4(key: &[u8], _iv: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
    let mut plain = encrypted.to_vec();
    Rc4::new_from_slice(key).ok()?.apply_keystream(&mut plain);
    Some(plain)
}

fn unsupported(algorithm: ObjectIdentifier) -> StoreError {
    StoreError::Unsupported(format!("the encryption algorithm {algorithm}"))
}

pub(super) fn check_iterations(iterations: i64) -> Result<(), StoreError> {
    match iterations {
        1..=MAX_ITERATIONS => Ok(()),
        _ => Err(StoreError::Unsupported(format!(
            "an iteration count of {iterations} (the maximum is {MAX_ITERATIONS})"
        ))),
    }
}

/// Returns the encodings of a password in PKCS #12: UTF-16 with a terminator, which some tools omit
/// from an empty password.
pub(super) fn pkcs12_passwords(password: &str) -> Vec<Zeroizing<Vec<u8>>> {
    let mut terminated = utf16(password);
    terminated.extend([0, 0]);
    match password {
        "" => vec![terminated, utf16("")],
        _ => vec![terminated],
    }
}

pub(super) fn utf16(password: &str) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(password.encode_utf16().flat_map(u16::to_be_bytes).collect())
}
