//! Encrypts and decrypts single TLS records in place.
//!
//! The formats are those of RFC 8446 section 5.2 (TLS 1.3), RFC 5288 (TLS 1.2 with AES-GCM) and
//! RFC 7905 (TLS 1.2 with ChaCha20-Poly1305).
//!
//! **Invariant:** no nonce is used twice. A [`Cipher`] cannot be cloned, and each record consumes
//! one of its sequence numbers.

use std::ops::Range;

use ring::aead::{self, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use rustls::{ConnectionTrafficSecrets, ContentType, SupportedCipherSuite};

use super::error::RecordError;

/// Maximum plaintext size of a record.
pub(super) const RECORD_LEN: usize = 16 << 10;

/// Maximum wire size of a record. TLS 1.2 allows more, but its AEAD suites add at most 24 bytes.
pub(super) const WIRE_LEN: usize = HEADER_LEN + RECORD_LEN + 256;

const HEADER_LEN: usize = 5;
const TAG_LEN: usize = 16;

/// Returns the wire size of the first record in `bytes`, if its header is complete.
pub(super) fn wire_len(bytes: &[u8]) -> Option<usize> {
    let [.., high, low] = *bytes.first_chunk::<HEADER_LEN>()?;
    Some(HEADER_LEN + usize::from(u16::from_be_bytes([high, low])))
}

/// The key and sequence numbers for one direction of a connection.
pub(super) struct Cipher {
    key: LessSafeKey,
    iv: [u8; NONCE_LEN],
    /// The unused sequence numbers.
    sequences: Range<u64>,
    is_tls13: bool,
    /// The number of trailing nonce bytes that each record carries after its header.
    explicit_len: usize,
}

impl Cipher {
    /// Creates a cipher for sending, which stops at the suite's confidentiality limit.
    pub(super) fn sending(
        suite: SupportedCipherSuite,
        keys: (u64, ConnectionTrafficSecrets),
    ) -> Result<Self, RecordError> {
        let mut cipher = Self::receiving(suite, keys)?;
        cipher.sequences.end = match suite {
            SupportedCipherSuite::Tls12(suite) => suite.common.confidentiality_limit,
            SupportedCipherSuite::Tls13(suite) => suite.common.confidentiality_limit,
        };
        Ok(cipher)
    }

    /// Creates a cipher for receiving, which stops before the sequence number wraps.
    pub(super) fn receiving(
        suite: SupportedCipherSuite,
        (sequence, secrets): (u64, ConnectionTrafficSecrets),
    ) -> Result<Self, RecordError> {
        use ConnectionTrafficSecrets::{Aes128Gcm, Aes256Gcm, Chacha20Poly1305};
        let (algorithm, key, iv, explicit_len) = match secrets {
            Aes128Gcm { key, iv } => (&aead::AES_128_GCM, key, iv, 8),
            Aes256Gcm { key, iv } => (&aead::AES_256_GCM, key, iv, 8),
            Chacha20Poly1305 { key, iv } => (&aead::CHACHA20_POLY1305, key, iv, 0),
            _ => return Err(RecordError::NoKey),
        };
        let key = UnboundKey::new(algorithm, key.as_ref()).map_err(|_| RecordError::NoKey)?;
        let is_tls13 = suite.tls13().is_some();
        Ok(Self {
            key: LessSafeKey::new(key),
            iv: iv.as_ref().try_into().map_err(|_| RecordError::NoKey)?,
            sequences: sequence..u64::MAX,
            is_tls13,
            explicit_len: if is_tls13 { 0 } else { explicit_len },
        })
    }

    /// Appends one record to `out`, whose plaintext `fill` appends. An error leaves `out` unchanged.
    pub(super) fn seal(
        &mut self,
        content_type: ContentType,
        out: &mut Vec<u8>,
        fill: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), RecordError> {
        let sequence = self.sequences.next().ok_or(RecordError::KeyExhausted)?;
        let nonce = self.nonce(sequence);
        let start = out.len();
        out.extend_from_slice(&[content_type.into(), 3, 3, 0, 0]);
        out.extend_from_slice(&nonce[NONCE_LEN - self.explicit_len..]);
        fill(out);
        if self.is_tls13 {
            out[start] = ContentType::ApplicationData.into();
            out.push(content_type.into());
        }
        let (header, body) = out[start..].split_at_mut(HEADER_LEN);
        header[3..].copy_from_slice(&length_field(body.len() + TAG_LEN));
        let plain = &mut body[self.explicit_len..];
        let mut aad = [0; 13];
        let aad = self.aad(sequence, header, plain.len(), &mut aad);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let tag = self.key.seal_in_place_separate_tag(nonce, aad, plain);
        let tag = tag.expect("a record is shorter than the cipher's input limit");
        out.extend_from_slice(tag.as_ref());
        Ok(())
    }

    /// Decrypts a complete record. Returns its type and the position of its plaintext.
    pub(super) fn open(
        &mut self,
        record: &mut [u8],
    ) -> Result<(ContentType, Range<usize>), RecordError> {
        let sequence = self.sequences.next().ok_or(RecordError::KeyExhausted)?;
        let (header, body) = record.split_at_mut(HEADER_LEN);
        let outer_type = ContentType::from(header[0]);
        if self.is_tls13 && outer_type != ContentType::ApplicationData {
            return Err(RecordError::Unexpected);
        }
        let len = body.len().checked_sub(self.explicit_len + TAG_LEN);
        let len = len.ok_or(RecordError::BadMac)?;
        if len > RECORD_LEN + usize::from(self.is_tls13) {
            return Err(RecordError::Overflow);
        }
        let (explicit, sealed) = body.split_at_mut(self.explicit_len);
        let mut nonce = self.nonce(sequence);
        nonce[NONCE_LEN - self.explicit_len..].copy_from_slice(explicit);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let mut aad = [0; 13];
        let aad = self.aad(sequence, header, len, &mut aad);
        let plain = self.key.open_in_place(nonce, aad, sealed);
        let plain = plain.map_err(|_| RecordError::BadMac)?;
        let start = HEADER_LEN + self.explicit_len;
        if !self.is_tls13 {
            return Ok((outer_type, start..start + len));
        }
        // The content type is the last byte before the padding.
        let len = plain.iter().rposition(|byte| *byte != 0);
        let len = len.ok_or(RecordError::Unexpected)?;
        Ok((plain[len].into(), start..start + len))
    }

    /// Makes all further use of this key fail.
    pub(super) fn retire(&mut self) {
        self.sequences.start = self.sequences.end;
    }

    /// Returns the number of records that this key can still protect.
    pub(super) fn remaining(&self) -> u64 {
        self.sequences.end.saturating_sub(self.sequences.start)
    }

    /// rustls derives the explicit nonce of the TLS 1.2 Finished record in the same way, so that
    /// nonce cannot recur either.
    fn nonce(&self, sequence: u64) -> [u8; NONCE_LEN] {
        let mut nonce = self.iv;
        for (byte, mask) in nonce[4..].iter_mut().zip(sequence.to_be_bytes()) {
            *byte ^= mask;
        }
        nonce
    }

    /// Returns the additional authenticated data of a record.
    fn aad<'a>(
        &self,
        sequence: u64,
        header: &'a [u8],
        plain_len: usize,
        buffer: &'a mut [u8; 13],
    ) -> Aad<&'a [u8]> {
        if self.is_tls13 {
            return Aad::from(header);
        }
        buffer[..8].copy_from_slice(&sequence.to_be_bytes());
        buffer[8..11].copy_from_slice(&header[..3]);
        buffer[11..].copy_from_slice(&length_field(plain_len));
        Aad::from(&buffer[..])
    }
}

fn length_field(len: usize) -> [u8; 2] {
    let len = u16::try_from(len).expect("a record is shorter than 64 KiB");
    len.to_be_bytes()
}

#[cfg(test)]
impl Cipher {
    pub(super) fn sequences(&mut self) -> &mut Range<u64> {
        &mut self.sequences
    }

    pub(super) fn duplicate(&self) -> Self {
        Self {
            key: self.key.clone(),
            sequences: self.sequences.clone(),
            ..*self
        }
    }
}
