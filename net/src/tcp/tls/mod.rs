//! The TLS layer of a TCP connection.
//!
//! rustls performs the [`handshake`]. Afterwards, [`records`] encrypts and decrypts in place,
//! because rustls would allocate and copy each record. This file connects both to the socket.
//!
//! All TLS state moves with the connection to another executor. The buffers belong to the thread,
//! and a connection holds one only while it has unprocessed bytes.
//!
//! **Invariant:** bytes are removed from the writer's rope only when the kernel has accepted their
//! ciphertext, so an empty rope has been sent. Unsent ciphertext is kept, never encrypted again.
//!
//! **Invariant:** invalid input drops the keys, so nothing is decrypted or encrypted after it.

mod cipher;
mod error;
pub mod fuzz;
mod handshake;
mod records;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::{fmt, mem};

use bytes::{Buf as _, Bytes, BytesMut};
use rustls::AlertDescription;
use rustls_pki_types::CertificateDer;

use self::cipher::{RECORD_LEN, WIRE_LEN, wire_len};
use self::handshake::Handshake;
use self::records::{Input, RecordLayer};
use super::buffer_pool::BufferPool;
use super::connection::ReadBuffer;
use super::rope::Rope;
use super::socket::TcpSocket;
use crate::tls::{ServerNameCell, TcpIdentity, is_broker_certificate};

/// Bytes read from the socket at a time.
const READ_LEN: usize = 64 << 10;

/// A read stops when it has received this many more bytes than it returns. Otherwise, padding and
/// key updates could keep the shard busy for long without filling the caller's buffers.
const MAX_READ_OVERHEAD: usize = 32 << 10;
const _: () = assert!(MAX_READ_OVERHEAD > WIRE_LEN);

/// Bounds of the records encrypted for one send. The number doubles while the socket accepts them
/// all. It returns to the minimum otherwise, because the connection must keep a copy of the rest.
const MIN_RECORDS_PER_SEND: usize = 4;
const MAX_RECORDS_PER_SEND: usize = 16;

thread_local! {
    /// The records of one send.
    static OUTPUT: RefCell<Vec<u8>> = RefCell::default();
    /// Each buffer has room for an incomplete record and one read.
    static INPUT: RefCell<BufferPool<{ WIRE_LEN + READ_LEN }>> = RefCell::default();
}

/// The TLS state and buffers of one connection.
pub struct TlsLayer {
    phase: Phase,
    server_name: ServerNameCell,
    client_certificate: Option<CertificateDer<'static>>,
    /// Received records. Only the first can be decrypted already.
    incoming: BytesMut,
    /// The wire size of that decrypted record, or 0.
    decrypted_len: usize,
    /// The position of its unread plaintext.
    plain: Range<usize>,
    /// Encrypted records that are not sent yet.
    outgoing: Rope,
    /// The number of bytes of the writer's rope that those records contain.
    pending_len: usize,
    records_per_send: usize,
    /// Whether the client has closed its side.
    has_ended: bool,
}

enum Phase {
    Handshake(Box<Handshake>),
    Established(Box<RecordLayer>),
    Failed,
}

impl TlsLayer {
    /// Starts the handshake with the client's first bytes.
    pub(super) fn start(identity: &TcpIdentity, incoming: BytesMut) -> io::Result<Self> {
        let (config, server_name) = identity.for_connection();
        Ok(Self {
            phase: Phase::Handshake(Box::new(Handshake::new(config)?)),
            server_name,
            client_certificate: None,
            incoming,
            decrypted_len: 0,
            plain: 0..0,
            outgoing: Rope::default(),
            pending_len: 0,
            records_per_send: MIN_RECORDS_PER_SEND,
            has_ended: false,
        })
    }

    /// Returns the client's verified certificate. Broker certificates are excluded.
    pub(super) fn client_certificate(&self) -> Option<&[u8]> {
        let certificate = self.client_certificate.as_ref()?;
        (!is_broker_certificate(certificate)).then_some(certificate.as_ref())
    }

    /// Returns the server name (SNI) that the client requested.
    pub(super) fn server_name(&self) -> Option<&str> {
        self.server_name.name()
    }

    /// Returns the number of bytes received but not read yet.
    pub(super) fn buffered(&self) -> usize {
        self.incoming.len()
    }

    /// Returns whether a read makes progress without new bytes from the socket.
    pub(super) fn is_readable(&self) -> bool {
        let has_record = wire_len(&self.incoming).is_some_and(|len| len <= self.incoming.len());
        self.has_ended || (has_record && matches!(self.phase, Phase::Established(_)))
    }

    /// Returns whether records are queued that no writer waits to send, such as the rest of a long
    /// handshake. The next read sends them.
    pub(super) fn has_unsent_messages(&self) -> bool {
        self.pending_len == 0 && !self.outgoing.is_empty()
    }

    /// Like [`TcpSocket::receive`], but returns decrypted bytes.
    pub(super) fn read<const N: usize>(
        &mut self,
        socket: &TcpSocket,
        buffers: [ReadBuffer<'_>; N],
    ) -> io::Result<Option<usize>> {
        let read = self.fill(socket, buffers);
        // An idle connection holds no buffer.
        INPUT.with_borrow_mut(|pool| pool.reclaim(&mut self.incoming));
        // After an error, this sends the alert.
        let flushed = self.flush(socket);
        let read = read?;
        flushed?;
        match read {
            0 if !self.has_ended => Ok(None),
            // The stream ended within a record.
            0 if !self.incoming.is_empty() => Err(ErrorKind::UnexpectedEof.into()),
            read => Ok(Some(read)),
        }
    }

    /// Writes as much of `rope` as the socket accepts and returns the byte count. If the rope is
    /// then empty, the socket may accept more.
    pub(super) fn write(&mut self, socket: &TcpSocket, rope: &mut Rope) -> io::Result<usize> {
        let mut written = 0;
        loop {
            let is_flushed = self.flush(socket)?;
            // Ciphertext is never shorter than its plaintext. Partial progress counts, so that a
            // slow client does not look stalled.
            let sent = self.pending_len.saturating_sub(self.outgoing.len());
            rope.advance(sent);
            self.pending_len -= sent;
            written += sent;
            if !is_flushed || rope.is_empty() {
                return Ok(written);
            }
            OUTPUT.with_borrow_mut(|out| self.encrypt(socket, rope, out))?;
        }
    }

    /// Sends `close_notify` if the socket can accept it now.
    pub(super) fn close(&mut self, socket: &TcpSocket) {
        if let Phase::Established(records) = &mut self.phase {
            let alert = records.close(AlertDescription::CloseNotify);
            self.outgoing.push(alert.into());
        }
        // Ignore errors because the connection is closing anyway.
        let _ = self.flush(socket);
    }

    /// Returns the number of bytes put into the buffers. Unless they are full, no complete record
    /// stays buffered, so the caller can wait for the socket.
    fn fill<const N: usize>(
        &mut self,
        socket: &TcpSocket,
        buffers: [ReadBuffer<'_>; N],
    ) -> io::Result<usize> {
        let (mut read, mut received) = (0, 0);
        // Set after a short read, because another read would find nothing.
        let mut is_drained = false;
        for mut buffer in buffers {
            while buffer.spare_len() > 0 {
                if self.decrypted_len > 0 {
                    read += self.take_plaintext(&mut buffer);
                } else if !self.step().inspect_err(|_| self.phase = Phase::Failed)? {
                    if self.has_ended || is_drained || received > read + MAX_READ_OVERHEAD {
                        return Ok(read);
                    }
                    received += self.receive(socket, &mut is_drained)?;
                }
            }
        }
        Ok(read)
    }

    fn take_plaintext(&mut self, buffer: &mut ReadBuffer<'_>) -> usize {
        let copied = buffer.put(&self.incoming[self.plain.clone()]);
        self.plain.start += copied;
        if self.plain.is_empty() {
            self.incoming.advance(mem::take(&mut self.decrypted_len));
        }
        copied
    }

    /// Completes the handshake or decrypts the next record. Returns false if that needs more bytes.
    fn step(&mut self) -> io::Result<bool> {
        match &mut self.phase {
            Phase::Handshake(handshake) => {
                let is_complete = handshake.advance(&mut self.incoming, &mut self.outgoing)?;
                if is_complete
                    && let Phase::Handshake(handshake) =
                        mem::replace(&mut self.phase, Phase::Failed)
                {
                    self.client_certificate = handshake.client_certificate().cloned();
                    self.phase = Phase::Established(Box::new(handshake.finish()?));
                }
                Ok(is_complete)
            }
            Phase::Established(records) => match records.open(&mut self.incoming) {
                Ok(Input::Incomplete) => Ok(false),
                Ok(Input::Record { len, data }) => {
                    (self.decrypted_len, self.plain) = (len, data);
                    Ok(true)
                }
                Ok(Input::End) => {
                    self.has_ended = true;
                    self.incoming.clear();
                    Ok(false)
                }
                Err(error) => {
                    if let Some(alert) = error.alert() {
                        self.outgoing.push(records.close(alert).into());
                    }
                    Err(error.into())
                }
            },
            Phase::Failed => Err(ErrorKind::NotConnected.into()),
        }
    }

    /// Reads more records and returns the byte count.
    fn receive(&mut self, socket: &TcpSocket, is_drained: &mut bool) -> io::Result<usize> {
        INPUT.with_borrow_mut(|pool| pool.lend(&mut self.incoming));
        // A shorter read is cheaper than growing the buffer.
        if !self.incoming.try_reclaim(READ_LEN) {
            self.incoming.reserve(WIRE_LEN);
        }
        let buffer = ReadBuffer {
            bytes: &mut self.incoming,
            len: READ_LEN,
        };
        let capacity = buffer.spare_len();
        let received = socket.receive([buffer])?;
        // Many clients close without sending `close_notify`. The caller detects a truncated
        // message by its length prefix.
        self.has_ended |= received == Some(0);
        let len = received.unwrap_or(0);
        *is_drained = len < capacity;
        Ok(len)
    }

    /// Encrypts the next bytes and sends as much as the socket accepts. No records may be queued.
    fn encrypt(&mut self, socket: &TcpSocket, rope: &Rope, out: &mut Vec<u8>) -> io::Result<()> {
        let records = match &mut self.phase {
            Phase::Established(records) if !records.is_closed() => records,
            _ => return Err(ErrorKind::NotConnected.into()),
        };
        let max = self.records_per_send;
        out.clear();
        out.reserve_exact(max * WIRE_LEN);
        let (mut cursor, mut pending_len) = (rope.cursor(), 0);
        while pending_len < rope.len().min(max * RECORD_LEN) {
            let len = RECORD_LEN.min(rope.len() - pending_len);
            match records.seal(out, |out| cursor.copy_to(out, len)) {
                Ok(()) => pending_len += len,
                Err(error) if out.is_empty() => return Err(error.into()),
                // Send the earlier records first. The next call fails again.
                Err(_) => break,
            }
        }
        // Without `MSG_MORE`, each write would end a TCP segment.
        let flags = match pending_len < rope.len() {
            true => libc::MSG_MORE,
            false => 0,
        };
        let sent = socket.send(&[IoSlice::new(out)], flags);
        // The client could not decrypt anything that follows a lost record.
        let sent = sent
            .inspect_err(|_| self.phase = Phase::Failed)?
            .unwrap_or(0);
        self.pending_len = pending_len;
        if sent < out.len() {
            self.records_per_send = MIN_RECORDS_PER_SEND;
        } else if pending_len == max * RECORD_LEN {
            self.records_per_send = MAX_RECORDS_PER_SEND.min(2 * max);
        }
        self.outgoing.push(Bytes::copy_from_slice(&out[sent..]));
        Ok(())
    }

    /// Sends the queued records. Returns whether all were sent.
    fn flush(&mut self, socket: &TcpSocket) -> io::Result<bool> {
        while !self.outgoing.is_empty() {
            match socket.send_rope(&self.outgoing)? {
                Some(sent) => self.outgoing.advance(sent),
                None => return Ok(false),
            }
        }
        Ok(true)
    }
}

impl fmt::Debug for TlsLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsLayer").finish_non_exhaustive()
    }
}
