//! One TCP connection on its executor.

use super::rope::Rope;
use super::socket::TcpSocket;
use super::tls::TlsLayer;
use crate::runtime::{Spinner, Stint};
use crate::tls::TcpIdentity;
use bytes::BytesMut;
use millrace_runtime::readable;
use std::cell::{Cell, RefCell};
use std::io;
use std::mem::MaybeUninit;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsRawFd;

/// Bytes that a long message is read by, unless less of it is left: a wake-up for each segment or TLS record would cost more than to
/// read it. Few enough that the other end is never held up.
const LONG_READ: usize = 64 << 10;

/// Fewer are read as they come.
const SHORT_READ: usize = 16 << 10;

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
    /// Takes over a listening socket of [`super::bind_tcp_group`]. Its connections keep the
    /// executor awake by `spinner`.
    ///
    /// # Errors
    /// The socket is broken.
    pub fn new(listener: TcpListener, spinner: Spinner) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        let listener = Listener::System(listener);
        Ok(Self { listener, spinner })
    }

    #[cfg(feature = "simulated")]
    pub(super) fn of_simulated(
        listener: millrace_runtime::simulated::network::Listener,
        spinner: Spinner,
    ) -> Self {
        let listener = Listener::Simulated(listener);
        Self { listener, spinner }
    }

    /// The next connection.
    ///
    /// # Errors
    /// The system has no descriptor or memory for it.
    ///
    /// # Panics
    /// Outside of a runtime.
    pub async fn accept(&self) -> io::Result<TcpConnection> {
        let listener = match &self.listener {
            Listener::System(listener) => listener,
            #[cfg(feature = "simulated")]
            Listener::Simulated(listener) => {
                let socket = super::simulated::accept(listener).await.into();
                return TcpConnection::join(socket, self.spinner);
            }
        };
        let mut stint = Stint::default();
        loop {
            stint.go_on().await;
            match listener.accept() {
                // Who was reset before it was accepted, as by a scanner of ports, is gone already.
                Ok((stream, _)) => match TcpConnection::join(stream.into(), self.spinner) {
                    Ok(connection) => return Ok(connection),
                    Err(_) => continue,
                },
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    stint.awaiting(readable(listener.as_raw_fd())).await;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// Up to `len` more bytes at the end of a buffer, no more than it has capacity for.
#[derive(Debug)]
pub struct Room<'a> {
    /// The buffer.
    pub of: &'a mut BytesMut,
    /// Bytes.
    pub len: usize,
}

impl Room<'_> {
    pub(super) fn spare_len(&self) -> usize {
        self.len.min(self.of.capacity() - self.of.len())
    }

    pub(super) fn spare(&mut self) -> &mut [MaybeUninit<u8>] {
        let len = self.spare_len();
        &mut self.of.spare_capacity_mut()[..len]
    }

    /// Copies what fits of `bytes`, and returns how many that are.
    pub(super) fn put(&mut self, bytes: &[u8]) -> usize {
        let len = bytes.len().min(self.spare_len());
        self.of.extend_from_slice(&bytes[..len]);
        self.len -= len;
        len
    }
}

/// A connection. What it reads and writes may be awaited by two tasks at the same time, one
/// each.
#[derive(Debug)]
pub struct TcpConnection {
    socket: TcpSocket,
    /// None for one in plain.
    tls: RefCell<Option<TlsLayer>>,
    local: SocketAddr,
    peer: SocketAddr,
    spinner: Spinner,
    received: Cell<u64>,
    sent: Cell<u64>,
    /// The client sent much at once when it was heard last.
    is_bulk: Cell<bool>,
    /// Bytes with which the socket counts as readable.
    least: Cell<usize>,
}

impl TcpConnection {
    /// Takes over a connection: a new one, or one that has left its executor ([`TcpConnection::leave`]).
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
            least: Cell::new(1),
        })
    }

    /// Limits the kernel's memory for unread bytes, and for unsent ones, to about `len` bytes each. The receive buffer never shrinks.
    ///
    /// # Errors
    /// The connection is broken.
    pub fn limit_buffers(&self, len: usize) -> io::Result<()> {
        self.socket.limit_buffers(len)
    }

    /// The connection, for another executor. Nothing may be read or written here any more, nor the connection shut down.
    ///
    /// # Errors
    /// The process has no descriptor left.
    pub fn leave(&self) -> io::Result<TcpSocket> {
        self.read_by(1);
        self.socket.try_clone()
    }

    /// Goes on by TLS: `begun` are the first bytes of the client, which were read in plain.
    ///
    /// # Errors
    /// The identity cannot be used.
    pub fn begin_tls(&self, identity: &TcpIdentity, begun: BytesMut) -> io::Result<()> {
        let layer = TlsLayer::begin(identity, begun)?;
        self.tls.replace(Some(layer));
        Ok(())
    }

    /// The state of TLS, if there is any, for the executor that goes on with the connection.
    #[must_use]
    pub fn take_tls(&self) -> Option<TlsLayer> {
        self.tls.take()
    }

    /// The connection with the state of TLS that it had on another executor.
    #[must_use]
    pub fn with_tls(self, layer: Option<TlsLayer>) -> Self {
        self.tls.replace(layer);
        self
    }

    /// Whether nobody can listen to it.
    #[must_use]
    pub fn has_tls(&self) -> bool {
        self.tls.borrow().is_some()
    }

    /// The certificate by which the client has proved who it is, if it has shown one. A broker's is none.
    #[must_use]
    pub fn client_certificate(&self) -> Option<Vec<u8>> {
        let tls = self.tls.borrow();
        tls.as_ref()?.client_certificate().map(<[u8]>::to_vec)
    }

    /// The name by which the client has called, if it did so by TLS.
    #[must_use]
    pub fn server_name(&self) -> Option<String> {
        let tls = self.tls.borrow();
        tls.as_ref()?.server_name().map(str::to_owned)
    }

    /// The address that the client connected to.
    #[must_use]
    pub fn local(&self) -> SocketAddr {
        self.local
    }

    /// The client's address.
    #[must_use]
    pub fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// Bytes received and sent so far, read or not: what has changed since a look shows life.
    #[must_use]
    pub fn traffic(&self) -> u64 {
        let unread = match self.least.get() {
            1 => 0,
            _ => self.socket.unread(),
        };
        self.received.get() + self.sent.get() + unread as u64
    }

    /// Bytes received so far.
    #[must_use]
    pub fn received(&self) -> u64 {
        self.received.get()
    }

    /// Bytes sent so far.
    #[must_use]
    pub fn sent(&self) -> u64 {
        self.sent.get()
    }

    /// Reads what is there into the rooms, one after the other, and returns how many bytes that are. `None`: nothing is there now.
    /// `Some(0)`: the client sends no more.
    ///
    /// # Errors
    /// The connection is broken.
    ///
    /// # Panics
    /// If the first room is empty: the answer would look like the end.
    pub fn try_read<const N: usize>(&self, rooms: [Room<'_>; N]) -> io::Result<Option<usize>> {
        assert!(rooms[0].spare_len() > 0, "there is room to read into");
        let read = match &mut *self.tls.borrow_mut() {
            None => self.socket.receive(rooms)?,
            Some(tls) => tls.read(&self.socket, rooms)?,
        };
        let Some(read) = read else {
            return Ok(None);
        };
        self.received.set(self.received.get() + read as u64);
        Ok(Some(read))
    }

    /// A message of `len` bytes has been read. Unless it is long, more is likely to follow soon, and the executor stays awake
    /// for it.
    pub fn heard(&self, len: usize) {
        self.is_bulk.set(!Spinner::is_worth_it(len));
        self.was_active(len);
    }

    /// Waits until there is something to read, the end, or an error.
    ///
    /// # Panics
    /// Outside of a runtime.
    pub async fn readable(&self) {
        self.read_by(1);
        self.news().await;
    }

    /// The same for who still needs `wanted` bytes before it can begin. Returns when they or many of them are there.
    ///
    /// # Panics
    /// Outside of a runtime.
    pub async fn readable_for(&self, wanted: usize) {
        let here = self.tls.borrow().as_ref().map_or(0, TlsLayer::here);
        // What is encrypted is no shorter than what it says.
        match wanted.saturating_sub(here) {
            ..SHORT_READ => self.read_by(1),
            missing => self.read_by(missing.min(LONG_READ)),
        }
        self.news().await;
    }

    /// A client that has said goodbye by TLS may wait for the answer: its socket has nothing more to tell then.
    async fn news(&self) {
        let has_ended = self.tls.borrow().as_ref().is_some_and(TlsLayer::has_ended);
        if !has_ended {
            self.socket.readable().await;
        }
    }

    fn read_by(&self, least: usize) {
        // Where the system refuses it, it goes on as it was: readable at every byte.
        if self.least.get() != least && self.socket.set_least(least).is_ok() {
            self.least.set(least);
        }
    }

    /// Writes of `rope` what the socket takes now. True when that is all.
    ///
    /// # Errors
    /// The connection is broken.
    pub fn try_write_all(&self, rope: &mut Rope) -> io::Result<bool> {
        let len = rope.len();
        if let Some(tls) = &mut *self.tls.borrow_mut() {
            let written = tls.write(&self.socket, rope)?;
            self.sent.set(self.sent.get() + written as u64);
            self.was_active(len);
            return Ok(rope.is_empty());
        }
        while !rope.is_empty() {
            match self.socket.send_rope(rope)? {
                Some(written) => self.wrote(rope, written),
                None => return Ok(false),
            }
        }
        self.was_active(len);
        Ok(true)
    }

    /// Writes the next `len` bytes of `rope`, or all if there are fewer, perhaps more.
    ///
    /// # Errors
    /// The connection is broken.
    pub async fn write(&self, rope: &mut Rope, len: usize) -> io::Result<()> {
        let until = rope.len().saturating_sub(len);
        let mut stint = Stint::default();
        while rope.len() > until {
            if !self.try_write_all(rope)? {
                self.socket.writable().await;
            }
            stint.go_on().await;
        }
        Ok(())
    }

    /// Tells the client, and whoever waits here, that the connection is over.
    pub fn shut_down(&self) {
        if let Some(tls) = &mut *self.tls.borrow_mut() {
            tls.close(&self.socket);
        }
        self.socket.shut_down();
    }

    fn was_active(&self, len: usize) {
        if !self.is_bulk.get() && Spinner::is_worth_it(len) {
            self.spinner.active();
        }
    }

    fn wrote(&self, rope: &mut Rope, written: usize) {
        self.sent.set(self.sent.get() + written as u64);
        rope.advance(written);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use std::net::TcpStream;
    use std::time::Duration;

    use millrace_runtime::Kind;
    use socket2::SockRef;

    use super::*;

    #[test]
    fn who_is_reset_before_it_is_accepted_is_passed_over() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let leaving = TcpStream::connect(address).unwrap();
        SockRef::from(&leaving)
            .set_linger(Some(Duration::ZERO))
            .unwrap();
        drop(leaving);
        let client = TcpStream::connect(address).unwrap();
        let acceptor = TcpAcceptor::new(listener, Spinner::new(Duration::ZERO)).unwrap();
        let accepted = async { acceptor.accept().await.unwrap() };
        let accepted = millrace_runtime::run(Kind::Uring, accepted).unwrap();
        assert_eq!(accepted.peer(), client.local_addr().unwrap());
    }
}
