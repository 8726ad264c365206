//! The TLS record protocol after the handshake: application data, alerts and key updates (RFC 8446
//! sections 4.6.3, 5 and 6). It does no I/O, and rustls derives all keys.
//!
//! **Invariant:** valid input produces no output. A requested key update is sent before the next
//! application data, so a client that does not read cannot make output accumulate.

use std::ops::Range;

use rustls::kernel::KernelConnection;
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::{AlertDescription, ContentType, ProtocolVersion};

use super::cipher::{Cipher, WIRE_LEN, wire_len};
use super::error::RecordError;

/// Maximum number of consecutive records without application data: empty records, warnings and key
/// updates. They cost CPU time that no quota accounts for.
pub(super) const MAX_RECORDS_WITHOUT_DATA: usize = 32;

/// A KeyUpdate message: its type, three length bytes and `update_not_requested`.
const KEY_UPDATE: [u8; 5] = [24, 0, 0, 1, 0];

const WARNING: u8 = 1;
const FATAL: u8 = 2;

/// The keys and protocol state of an established connection.
pub(super) struct RecordLayer {
    schedule: KernelConnection<ServerConnectionData>,
    sending: Cipher,
    receiving: Cipher,
    /// The bytes received of a fragmented KeyUpdate message.
    update_len: usize,
    is_update_requested: bool,
    records_without_data: usize,
    /// Key updates that are exempt from [`MAX_RECORDS_WITHOUT_DATA`], one for each record sent. At
    /// its read limit, Java requests an update after every record until the new key arrives.
    update_credit: u64,
}

/// The result of [`RecordLayer::open`].
pub(super) enum Input {
    /// More bytes are needed.
    Incomplete,
    /// A record of `len` bytes was processed. The range of its application data may be empty.
    Record { len: usize, data: Range<usize> },
    /// The client sent `close_notify`. Later bytes must be ignored.
    End,
}

impl RecordLayer {
    /// Takes the keys of a completed handshake.
    pub(super) fn new(connection: UnbufferedServerConnection) -> Result<Self, RecordError> {
        let parts = connection.dangerous_into_kernel_connection();
        let (secrets, schedule) = parts.map_err(|_| RecordError::NoKey)?;
        let suite = schedule.negotiated_cipher_suite();
        Ok(Self {
            schedule,
            sending: Cipher::sending(suite, secrets.tx)?,
            receiving: Cipher::receiving(suite, secrets.rx)?,
            update_len: 0,
            is_update_requested: false,
            records_without_data: 0,
            update_credit: 0,
        })
    }

    /// Decrypts and processes the first record in `bytes`.
    pub(super) fn open(&mut self, bytes: &mut [u8]) -> Result<Input, RecordError> {
        let len = match wire_len(bytes) {
            Some(len) if len > WIRE_LEN => return Err(RecordError::Overflow),
            Some(len) if len <= bytes.len() => len,
            _ => return Ok(Input::Incomplete),
        };
        let (content_type, data) = self.receiving.open(&mut bytes[..len])?;
        match (content_type, &bytes[data.clone()]) {
            (ContentType::Handshake | ContentType::Alert, []) => {
                return Err(RecordError::Unexpected);
            }
            (ContentType::Handshake, fragment) => self.receive_handshake(fragment)?,
            // No other record may come between the fragments of a handshake message.
            _ if self.update_len > 0 => return Err(RecordError::Unexpected),
            (ContentType::ApplicationData, []) => {}
            (ContentType::ApplicationData, _) => {
                self.records_without_data = 0;
                return Ok(Input::Record { len, data });
            }
            (ContentType::Alert, &[level, description]) => match description.into() {
                AlertDescription::CloseNotify => return Ok(Input::End),
                // Java sends this before `close_notify`.
                AlertDescription::UserCanceled if level == WARNING => {}
                _ if level == WARNING && !self.is_tls13() => {}
                description => return Err(RecordError::Alert(description)),
            },
            (ContentType::Alert, _) => return Err(RecordError::Malformed),
            _ => return Err(RecordError::Unexpected),
        }
        match content_type {
            ContentType::Handshake if self.update_credit > 0 => self.update_credit -= 1,
            _ => self.records_without_data += 1,
        }
        if self.records_without_data > MAX_RECORDS_WITHOUT_DATA {
            return Err(RecordError::NoData);
        }
        Ok(Input::Record { len, data: 0..0 })
    }

    /// Appends a key update to `out` if one is due, and then a record whose application data `fill`
    /// appends. After an error, all later calls fail too.
    pub(super) fn seal(
        &mut self,
        out: &mut Vec<u8>,
        fill: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), RecordError> {
        // The last record of a key is reserved for a key update or an alert.
        if self.is_update_requested || self.sending.remaining() <= 1 {
            self.update_sending_key(out)?;
        }
        self.update_credit += 1;
        self.sending.seal(ContentType::ApplicationData, out, fill)
    }

    /// Ends the output and returns its last record, or no bytes if it has ended before.
    pub(super) fn close(&mut self, alert: AlertDescription) -> Vec<u8> {
        let level = match alert {
            AlertDescription::CloseNotify => WARNING,
            _ => FATAL,
        };
        let mut record = Vec::new();
        let fill = |out: &mut Vec<u8>| out.extend_from_slice(&[level, alert.into()]);
        let _ = self.sending.seal(ContentType::Alert, &mut record, fill);
        self.sending.retire();
        record
    }

    /// Returns whether the output has ended.
    pub(super) fn is_closed(&self) -> bool {
        self.sending.remaining() == 0
    }

    /// KeyUpdate is the only valid message, because the server never requests a certificate after
    /// the handshake.
    fn receive_handshake(&mut self, fragment: &[u8]) -> Result<(), RecordError> {
        if !self.is_tls13() {
            return Err(RecordError::Renegotiation);
        }
        for &byte in fragment {
            match self.update_len {
                at @ 0..4 if byte == KEY_UPDATE[at] => {}
                1..4 => return Err(RecordError::Malformed),
                4 if byte > 1 => return Err(RecordError::InvalidKeyUpdate),
                4 => self.is_update_requested |= byte == 1,
                // Another message type, or a key change that is not at the end of its record.
                _ => return Err(RecordError::Unexpected),
            }
            self.update_len += 1;
        }
        if self.update_len == KEY_UPDATE.len() {
            self.update_len = 0;
            let keys = self.schedule.update_rx_secret();
            let keys = keys.map_err(|_| RecordError::NoKey)?;
            self.receiving = Cipher::receiving(self.schedule.negotiated_cipher_suite(), keys)?;
        }
        Ok(())
    }

    fn update_sending_key(&mut self, out: &mut Vec<u8>) -> Result<(), RecordError> {
        if !self.is_tls13() {
            return Err(RecordError::KeyExhausted);
        }
        let fill = |out: &mut Vec<u8>| out.extend_from_slice(&KEY_UPDATE);
        self.sending.seal(ContentType::Handshake, out, fill)?;
        self.sending.retire();
        let keys = self.schedule.update_tx_secret();
        let keys = keys.map_err(|_| RecordError::NoKey)?;
        self.sending = Cipher::sending(self.schedule.negotiated_cipher_suite(), keys)?;
        self.is_update_requested = false;
        Ok(())
    }

    fn is_tls13(&self) -> bool {
        self.schedule.protocol_version() == ProtocolVersion::TLSv1_3
    }
}

#[cfg(test)]
impl RecordLayer {
    pub(super) fn sending(&mut self) -> &mut Cipher {
        &mut self.sending
    }

    pub(super) fn receiving(&mut self) -> &mut Cipher {
        &mut self.receiving
    }
}
