//! The TLS layer of a TCP connection.
//!
//! rustls does no I/O itself; this layer feeds it the socket's bytes and sends its output. All TLS
//! state moves with the connection to another executor. The buffers belong to the thread, and a
//! connection holds one only while it has unprocessed bytes. rustls itself allocates and copies
//! each record once, in both directions.
//!
//! **Invariant:** bytes are removed from the writer's rope only when the kernel has accepted their
//! ciphertext, so an empty rope has been sent.

use std::cell::RefCell;
use std::fmt;
use std::io::{self, ErrorKind, IoSlice};

use bytes::{Buf as _, Bytes, BytesMut};
use rustls::CertificateError;
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, WriteTraffic};

use super::buffer_pool::BufferPool;
use super::connection::Room;
use super::rope::{NO_SLICES, Rope};
use super::socket::TcpSocket;
use crate::tls::{ServerNameCell, TcpIdentity, is_brokers};

/// Bytes read from the socket at a time.
const READ_LEN: usize = 64 << 10;

/// Maximum plaintext size of a TLS record.
const RECORD_LEN: usize = 16 << 10;

/// Bounds of the records encrypted for one send. The number doubles while the socket accepts them
/// all. It returns to the minimum otherwise, because the connection must keep a copy of the rest.
const MIN_RECORDS_PER_SEND: usize = 4;
const MAX_RECORDS_PER_SEND: usize = 16;

/// Maximum wire size of a record in any TLS version, including a preceding key update.
const WIRE_LEN: usize = RECORD_LEN + 256;

thread_local! {
    static WORKSPACE: RefCell<Workspace> = RefCell::default();
    /// Each buffer has room for an incomplete record and one read.
    static CIPHERTEXT: RefCell<BufferPool<{ WIRE_LEN + READ_LEN }>> = RefCell::default();
    static PLAINTEXT: RefCell<BufferPool<RECORD_LEN>> = RefCell::default();
}

/// Per-thread scratch buffers for encryption.
#[derive(Default)]
struct Workspace {
    /// The plaintext of a record that spans several chunks.
    joined: Vec<u8>,
    records: Vec<u8>,
}

/// The TLS state and buffers of one connection.
pub struct TlsLayer {
    connection: Box<UnbufferedServerConnection>,
    called: ServerNameCell,
    /// Received records that are not decrypted yet.
    arrived: BytesMut,
    /// Plaintext that did not fit in the caller's buffers.
    plain: BytesMut,
    /// Encrypted records that are not sent yet.
    leaving: Rope,
    /// The number of bytes of the writer's rope that those records contain.
    owed: usize,
    records_per_send: usize,
    /// Whether the client has closed its side.
    has_ended: bool,
    /// Whether the connection failed with an error.
    is_broken: bool,
}

/// The result of one step of the TLS state machine.
enum Step {
    /// Progress was made; step again.
    Taken,
    /// More bytes from the client are needed.
    Blocked,
    /// More bytes from the client are needed, but application data can be encrypted.
    Open,
}

impl TlsLayer {
    /// Starts the handshake with the client's first bytes.
    pub(super) fn begin(identity: &TcpIdentity, arrived: BytesMut) -> io::Result<Self> {
        let (config, called) = identity.for_connection();
        let connection = UnbufferedServerConnection::new(config).map_err(io::Error::other)?;
        Ok(Self {
            connection: Box::new(connection),
            called,
            arrived,
            plain: BytesMut::new(),
            leaving: Rope::default(),
            owed: 0,
            records_per_send: MIN_RECORDS_PER_SEND,
            has_ended: false,
            is_broken: false,
        })
    }

    /// Returns the client's verified certificate. Broker certificates are excluded.
    pub(super) fn client_certificate(&self) -> Option<&[u8]> {
        let certificate = self.connection.peer_certificates()?.first()?;
        (!is_brokers(certificate)).then_some(certificate.as_ref())
    }

    /// Returns the server name (SNI) that the client requested.
    pub(super) fn server_name(&self) -> Option<&str> {
        self.called.name()
    }

    /// Returns the number of bytes received but not decrypted yet.
    pub(super) fn here(&self) -> usize {
        self.arrived.len()
    }

    /// Returns whether the client has been seen to close its side.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Like [`TcpSocket::receive`], but returns decrypted bytes.
    pub(super) fn read<const N: usize>(
        &mut self,
        socket: &TcpSocket,
        rooms: [Room<'_>; N],
    ) -> io::Result<Option<usize>> {
        let mut read = 0;
        // Set after a short read, because another read would find nothing.
        let mut is_drained = false;
        for mut room in rooms {
            while room.spare_len() > 0 {
                if !self.plain.is_empty() {
                    let taken = room.put(&self.plain);
                    self.plain.advance(taken);
                    read += taken;
                    continue;
                }
                let before = room.spare_len();
                let step = self.step(Some(&mut room));
                read += before - room.spare_len();
                let is_over = match step {
                    Ok(Step::Taken) => continue,
                    Ok(_) => self.has_ended || is_drained,
                    Err(error) => {
                        let error = self.break_off(error);
                        let _ = self.flush(socket);
                        return Err(error);
                    }
                };
                // The client may be waiting for pending TLS messages.
                self.flush(socket)?;
                if is_over || !self.receive(socket, &mut is_drained)? {
                    self.rest();
                    return Ok((read > 0 || self.has_ended).then_some(read));
                }
            }
        }
        self.rest();
        self.flush(socket)?;
        Ok(Some(read))
    }

    /// Writes as much of `rope` as the socket accepts and returns the byte count. If the rope is
    /// then empty, the socket may accept more.
    pub(super) fn write(&mut self, socket: &TcpSocket, rope: &mut Rope) -> io::Result<usize> {
        let mut written = 0;
        loop {
            let is_flushed = self.flush(socket)?;
            // Ciphertext is never shorter than its plaintext. Partial progress counts, so that a
            // slow client does not look stalled.
            let sent = self.owed.saturating_sub(self.leaving.len());
            rope.advance(sent);
            self.owed -= sent;
            written += sent;
            if !is_flushed || rope.is_empty() {
                return Ok(written);
            }
            WORKSPACE.with_borrow_mut(|workspace| self.encrypt(socket, rope, workspace))?;
        }
    }

    /// Sends `close_notify` if the socket can accept it now.
    pub(super) fn close(&mut self, socket: &TcpSocket) {
        // Ignore errors because the connection is closing anyway.
        let _ = self.say_goodbye();
        let _ = self.flush(socket);
    }

    fn say_goodbye(&mut self) -> io::Result<()> {
        let mut goodbye = [0; WIRE_LEN - RECORD_LEN];
        let mut traffic = self.open()?;
        let len = traffic.queue_close_notify(&mut goodbye);
        let goodbye = &goodbye[..len.map_err(io::Error::other)?];
        self.leaving.push(Bytes::copy_from_slice(goodbye));
        Ok(())
    }

    /// Processes the next received record or the next message that rustls wants to send. Plaintext
    /// goes into `room` as far as it fits.
    fn step(&mut self, room: Option<&mut Room<'_>>) -> Result<Step, rustls::Error> {
        let status = self.connection.process_tls_records(&mut self.arrived);
        let mut discard = status.discard;
        let step = match status.state {
            Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                let mut room = room;
                while let Some(record) = traffic.next_record() {
                    let record = record?;
                    discard += record.discard;
                    let taken = match &mut room {
                        Some(room) if self.plain.is_empty() => room.put(record.payload),
                        _ => 0,
                    };
                    if taken < record.payload.len() {
                        PLAINTEXT.with_borrow_mut(|pool| pool.lend(&mut self.plain));
                        self.plain.extend_from_slice(&record.payload[taken..]);
                    }
                }
                Ok(Step::Taken)
            }
            Ok(ConnectionState::EncodeTlsData(data)) => {
                self.leaving.push(encoded(data));
                Ok(Step::Taken)
            }
            Ok(ConnectionState::TransmitTlsData(data)) => {
                // The records are queued ahead of all later output.
                data.done();
                Ok(Step::Taken)
            }
            Ok(ConnectionState::WriteTraffic(_)) => Ok(Step::Open),
            Ok(ConnectionState::PeerClosed) => {
                self.has_ended = true;
                Ok(Step::Taken)
            }
            // Early data is disabled, so it cannot occur here.
            Ok(_) => Ok(Step::Blocked),
            Err(error) => Err(error),
        };
        self.arrived.advance(discard);
        step
    }

    /// Marks the connection as failed and queues the alert for the client.
    fn break_off(&mut self, error: rustls::Error) -> io::Error {
        self.is_broken = true;
        // rustls processes no input while it has output pending.
        while self.connection.wants_write() && self.step(None).is_ok() {}
        match error {
            // rustls would print the reason inside the names of its wrappers.
            rustls::Error::InvalidCertificate(CertificateError::Other(reason)) => {
                let message = format!("invalid peer certificate: {reason}");
                io::Error::new(ErrorKind::InvalidData, message)
            }
            error => io::Error::new(ErrorKind::InvalidData, error),
        }
    }

    /// Reads more records. Returns false if none are available or the stream has ended.
    fn receive(&mut self, socket: &TcpSocket, is_drained: &mut bool) -> io::Result<bool> {
        CIPHERTEXT.with_borrow_mut(|pool| pool.lend(&mut self.arrived));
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
        // Many clients close without sending `close_notify`.
        self.has_ended |= received == Some(0);
        *is_drained = received.is_some_and(|len| len < wanted);
        Ok(received.is_some_and(|len| len > 0))
    }

    /// Returns empty buffers to the thread, so that an idle connection holds none.
    fn rest(&mut self) {
        CIPHERTEXT.with_borrow_mut(|pool| pool.reclaim(&mut self.arrived));
        PLAINTEXT.with_borrow_mut(|pool| pool.reclaim(&mut self.plain));
    }

    /// Returns the encryptor if the handshake allows it. Plaintext received in the meantime is
    /// buffered.
    fn open(&mut self) -> io::Result<WriteTraffic<'_, ServerConnectionData>> {
        if self.is_broken {
            return Err(ErrorKind::NotConnected.into());
        }
        loop {
            match self.step(None) {
                Ok(Step::Taken) => {}
                Ok(Step::Open) => break,
                Ok(Step::Blocked) => return Err(ErrorKind::NotConnected.into()),
                Err(error) => return Err(self.break_off(error)),
            }
        }
        match self.connection.process_tls_records(&mut self.arrived).state {
            Ok(ConnectionState::WriteTraffic(traffic)) => Ok(traffic),
            // Not expected: the previous step returned `Open`.
            _ => Err(ErrorKind::NotConnected.into()),
        }
    }

    /// Encrypts the next bytes and sends as much as the socket accepts.
    fn encrypt(
        &mut self,
        socket: &TcpSocket,
        rope: &Rope,
        workspace: &mut Workspace,
    ) -> io::Result<()> {
        let most = self.records_per_send;
        let mut traffic = self.open()?;
        let Workspace { joined, records } = workspace;
        records.resize(records.len().max(most * WIRE_LEN), 0);
        let mut slices = NO_SLICES.map(IoSlice::new);
        let count = rope.slices(&mut slices);
        let mut contents = Contents {
            slices: &slices[..count],
            at: 0,
        };
        let (mut len, mut owed) = (0, 0);
        for _ in 0..most {
            let Some(content) = contents.next(joined) else {
                break;
            };
            let encrypted = traffic.encrypt(content, &mut records[len..]);
            len += encrypted.map_err(io::Error::other)?;
            owed += content.len();
        }
        self.owed = owed;
        let records = &records[..len];
        // Without `MSG_MORE`, each write would end a TCP segment.
        let flags = match owed < rope.len() {
            true => libc::MSG_MORE,
            false => 0,
        };
        // `open` may have queued an alert, which has an earlier sequence number.
        let sent = match self.leaving.is_empty() {
            true => socket.send(&[IoSlice::new(records)], flags)?.unwrap_or(0),
            false => 0,
        };
        if sent < len {
            self.records_per_send = MIN_RECORDS_PER_SEND;
        } else if owed == most * RECORD_LEN {
            self.records_per_send = MAX_RECORDS_PER_SEND.min(2 * most);
        }
        self.leaving.push(Bytes::copy_from_slice(&records[sent..]));
        Ok(())
    }

    /// Sends the queued records. Returns whether all were sent.
    fn flush(&mut self, socket: &TcpSocket) -> io::Result<bool> {
        while !self.leaving.is_empty() {
            match socket.send_rope(&self.leaving)? {
                Some(sent) => self.leaving.advance(sent),
                None => return Ok(false),
            }
        }
        Ok(true)
    }
}

/// Splits a rope's chunks into record payloads, joining short chunks.
struct Contents<'a> {
    slices: &'a [IoSlice<'a>],
    /// Bytes already taken from the first slice.
    at: usize,
}

impl<'a> Contents<'a> {
    fn next<'b>(&mut self, joined: &'b mut Vec<u8>) -> Option<&'b [u8]>
    where
        'a: 'b,
    {
        let next = self.peek()?;
        if next.len() >= RECORD_LEN || self.slices.len() == 1 {
            let content = &next[..next.len().min(RECORD_LEN)];
            self.take(content.len());
            return Some(content);
        }
        joined.clear();
        while let Some(next) = self.peek()
            && joined.len() < RECORD_LEN
        {
            let len = next.len().min(RECORD_LEN - joined.len());
            joined.extend_from_slice(&next[..len]);
            self.take(len);
        }
        Some(joined)
    }

    fn peek(&self) -> Option<&'a [u8]> {
        self.slices.first().map(|first| &first[self.at..])
    }

    fn take(&mut self, len: usize) {
        self.at += len;
        if self.at == self.slices[0].len() {
            self.slices = &self.slices[1..];
            self.at = 0;
        }
    }
}

fn encoded<Data>(mut data: EncodeTlsData<'_, Data>) -> Bytes {
    let Err(EncodeError::InsufficientSize(size)) = data.encode(&mut []) else {
        return Bytes::new();
    };
    let mut records = vec![0; size.required_size];
    let len = data.encode(&mut records).unwrap_or(0);
    records.truncate(len);
    records.into()
}

impl fmt::Debug for TlsLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsLayer").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_full_however_the_pieces_fall() {
        let all: Vec<u8> = (0..5 * RECORD_LEN + 77)
            .map(|at| (at % 251) as u8)
            .collect();
        for lens in [
            vec![all.len()],
            vec![100; all.len() / 100 + 1],
            vec![3, 20_000, 1, 1, 40_000, 90_000],
        ] {
            let mut rest = &all[..];
            let pieces = lens.iter().map(|len| {
                let piece;
                (piece, rest) = rest.split_at(rest.len().min(*len));
                IoSlice::new(piece)
            });
            let pieces: Vec<IoSlice<'_>> = pieces.filter(|piece| !piece.is_empty()).collect();
            let mut contents = Contents {
                slices: &pieces,
                at: 0,
            };
            let (mut joined, mut seen, mut count) = (Vec::new(), Vec::new(), 0);
            while let Some(content) = contents.next(&mut joined) {
                assert!((1..=RECORD_LEN).contains(&content.len()));
                seen.extend_from_slice(content);
                count += 1;
            }
            assert!(seen == all);
            assert!(count <= all.len().div_ceil(RECORD_LEN) + pieces.len());
        }
    }
}
