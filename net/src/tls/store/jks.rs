//! Reads Java's JKS format.
//!
//! A store is the magic number, a version, a count of entries, the entries, and a SHA-1 checksum
//! that is keyed with the password. Numbers are big-endian.

use rustls_pki_types::CertificateDer;
use sha1::{Digest as _, Sha1};

use super::encryption::utf16;
use super::{KeyEntry, Store, StoreError, StoredKey};

pub(super) const MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];

/// Version 1 was replaced in JDK 1.2.
const VERSION: u32 = 2;

const KEY_ENTRY: u32 = 1;
const TRUSTED_ENTRY: u32 = 2;

/// The text that the checksum covers between the password and the content.
const CHECKSUM_SALT: &[u8] = b"Mighty Aphrodite";

const SHA1_LEN: usize = 20;
const TIMESTAMP_LEN: usize = 8;

pub(super) fn parse(bytes: &[u8], password: Option<&str>) -> Result<Store, StoreError> {
    let mut reader = Reader(bytes);
    reader.take(MAGIC.len())?;
    let version = reader.number()?;
    if version != VERSION {
        return Err(StoreError::Unsupported(format!("JKS version {version}")));
    }
    let mut store = Store::default();
    for _ in 0..reader.number()? {
        let kind = reader.number()?;
        let alias = String::from_utf8_lossy(reader.text()?).into_owned();
        reader.take(TIMESTAMP_LEN)?;
        match kind {
            KEY_ENTRY => store.keys.push(reader.key_entry(alias)?),
            TRUSTED_ENTRY => store.trusted.push(reader.certificate()?),
            _ => return Err(StoreError::Malformed(format!("unknown entry type {kind}"))),
        }
    }
    let content = &bytes[..bytes.len() - reader.0.len()];
    let checksum = reader.take(SHA1_LEN)?;
    match password {
        Some(password) if sha1(&[&utf16(password), CHECKSUM_SALT, content]) != checksum => {
            Err(StoreError::Password)
        }
        _ => Ok(store),
    }
}

/// Decrypts a key. `protected` is a salt, the key XORed with a chain of SHA-1 digests, and a
/// checksum. Returns `None` if the checksum does not match.
pub(super) fn unprotect(protected: &[u8], password: &str) -> Option<Vec<u8>> {
    let password = utf16(password);
    let (salt, rest) = protected.split_first_chunk::<SHA1_LEN>()?;
    let (encrypted, checksum) = rest.split_last_chunk::<SHA1_LEN>()?;
    let (mut key, mut mask) = (encrypted.to_vec(), *salt);
    for chunk in key.chunks_mut(SHA1_LEN) {
        mask = sha1(&[&password, &mask]);
        for (byte, mask) in chunk.iter_mut().zip(mask) {
            *byte ^= mask;
        }
    }
    (sha1(&[&password, &key]) == *checksum).then_some(key)
}

fn sha1(parts: &[&[u8]]) -> [u8; SHA1_LEN] {
    let mut digest = Sha1::new();
    for part in parts {
        digest.update(part);
    }
    digest.finalize().into()
}

/// The unread bytes of a store.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn key_entry(&mut self, alias: String) -> Result<KeyEntry, StoreError> {
        let key = StoredKey::Encrypted(self.bytes()?.to_vec());
        let mut chain = Vec::new();
        for _ in 0..self.number()? {
            chain.push(self.certificate()?);
        }
        Ok(KeyEntry { alias, key, chain })
    }

    fn certificate(&mut self) -> Result<CertificateDer<'static>, StoreError> {
        let _type = self.text()?;
        Ok(self.bytes()?.to_vec().into())
    }

    fn text(&mut self) -> Result<&'a [u8], StoreError> {
        let len = self.take(2)?;
        self.take(u16::from_be_bytes([len[0], len[1]]).into())
    }

    fn bytes(&mut self) -> Result<&'a [u8], StoreError> {
        let len = self.number()?;
        self.take(len as usize)
    }

    fn number(&mut self) -> Result<u32, StoreError> {
        let bytes = self.take(4)?;
        Ok(u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]))
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], StoreError> {
        let Some((bytes, rest)) = self.0.split_at_checked(len) else {
            return Err(StoreError::Malformed("the JKS store ends early".to_owned()));
        };
        self.0 = rest;
        Ok(bytes)
    }
}
