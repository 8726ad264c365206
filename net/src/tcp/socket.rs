//! A connected socket: the system's, or one of a simulated network.

use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::fd::AsRawFd;

use bytes::BufMut;
use millrace_runtime::{readable, writable};
use socket2::{Domain, SockRef, Socket, Type};

use super::connection::Room;
use super::rope::{NO_SLICES, Rope};
use crate::bind::plain;

/// See the module's documentation. May be handed to another shard.
#[derive(Debug)]
pub struct TcpSocket(Carrier);

#[derive(Debug)]
enum Carrier {
    System(TcpStream),
    #[cfg(feature = "simulated")]
    Simulated(super::simulated::Streams),
}

impl From<TcpStream> for TcpSocket {
    fn from(stream: TcpStream) -> Self {
        Self(Carrier::System(stream))
    }
}

#[cfg(feature = "simulated")]
impl From<super::simulated::Streams> for TcpSocket {
    fn from(streams: super::simulated::Streams) -> Self {
        Self(Carrier::Simulated(streams))
    }
}

impl TcpSocket {
    /// Connects to whoever listens there.
    ///
    /// # Errors
    /// Nobody does, or the host is not reached.
    ///
    /// # Panics
    /// Outside of a runtime.
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        #[cfg(feature = "simulated")]
        if millrace_runtime::simulated::is_here() {
            return super::simulated::connect(address).await.map(Self::from);
        }
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        socket.set_nonblocking(true)?;
        match socket.connect(&address.into()) {
            Err(error) if error.raw_os_error() == Some(libc::EINPROGRESS) => {
                writable(socket.as_raw_fd()).await;
            }
            connected => connected?,
        }
        match socket.take_error()? {
            Some(error) => Err(error),
            None => Ok(TcpStream::from(socket).into()),
        }
    }

    /// The addresses of this end and of the other.
    pub(super) fn addresses(&self) -> io::Result<(SocketAddr, SocketAddr)> {
        match &self.0 {
            Carrier::System(stream) => {
                Ok((plain(stream.local_addr()?), plain(stream.peer_addr()?)))
            }
            #[cfg(feature = "simulated")]
            Carrier::Simulated(streams) => Ok(streams.addresses()),
        }
    }

    /// Sends small pieces at once.
    pub(super) fn set_nodelay(&self) -> io::Result<()> {
        match &self.0 {
            Carrier::System(stream) => stream.set_nodelay(true),
            #[cfg(feature = "simulated")]
            Carrier::Simulated(_) => Ok(()),
        }
    }

    /// See [`super::TcpConnection::limit_buffers`].
    pub(super) fn limit_buffers(&self, len: usize) -> io::Result<()> {
        match &self.0 {
            Carrier::System(stream) => {
                let socket = SockRef::from(stream);
                // The kernel doubles the value to allow for its overhead.
                // A smaller buffer than at the handshake would drop segments inside the advertised window.
                socket.set_recv_buffer_size(len.max(socket.recv_buffer_size()?) / 2)?;
                // Unlike a fixed send buffer, this does not limit the bytes in flight.
                socket.set_tcp_notsent_lowat(u32::try_from(len / 2).unwrap_or(u32::MAX))
            }
            #[cfg(feature = "simulated")]
            Carrier::Simulated(_) => Ok(()),
        }
    }

    /// The same connection, for another shard.
    pub(super) fn try_clone(&self) -> io::Result<Self> {
        match &self.0 {
            Carrier::System(stream) => stream.try_clone().map(Self::from),
            #[cfg(feature = "simulated")]
            Carrier::Simulated(streams) => Ok(streams.clone().into()),
        }
    }

    /// Waits until there is something to read, the end, or an error.
    ///
    /// # Panics
    /// Outside of a runtime.
    pub async fn readable(&self) {
        match &self.0 {
            Carrier::System(stream) => readable(stream.as_raw_fd()).await,
            #[cfg(feature = "simulated")]
            Carrier::Simulated(streams) => streams.readable().await,
        }
    }

    /// Waits until something can be written, or there is an error.
    pub(super) async fn writable(&self) {
        match &self.0 {
            Carrier::System(stream) => writable(stream.as_raw_fd()).await,
            #[cfg(feature = "simulated")]
            Carrier::Simulated(streams) => streams.writable().await,
        }
    }

    /// Ends both directions.
    pub(super) fn shut_down(&self) {
        match &self.0 {
            // An error means that the connection is over already.
            Carrier::System(stream) => drop(stream.shutdown(Shutdown::Both)),
            #[cfg(feature = "simulated")]
            Carrier::Simulated(streams) => streams.shut_down(),
        }
    }

    /// Reads what is there into the rooms, one after the other. `None`: nothing is there now.
    pub(super) fn receive<const N: usize>(
        &self,
        mut rooms: [Room<'_>; N],
    ) -> io::Result<Option<usize>> {
        let stream = match &self.0 {
            Carrier::System(stream) => stream,
            #[cfg(feature = "simulated")]
            Carrier::Simulated(streams) => return streams.receive(rooms),
        };
        let mut slices = rooms.each_mut().map(|room| libc::iovec {
            iov_base: room.spare().as_mut_ptr().cast(),
            iov_len: room.spare().len(),
        });
        // SAFETY: zeros are a message without name, control data and slices.
        let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
        message.msg_iov = slices.as_mut_ptr();
        message.msg_iovlen = N;
        // SAFETY: the message names live memory that nobody else has, and the kernel writes within it.
        let read =
            unsafe { libc::recvmsg(stream.as_raw_fd(), &raw mut message, libc::MSG_DONTWAIT) };
        let Some(read) = outcome(read)? else {
            return Ok(None);
        };
        let mut left = read;
        for room in rooms {
            let filled = left.min(room.spare_len());
            // SAFETY: the kernel has just filled so many bytes of the spare capacity, room after room.
            unsafe { room.of.advance_mut(filled) };
            left -= filled;
        }
        Ok(Some(read))
    }

    /// Lets it count as readable with no less than so many bytes, but for the end, an error, and a system that needs the memory.
    pub(super) fn set_least(&self, len: usize) -> io::Result<()> {
        match &self.0 {
            Carrier::System(stream) => {
                let len = libc::c_int::try_from(len).unwrap_or(libc::c_int::MAX);
                let size = size_of_val(&len).try_into().expect("an int is short");
                let (value, fd) = ((&raw const len).cast(), stream.as_raw_fd());
                // SAFETY: the option's value is an int, which lives until the call returns.
                let set = unsafe {
                    libc::setsockopt(fd, libc::SOL_SOCKET, libc::SO_RCVLOWAT, value, size)
                };
                match set {
                    0 => Ok(()),
                    _ => Err(io::Error::last_os_error()),
                }
            }
            #[cfg(feature = "simulated")]
            Carrier::Simulated(_) => Ok(()),
        }
    }

    /// Bytes that have arrived and are not read.
    pub(super) fn unread(&self) -> usize {
        match &self.0 {
            Carrier::System(stream) => {
                let mut len: libc::c_int = 0;
                // SAFETY: the kernel writes an int, which lives until the call returns.
                unsafe { libc::ioctl(stream.as_raw_fd(), libc::FIONREAD, &raw mut len) };
                usize::try_from(len).unwrap_or(0)
            }
            #[cfg(feature = "simulated")]
            Carrier::Simulated(_) => 0,
        }
    }

    /// Writes what it takes now of the rope, and says how much. `None`: it takes nothing now.
    pub(super) fn send_rope(&self, rope: &Rope) -> io::Result<Option<usize>> {
        let mut slices = NO_SLICES.map(IoSlice::new);
        let count = rope.slices(&mut slices);
        self.send(&slices[..count], 0)
    }

    /// The same for slices, with further flags of the system.
    pub(super) fn send(
        &self,
        slices: &[IoSlice<'_>],
        flags: libc::c_int,
    ) -> io::Result<Option<usize>> {
        let stream = match &self.0 {
            Carrier::System(stream) => stream,
            #[cfg(feature = "simulated")]
            Carrier::Simulated(streams) => return streams.send(slices),
        };
        // SAFETY: zeros are a message without name, control data and slices.
        let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
        // `IoSlice` is `iovec` in memory; the kernel only reads what it names.
        message.msg_iov = slices.as_ptr().cast_mut().cast();
        message.msg_iovlen = slices.len();
        let flags = flags | libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
        // SAFETY: the message names slices of live memory.
        outcome(unsafe { libc::sendmsg(stream.as_raw_fd(), &raw const message, flags) })
    }
}

/// The bytes that a system call moved; `None` if it would have had to wait.
fn outcome(moved: isize) -> io::Result<Option<usize>> {
    if let Ok(moved) = usize::try_from(moved) {
        return Ok(Some(moved));
    }
    let error = io::Error::last_os_error();
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted => Ok(None),
        _ => Err(error),
    }
}
