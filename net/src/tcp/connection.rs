//! A TCP connection bound to an executor.

use super::rope::Rope;
use super::socket::{TcpPath, TcpSocket};
use super::tls::TlsLayer;
use crate::runtime::{Spinner, TimeSlice};
use crate::tls::TcpIdentity;
use bytes::BytesMut;
use millrace_runtime::{readable, sleep};
use std::cell::{Cell, RefCell};
use std::io;
use std::mem::MaybeUninit;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

/// Bytes of a long message to wait for per wake-up, unless fewer remain. Waking for each segment or
/// TLS record would cost more than the read. The value is small enough never to block the sender.
const LONG_READ: usize = 64 << 10;

/// Remainders shorter than this are read as they arrive.
const SHORT_READ: usize = 16 << 10;

/// The pause after a socket was reported writable but accepted nothing. io_uring completes every
/// poll at once after the peer has shut down its sending side.
pub(crate) const WRITE_RETRY_DELAY: Duration = Duration::from_millis(10);

/// Accepts the connections of one listening socket.
#[derive(Debug)]
pub struct TcpAcceptor {
    listener: Listener,
    spinner: Spinner,
}

#[derive(Debug)]
enum Listener {
    System(TcpListener),
    #[cfg(feature = "simulated")]
    Simulated(millrace_runtime::simulated::network::Listener),
}

impl TcpAcceptor {
    /// Takes over a listening socket from [`super::bind_tcp_group`]. Its connections use `spinner`
    /// to keep the executor awake.
    ///
    /// # Errors
    /// The socket is broken.
    pub fn new(listener: TcpListener, spinner: Spinner) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        crate::timestamp::enable(&listener);
        let listener = Listener::System(listener);
        Ok(Self { listener, spinner })
    }

    #[cfg(feature = "simulated")]
    pub(super) fn from_simulated(
        listener: millrace_runtime::simulated::network::Listener,
        spinner: Spinner,
    ) -> Self {
        let listener = Listener::Simulated(listener);
        Self { listener, spinner }
    }

    /// Accepts the next connection.
    ///
    /// # Errors
    /// The system is out of file descriptors or memory.
    ///
    /// # Panics
    /// If called outside a runtime.
    pub async fn accept(&self) -> io::Result<TcpConnection> {
        let listener = match &self.listener {
            Listener::System(listener) => listener,
            #[cfg(feature = "simulated")]
            Listener::Simulated(listener) => {
                let socket = super::simulated::accept(listener).await.into();
                return TcpConnection::join(socket, self.spinner);
            }
        };
        let mut time_slice = TimeSlice::default();
        loop {
            time_slice.proceed().await;
            match listener.accept() {
                // Skip a connection that was reset before it was accepted, for example by a port
                // scanner.
                Ok((stream, _)) => match TcpConnection::join(stream.into(), self.spinner) {
                    Ok(connection) => return Ok(connection),
                    Err(_) => continue,
                },
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    time_slice.wait_for(readable(listener.as_raw_fd())).await;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// Space for up to `len` more bytes at the end of a buffer, limited by its capacity.
#[derive(Debug)]
pub struct ReadBuffer<'a> {
    /// The buffer.
    pub bytes: &'a mut BytesMut,
    /// The maximum number of bytes to append.
    pub len: usize,
}

impl ReadBuffer<'_> {
    pub(super) fn spare_len(&self) -> usize {
        self.len.min(self.bytes.capacity() - self.bytes.len())
    }

    pub(super) fn spare(&mut self) -> &mut [MaybeUninit<u8>] {
        let len = self.spare_len();
        &mut self.bytes.spare_capacity_mut()[..len]
    }

    /// Copies as much of `bytes` as fits and returns the number of bytes copied.
    pub(super) fn put(&mut self, bytes: &[u8]) -> usize {
        let len = bytes.len().min(self.spare_len());
        self.bytes.extend_from_slice(&bytes[..len]);
        self.len -= len;
        len
    }
}

/// A TCP connection. One task may await reads while another awaits writes.
#[derive(Debug)]
pub struct TcpConnection {
    socket: TcpSocket,
    /// `None` for a plaintext connection.
    tls: RefCell<Option<TlsLayer>>,
    local: SocketAddr,
    peer: SocketAddr,
    spinner: Spinner,
    received: Cell<u64>,
    sent: Cell<u64>,
    /// Whether the client's last message was large.
    is_bulk: Cell<bool>,
    /// The number of bytes that makes the socket readable (`SO_RCVLOWAT`).
    read_threshold: Cell<usize>,
}

impl TcpConnection {
    /// Takes over a new connection, or one that has left another executor
    /// ([`TcpConnection::leave`]).
    ///
    /// # Errors
    /// The connection is broken.
    pub fn join(socket: TcpSocket, spinner: Spinner) -> io::Result<Self> {
        socket.set_nodelay()?;
        let (local, peer) = socket.addresses()?;
        Ok(Self {
            local,
            peer,
            socket,
            tls: RefCell::default(),
            spinner,
            received: Cell::new(0),
            sent: Cell::new(0),
            is_bulk: Cell::new(false),
            read_threshold: Cell::new(1),
        })
    }

    /// Limits the kernel's memory for unread bytes, and for unsent ones, to about `len` bytes each. The receive buffer never shrinks.
    ///
    /// # Errors
    /// The connection is broken.
    pub fn limit_buffers(&self, len: usize) -> io::Result<()> {
        self.socket.limit_buffers(len)
    }

    /// Duplicates the socket for another executor. Afterwards this handle must not be read, written
    /// or shut down.
    ///
    /// # Errors
    /// The process is out of file descriptors.
    pub fn leave(&self) -> io::Result<TcpSocket> {
        self.set_read_threshold(1);
        self.socket.try_clone()
    }

    /// Starts TLS. `prefix` holds the bytes already read from the client.
    ///
    /// # Errors
    /// The identity cannot be used.
    pub fn start_tls(&self, identity: &TcpIdentity, prefix: BytesMut) -> io::Result<()> {
        let layer = TlsLayer::start(identity, prefix)?;
        self.tls.replace(Some(layer));
        Ok(())
    }

    /// Takes the TLS state, if any, for the executor that takes over the connection.
    #[must_use]
    pub fn take_tls(&self) -> Option<TlsLayer> {
        self.tls.take()
    }

    /// Attaches the TLS state that the connection had on another executor.
    #[must_use]
    pub fn with_tls(self, layer: Option<TlsLayer>) -> Self {
        self.tls.replace(layer);
        self
    }

    /// Returns whether the connection is encrypted.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.tls.borrow().is_some()
    }

    /// Returns the client's verified certificate, if it presented one. Broker certificates are
    /// excluded.
    #[must_use]
    pub fn client_certificate(&self) -> Option<Vec<u8>> {
        let tls = self.tls.borrow();
        tls.as_ref()?.client_certificate().map(<[u8]>::to_vec)
    }

    /// Returns the server name (SNI) that a TLS client requested.
    #[must_use]
    pub fn server_name(&self) -> Option<String> {
        let tls = self.tls.borrow();
        tls.as_ref()?.server_name().map(str::to_owned)
    }

    /// Returns the address that the client connected to.
    #[must_use]
    pub fn local(&self) -> SocketAddr {
        self.local
    }

    /// Returns the client's address.
    #[must_use]
    pub fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// Returns the total bytes sent and received, including unread ones. A change shows that the
    /// connection is alive.
    #[must_use]
    pub fn traffic(&self) -> u64 {
        let unread = match self.read_threshold.get() {
            1 => 0,
            _ => self.socket.unread(),
        };
        self.received.get() + self.sent.get() + unread as u64
    }

    /// Returns the bytes that the peer has sent so far, read or not. Returns `None` if flow control
    /// may be holding further bytes at the peer.
    #[must_use]
    pub fn sent_by_peer(&self) -> Option<u64> {
        let is_open = self.socket.is_window_open();
        is_open.then(|| self.received.get() + self.socket.unread() as u64)
    }

    /// Makes room for 1 MiB of unread bytes, unless the buffers were limited. Unlike `SO_RCVBUF`, a
    /// high read threshold is not capped by `net.core.rmem_max` and keeps automatic tuning on.
    pub fn grow_receive_buffer(&self) {
        let threshold = self.read_threshold.get();
        self.set_read_threshold(1 << 20);
        self.set_read_threshold(threshold);
    }

    /// Returns the bytes received so far.
    #[must_use]
    pub fn received(&self) -> u64 {
        self.received.get()
    }

    /// Returns the kernel's timestamp for the last read. The kernel merges waiting segments, and
    /// keeps the time of the newest.
    #[must_use]
    pub fn arrival(&self) -> Option<Instant> {
        self.socket.arrival.get()
    }

    /// Returns the number of received bytes that the TLS layer holds.
    #[must_use]
    pub fn buffered(&self) -> usize {
        self.tls.borrow().as_ref().map_or(0, TlsLayer::buffered)
    }

    /// Returns the state of the path to the client.
    #[must_use]
    pub fn path(&self) -> TcpPath {
        self.socket.path()
    }

    /// Returns the bytes sent so far.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.sent.get()
    }

    /// Reads available bytes into the buffers, in order, and returns their number. Returns `None` if
    /// no data is available and `Some(0)` at end of stream.
    ///
    /// # Errors
    /// The connection is broken.
    ///
    /// # Panics
    /// If the first buffer has no space, because the result would look like end of stream.
    pub fn try_read<const N: usize>(
        &self,
        buffers: [ReadBuffer<'_>; N],
    ) -> io::Result<Option<usize>> {
        assert!(buffers[0].spare_len() > 0, "there is room to read into");
        let read = match &mut *self.tls.borrow_mut() {
            None => self.socket.receive(buffers)?,
            Some(tls) => tls.read(&self.socket, buffers)?,
        };
        let Some(read) = read else {
            return Ok(None);
        };
        self.received.set(self.received.get() + read as u64);
        Ok(Some(read))
    }

    /// Records that a message of `len` bytes was read. After a short message the executor spins,
    /// because more is likely to follow soon.
    pub fn record_read(&self, len: usize) {
        self.is_bulk.set(!Spinner::is_small_transfer(len));
        self.record_activity(len);
    }

    /// Waits for data, end of stream or an error.
    ///
    /// # Panics
    /// If called outside a runtime.
    pub async fn readable(&self) {
        self.set_read_threshold(1);
        self.read_ready().await;
    }

    /// Like `readable`, for a caller that needs `expected_len` more bytes. Returns when all or a large
    /// part of them have arrived.
    ///
    /// # Panics
    /// If called outside a runtime.
    pub async fn readable_for(&self, expected_len: usize) {
        // Ciphertext is never shorter than its plaintext.
        match expected_len.saturating_sub(self.buffered()) {
            ..SHORT_READ => self.set_read_threshold(1),
            missing => self.set_read_threshold(missing.min(LONG_READ)),
        }
        self.read_ready().await;
    }

    /// Waits until a read can make progress. The socket may never become readable while the TLS
    /// layer holds the client's last bytes, or handshake messages that the client waits for.
    async fn read_ready(&self) {
        let tls = |check: fn(&TlsLayer) -> bool| self.tls.borrow().as_ref().is_some_and(check);
        if tls(TlsLayer::is_readable) {
            return;
        }
        match tls(TlsLayer::has_unsent_messages) {
            true => self.socket.writable().await,
            false => self.socket.readable().await,
        }
    }

    fn set_read_threshold(&self, threshold: usize) {
        // If the system call fails, the previous threshold stays in effect.
        if self.read_threshold.get() != threshold && self.socket.set_min_readable(threshold).is_ok()
        {
            self.read_threshold.set(threshold);
        }
    }

    /// Writes as much of `rope` as the socket accepts now. Returns true if everything was written.
    ///
    /// # Errors
    /// The connection is broken.
    pub fn try_write_all(&self, rope: &mut Rope) -> io::Result<bool> {
        let len = rope.len();
        if let Some(tls) = &mut *self.tls.borrow_mut() {
            let written = tls.write(&self.socket, rope)?;
            self.sent.set(self.sent.get() + written as u64);
            self.record_activity(len);
            return Ok(rope.is_empty());
        }
        while !rope.is_empty() {
            match self.socket.send_rope(rope)? {
                Some(written) => self.record_write(rope, written),
                None => return Ok(false),
            }
        }
        self.record_activity(len);
        Ok(true)
    }

    /// Writes at least the next `len` bytes of `rope`, or all of it if it is shorter.
    ///
    /// # Errors
    /// The connection is broken.
    pub async fn write(&self, rope: &mut Rope, len: usize) -> io::Result<()> {
        let until = rope.len().saturating_sub(len);
        let mut time_slice = TimeSlice::default();
        let mut blocked_at = None;
        while rope.len() > until {
            if !self.try_write_all(rope)? {
                if blocked_at.replace(rope.len()) == Some(rope.len()) {
                    sleep(WRITE_RETRY_DELAY).await;
                }
                self.socket.writable().await;
            }
            time_slice.proceed().await;
        }
        Ok(())
    }

    /// Shuts the connection down, which notifies the client and wakes waiting tasks.
    pub fn shut_down(&self) {
        if let Some(tls) = &mut *self.tls.borrow_mut() {
            tls.close(&self.socket);
        }
        self.socket.shut_down();
    }

    fn record_activity(&self, len: usize) {
        if !self.is_bulk.get() && Spinner::is_small_transfer(len) {
            self.spinner.record_activity();
        }
    }

    fn record_write(&self, rope: &mut Rope, written: usize) {
        self.sent.set(self.sent.get() + written as u64);
        rope.advance(written);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use std::net::TcpStream;

    use millrace_runtime::Kind;
    use socket2::SockRef;

    use super::*;
    use crate::tcp::socket::SENDS;

    #[test]
    fn a_blocked_write_to_a_half_closed_connection_does_not_spin() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.shutdown(std::net::Shutdown::Write).unwrap();
        let acceptor = TcpAcceptor::new(listener, Spinner::new(Duration::ZERO)).unwrap();
        let sends = async {
            let connection = acceptor.accept().await.unwrap();
            let mut rope = Rope::default();
            rope.extend(vec![bytes::Bytes::from(vec![0; 1 << 20]); 64]);
            let before = SENDS.get();
            let write = async { connection.write(&mut rope, usize::MAX).await.unwrap() };
            futures_lite::future::or(sleep(10 * WRITE_RETRY_DELAY), write).await;
            SENDS.get() - before
        };
        let sends = millrace_runtime::run(Kind::Uring, sends).unwrap();
        assert!(sends < 100, "{sends}");
    }

    #[test]
    fn a_connection_reset_before_accept_is_skipped() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let reset_client = TcpStream::connect(address).unwrap();
        SockRef::from(&reset_client)
            .set_linger(Some(Duration::ZERO))
            .unwrap();
        drop(reset_client);
        let client = TcpStream::connect(address).unwrap();
        let acceptor = TcpAcceptor::new(listener, Spinner::new(Duration::ZERO)).unwrap();
        let accepted = async { acceptor.accept().await.unwrap() };
        let accepted = millrace_runtime::run(Kind::Uring, accepted).unwrap();
        assert_eq!(accepted.peer(), client.local_addr().unwrap());
    }
}
