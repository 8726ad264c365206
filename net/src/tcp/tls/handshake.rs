//! Runs the server's TLS handshake in rustls.
//!
//! **Invariant:** rustls receives one record at a time, and none after the client's Finished. It
//! therefore holds no application data or partial message when the record layer takes over.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use bytes::{Buf as _, Bytes, BytesMut};
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData};
use rustls::{CertificateError, ServerConfig};
use rustls_pki_types::CertificateDer;

use super::cipher::wire_len;
use super::error::RecordError;
use super::records::RecordLayer;
use crate::tcp::Rope;

/// Limits on the client's records. rustls limits a message to 64 KiB, but not the padding, empty
/// fragments and rejected early data that stay buffered with it. It also scans rejected early data
/// again for each new record.
const MAX_RECORDS: usize = 512;
const MAX_RETAINED_LEN: usize = 128 << 10;

/// A handshake in progress.
pub(super) struct Handshake {
    connection: UnbufferedServerConnection,
    /// The bytes at the start of the input that rustls has seen and still needs. They are complete
    /// records with the fragments of a message.
    retained_len: usize,
    records: usize,
}

impl Handshake {
    pub(super) fn new(config: Arc<ServerConfig>) -> io::Result<Self> {
        Ok(Self {
            connection: UnbufferedServerConnection::new(config).map_err(io::Error::other)?,
            retained_len: 0,
            records: 0,
        })
    }

    /// Consumes handshake records and queues the replies, or an alert. Returns whether the
    /// handshake is complete.
    pub(super) fn advance(&mut self, input: &mut BytesMut, output: &mut Rope) -> io::Result<bool> {
        while self.connection.is_handshaking() {
            let new = &input[self.retained_len..];
            let trailing_len = wire_len(new).and_then(|len| new.len().checked_sub(len));
            // rustls also sees an incomplete record, so that it rejects an invalid header at once.
            self.process(input, trailing_len.unwrap_or(0), output)?;
            match trailing_len {
                Some(trailing_len) => self.retained_len = input.len() - trailing_len,
                None => return Ok(false),
            }
            self.records += 1;
            if self.records > MAX_RECORDS || self.retained_len > MAX_RETAINED_LEN {
                let message = "the client's TLS handshake is too long";
                return Err(io::Error::new(ErrorKind::InvalidData, message));
            }
        }
        Ok(true)
    }

    /// Converts a complete handshake.
    pub(super) fn finish(self) -> Result<RecordLayer, RecordError> {
        match self.retained_len {
            0 => RecordLayer::new(self.connection),
            _ => Err(RecordError::Unexpected),
        }
    }

    pub(super) fn client_certificate(&self) -> Option<&CertificateDer<'static>> {
        self.connection.peer_certificates()?.first()
    }

    /// Runs rustls on `input` without its last `trailing_len` bytes, until it needs more.
    fn process(
        &mut self,
        input: &mut BytesMut,
        trailing_len: usize,
        output: &mut Rope,
    ) -> io::Result<()> {
        let error = loop {
            match self.step(input, trailing_len, output) {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(error) => break error,
            }
        };
        // Collect the alert. rustls processes no input while it has output pending.
        while self.connection.wants_write() && self.step(input, trailing_len, output) == Ok(true) {}
        Err(match error {
            // rustls would print the reason inside the names of its wrappers.
            rustls::Error::InvalidCertificate(CertificateError::Other(reason)) => {
                let message = format!("invalid peer certificate: {reason}");
                io::Error::new(ErrorKind::InvalidData, message)
            }
            error => io::Error::new(ErrorKind::InvalidData, error),
        })
    }

    /// Returns whether rustls has more to do.
    fn step(
        &mut self,
        input: &mut BytesMut,
        trailing_len: usize,
        output: &mut Rope,
    ) -> Result<bool, rustls::Error> {
        let len = input.len() - trailing_len;
        let status = self.connection.process_tls_records(&mut input[..len]);
        let discard = status.discard;
        let has_more = match status.state {
            Ok(ConnectionState::EncodeTlsData(data)) => {
                output.push(encoded(data));
                Ok(true)
            }
            Ok(ConnectionState::TransmitTlsData(data)) => {
                // The records are queued ahead of all later output.
                data.done();
                Ok(true)
            }
            Ok(ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_)) => Ok(false),
            // The other states require early data, which is disabled, or a record after Finished.
            Ok(_) => Err(rustls::Error::HandshakeNotComplete),
            Err(error) => Err(error),
        };
        input.advance(discard);
        self.retained_len = self.retained_len.saturating_sub(discard);
        has_more
    }
}

pub(super) fn encoded<Data>(mut data: EncodeTlsData<'_, Data>) -> Bytes {
    let Err(EncodeError::InsufficientSize(size)) = data.encode(&mut []) else {
        return Bytes::new();
    };
    let mut records = vec![0; size.required_size];
    let len = data.encode(&mut records).unwrap_or(0);
    records.truncate(len);
    records.into()
}
