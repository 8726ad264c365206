//! The TLS layer of a TCP connection.
//!
//! rustls implements the protocol, and this module connects it to the socket. rustls reads as little
//! as 4 KiB at a time, so it is fed from a larger buffer. That buffer belongs to the thread, and a
//! connection holds it only while it has unprocessed bytes. All TLS state moves with the connection
//! to another executor.
//!
//! **Invariant:** bytes are removed from the writer's rope only when the kernel has accepted their
//! ciphertext, so an empty rope has been sent. Unsent ciphertext is kept, never encrypted again.
//!
//! **Invariant:** rustls processes one record at a time, and only when it holds no plaintext.
//!
//! **Invariant:** nothing is decrypted or encrypted after invalid input or [`TlsLayer::close`].

#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::fmt;
use std::io::{self, BufRead as _, ErrorKind, IoSlice, Read, Write};

use bytes::{Buf as _, BytesMut};
use rustls::{CertificateError, ProtocolVersion, ServerConnection};

use super::buffer_pool::BufferPool;
use super::connection::Room;
use super::rope::Rope;
use super::socket::TcpSocket;
use crate::tls::{TcpIdentity, is_brokers};

const HEADER_LEN: usize = 5;

/// Maximum plaintext size of a record.
const RECORD_LEN: usize = 16 << 10;

/// Maximum wire size of a record (RFC 5246 section 6.2.3). rustls rejects a header that exceeds it.
const WIRE_LEN: usize = HEADER_LEN + RECORD_LEN + 2048;

/// Bytes read from the socket at a time.
const READ_LEN: usize = 64 << 10;

/// A read stops when it has received this many more bytes than it returns. Otherwise, padding and
/// key updates could keep the shard busy for long without filling the caller's buffers.
const MAX_READ_OVERHEAD: usize = 32 << 10;
const _: () = assert!(MAX_READ_OVERHEAD > WIRE_LEN);

/// Limits on consecutive records without application data, during and after the handshake. They cost
/// CPU time that no quota accounts for. rustls limits each kind of record, but not a mix of kinds.
const MAX_HANDSHAKE_RECORDS: usize = 512;
const MAX_RECORDS_WITHOUT_DATA: usize = 32;

/// Bounds of the records encrypted for one send. The number doubles while the socket accepts them
/// all. It returns to the minimum otherwise, because the connection must keep the rest.
const MIN_RECORDS_PER_SEND: usize = 4;
const MAX_RECORDS_PER_SEND: usize = 16;

/// Bytes sent between two key updates of TLS 1.3. After reading 128 GiB with one key, Java requests
/// an update after every record until the new key arrives, and rustls rejects the 33rd request.
const KEY_UPDATE_INTERVAL: u64 = 120 << 30;

thread_local! {
    /// Each buffer has room for an incomplete record and one read.
    static INPUT: RefCell<BufferPool<{ WIRE_LEN + READ_LEN }>> = RefCell::default();
}

/// The TLS state and buffers of one connection.
pub struct TlsLayer {
    connection: Box<ServerConnection>,
    state: State,
    /// Received bytes, from the start of the first record that is not processed yet.
    arrived: BytesMut,
    /// The number of those bytes that rustls has copied.
    fed_len: usize,
    /// The unread plaintext that rustls holds.
    plaintext_len: usize,
    /// The unsent ciphertext that rustls holds, without a final alert.
    unsent_len: usize,
    /// The number of bytes of the writer's rope that this ciphertext contains.
    owed: usize,
    records_per_send: usize,
    records_without_data: usize,
    sent_since_key_update: u64,
    /// Whether no more input is accepted, because either side has closed the connection.
    has_ended: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    Closed,
    Failed,
}

impl TlsLayer {
    /// Starts the handshake with the client's first bytes.
    pub(super) fn begin(identity: &TcpIdentity, arrived: BytesMut) -> io::Result<Self> {
        let mut connection = ServerConnection::new(identity.config()).map_err(io::Error::other)?;
        // `records_per_send` limits the output instead.
        connection.set_buffer_limit(None);
        Ok(Self {
            connection: Box::new(connection),
            state: State::Open,
            arrived,
            fed_len: 0,
            plaintext_len: 0,
            unsent_len: 0,
            owed: 0,
            records_per_send: MIN_RECORDS_PER_SEND,
            records_without_data: 0,
            sent_since_key_update: 0,
            has_ended: false,
        })
    }

    /// Returns the client's verified certificate. Broker certificates are excluded.
    pub(super) fn client_certificate(&self) -> Option<&[u8]> {
        let certificate = self.connection.peer_certificates()?.first()?;
        let is_valid = !self.connection.is_handshaking() && !is_brokers(certificate);
        is_valid.then_some(certificate.as_ref())
    }

    /// Returns the server name (SNI) that the client requested, in lower case.
    pub(super) fn server_name(&self) -> Option<&str> {
        self.connection.server_name()
    }

    /// Returns the number of bytes received but not read yet.
    pub(super) fn here(&self) -> usize {
        self.plaintext_len + self.arrived.len()
    }

    /// Returns whether a read makes progress without new bytes from the socket.
    pub(super) fn is_readable(&self) -> bool {
        let has_input = self.plaintext_len > 0 || self.fed_len < self.arrived.len();
        self.has_ended || (has_input && self.state != State::Failed)
    }

    /// Returns whether records are queued that no writer waits to send, such as the rest of a long
    /// handshake. The next read sends them.
    pub(super) fn has_unsent_messages(&self) -> bool {
        self.owed == 0 && self.connection.wants_write()
    }

    /// Like [`TcpSocket::receive`], but returns decrypted bytes.
    pub(super) fn read<const N: usize>(
        &mut self,
        socket: &TcpSocket,
        rooms: [Room<'_>; N],
    ) -> io::Result<Option<usize>> {
        if self.state == State::Failed {
            return Err(ErrorKind::NotConnected.into());
        }
        let read = self.fill(socket, rooms);
        self.release_buffers();
        // After an error, this sends the alert.
        let flushed = self.flush(socket, 0);
        let read = read?;
        flushed?;
        match read {
            0 if !self.has_ended => Ok(None),
            // The stream ended within a record.
            0 if !self.arrived.is_empty() => Err(ErrorKind::UnexpectedEof.into()),
            read => Ok(Some(read)),
        }
    }

    /// Writes as much of `rope` as the socket accepts and returns the byte count. If the rope is
    /// then empty, the socket may accept more.
    pub(super) fn write(&mut self, socket: &TcpSocket, rope: &mut Rope) -> io::Result<usize> {
        let mut written = 0;
        loop {
            // Without `MSG_MORE`, each send would end a TCP segment.
            let flags = match self.owed < rope.len() {
                true => libc::MSG_MORE,
                false => 0,
            };
            let is_flushed = self.flush(socket, flags)?;
            // Ciphertext is never shorter than its plaintext. Partial progress counts, so that a
            // slow client does not look stalled.
            let sent = self.owed.saturating_sub(self.unsent_len);
            rope.advance(sent);
            self.owed -= sent;
            written += sent;
            if !is_flushed {
                self.records_per_send = MIN_RECORDS_PER_SEND;
                return Ok(written);
            }
            if rope.is_empty() {
                return Ok(written);
            }
            if self.state != State::Open || self.connection.is_handshaking() {
                return Err(ErrorKind::NotConnected.into());
            }
            self.encrypt(rope)
                .inspect_err(|_| self.state = State::Failed)?;
        }
    }

    /// Ends the input, and sends `close_notify` if the socket can accept it now.
    pub(super) fn close(&mut self, socket: &TcpSocket) {
        if self.state == State::Open {
            self.state = State::Closed;
            self.end_input();
            if !self.connection.is_handshaking() {
                self.connection.send_close_notify();
            }
        }
        // Ignore errors because the connection is closing anyway.
        let _ = self.flush(socket, 0);
    }

    /// Returns the number of bytes put into the rooms. Unless they are full, no complete record
    /// stays buffered, so the caller can wait for the socket.
    fn fill<const N: usize>(
        &mut self,
        socket: &TcpSocket,
        rooms: [Room<'_>; N],
    ) -> io::Result<usize> {
        let (mut read, mut received) = (0, 0);
        // Set after a short read, because another read would find nothing.
        let mut is_drained = false;
        for mut room in rooms {
            while room.spare_len() > 0 {
                if self.plaintext_len > 0 {
                    read += self.take_plaintext(&mut room)?;
                } else if self.fed_len < self.arrived.len() {
                    self.feed().inspect_err(|_| self.state = State::Failed)?;
                } else if self.has_ended || is_drained || received > read + MAX_READ_OVERHEAD {
                    return Ok(read);
                } else {
                    received += self.receive(socket, &mut is_drained)?;
                }
            }
        }
        Ok(read)
    }

    fn take_plaintext(&mut self, room: &mut Room<'_>) -> io::Result<usize> {
        let mut reader = self.connection.reader();
        let taken = room.put(reader.fill_buf()?);
        reader.consume(taken);
        self.plaintext_len -= taken;
        Ok(taken)
    }

    /// Passes more of the first record to rustls. An incomplete record is passed too, so that an
    /// invalid header is rejected at once.
    fn feed(&mut self) -> io::Result<()> {
        let was_handshaking = self.connection.is_handshaking();
        // rustls assumes the type and version of an encrypted TLS 1.3 record instead of checking them.
        let is_unexpected = self.arrived.get(..3).is_some_and(|it| it != [23, 3, 3]);
        if is_unexpected && !was_handshaking && self.is_tls13() {
            return Err(invalid_data("received an invalid TLS record header"));
        }
        let record_len = wire_len(&self.arrived).unwrap_or(HEADER_LEN);
        // rustls shrinks its buffer whenever it is empty, and moves all bytes that follow a record.
        // Exactly one byte of the next record avoids both costs.
        let end = self.arrived.len().min(record_len + 1);
        let mut input = &self.arrived[self.fed_len..end];
        self.fed_len += self.connection.read_tls(&mut input)?;
        self.process()?;
        if self.fed_len < record_len {
            return Ok(());
        }
        self.arrived.advance(record_len);
        self.fed_len -= record_len;
        self.records_without_data += 1;
        let limit = match self.connection.is_handshaking() {
            true => MAX_HANDSHAKE_RECORDS,
            false if was_handshaking || self.plaintext_len > 0 => {
                self.records_without_data = 0;
                return Ok(());
            }
            false => MAX_RECORDS_WITHOUT_DATA,
        };
        if self.records_without_data > limit {
            return Err(invalid_data("received too many TLS records without data"));
        }
        Ok(())
    }

    /// Lets rustls process its input, and records what it then holds.
    fn process(&mut self) -> io::Result<()> {
        let buffered = self.connection.process_new_packets().map_err(io_error)?;
        self.plaintext_len = buffered.plaintext_bytes_to_read();
        self.unsent_len = buffered.tls_bytes_to_write();
        if buffered.peer_has_closed() {
            self.end_input();
        }
        Ok(())
    }

    fn end_input(&mut self) {
        self.has_ended = true;
        self.arrived.clear();
        self.fed_len = 0;
    }

    /// Reads more records and returns the byte count.
    fn receive(&mut self, socket: &TcpSocket, is_drained: &mut bool) -> io::Result<usize> {
        INPUT.with_borrow_mut(|pool| pool.lend(&mut self.arrived));
        // A shorter read is cheaper than growing the buffer.
        if !self.arrived.try_reclaim(READ_LEN) {
            self.arrived.reserve(WIRE_LEN);
        }
        let room = Room {
            of: &mut self.arrived,
            len: READ_LEN,
        };
        let wanted = room.spare_len();
        let received = socket.receive([room])?;
        // Many clients close without sending `close_notify`. The caller detects a truncated
        // message by its length prefix.
        self.has_ended |= received == Some(0);
        let len = received.unwrap_or(0);
        *is_drained = len < wanted;
        Ok(len)
    }

    /// Releases the input buffers if they are empty, so that an idle connection holds little memory.
    fn release_buffers(&mut self) {
        if self.arrived.is_empty() {
            INPUT.with_borrow_mut(|pool| pool.reclaim(&mut self.arrived));
            // rustls shrinks its buffer to 4 KiB only at the start of a read.
            let _ = self.connection.read_tls(&mut NoInput);
        }
    }

    /// Encrypts the first bytes of `rope`. No records may be queued.
    fn encrypt(&mut self, rope: &Rope) -> io::Result<()> {
        if self.sent_since_key_update >= KEY_UPDATE_INTERVAL && self.is_tls13() {
            self.connection.refresh_traffic_keys().map_err(io_error)?;
            self.sent_since_key_update = 0;
        }
        let most = self.records_per_send * RECORD_LEN;
        let slices: Vec<_> = rope.prefix(most).map(IoSlice::new).collect();
        let len = self.connection.writer().write_vectored(&slices)?;
        self.process()?;
        // When a TLS 1.2 key is exhausted, rustls reports success but queues only `close_notify`.
        if self.unsent_len <= len {
            return Err(invalid_data("the TLS key has reached its record limit"));
        }
        self.owed = len;
        self.sent_since_key_update += len as u64;
        if len == most {
            self.records_per_send = MAX_RECORDS_PER_SEND.min(2 * self.records_per_send);
        }
        Ok(())
    }

    /// Sends the queued records with the `sendmsg` flags. Returns whether all were sent.
    fn flush(&mut self, socket: &TcpSocket, flags: libc::c_int) -> io::Result<bool> {
        let mut writer = SocketWriter { socket, flags };
        while self.connection.wants_write() {
            match self.connection.write_tls(&mut writer) {
                Ok(sent) => self.unsent_len = self.unsent_len.saturating_sub(sent),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }

    fn is_tls13(&self) -> bool {
        self.connection.protocol_version() == Some(ProtocolVersion::TLSv1_3)
    }
}

impl fmt::Debug for TlsLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsLayer").finish_non_exhaustive()
    }
}

/// A reader that never has bytes. An empty slice would signal the end of the stream to rustls.
struct NoInput;

impl Read for NoInput {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(ErrorKind::WouldBlock.into())
    }
}

/// Sends the records of rustls in one system call, without copying them.
struct SocketWriter<'a> {
    socket: &'a TcpSocket,
    flags: libc::c_int,
}

impl Write for SocketWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let sent = self.socket.send(slices, self.flags)?;
        sent.ok_or_else(|| ErrorKind::WouldBlock.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the wire size of the first record in `bytes`, if its header is complete.
fn wire_len(bytes: &[u8]) -> Option<usize> {
    let [.., high, low] = *bytes.first_chunk::<HEADER_LEN>()?;
    Some(HEADER_LEN + usize::from(u16::from_be_bytes([high, low])))
}

fn invalid_data(message: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, message)
}

fn io_error(error: rustls::Error) -> io::Error {
    match error {
        // rustls would print the reason inside the names of its wrappers.
        rustls::Error::InvalidCertificate(CertificateError::Other(reason)) => {
            invalid_data(&format!("invalid peer certificate: {reason}"))
        }
        error => io::Error::new(ErrorKind::InvalidData, error),
    }
}
