//! A connected TCP socket, real or simulated.

use std::cell::Cell;
use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use bytes::BufMut;
use millrace_runtime::{readable, writable};
use socket2::{Domain, SockRef, Socket, Type};

use super::connection::ReadBuffer;
use super::rope::{NO_SLICES, Rope};
use crate::bind::canonical_addr;
use crate::timestamp::{Clocks, ControlBuffer};

#[cfg(test)]
thread_local! {
    /// The number of this thread's `sendmsg` calls.
    pub(super) static SENDS: Cell<usize> = const { Cell::new(0) };
}

/// A connected TCP socket, real or simulated. It can be moved to another shard.
#[derive(Debug)]
pub struct TcpSocket {
    backend: Backend,
    /// The receive timestamp of the last read.
    pub(super) arrival: Cell<Option<Instant>>,
}

/// The kernel's view of the path to a peer.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpPath {
    /// The shortest round trip of the last minutes.
    pub round_trip: Duration,
    /// Bytes that wait for the peer's window or for the network.
    pub unsent_bytes: u64,
}

#[derive(Debug)]
enum Backend {
    System(TcpStream),
    #[cfg(feature = "simulated")]
    Simulated(super::simulated::Streams),
}

impl From<TcpStream> for TcpSocket {
    fn from(stream: TcpStream) -> Self {
        Self {
            backend: Backend::System(stream),
            arrival: Cell::default(),
        }
    }
}

#[cfg(feature = "simulated")]
impl From<super::simulated::Streams> for TcpSocket {
    fn from(streams: super::simulated::Streams) -> Self {
        Self {
            backend: Backend::Simulated(streams),
            arrival: Cell::default(),
        }
    }
}

impl TcpSocket {
    /// Connects to `address`.
    ///
    /// # Errors
    /// The connection is refused or the host is unreachable.
    ///
    /// # Panics
    /// If called outside a runtime.
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        #[cfg(feature = "simulated")]
        if millrace_runtime::simulated::is_in_simulation() {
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

    /// Returns the local and peer addresses.
    pub(super) fn addresses(&self) -> io::Result<(SocketAddr, SocketAddr)> {
        match &self.backend {
            Backend::System(stream) => Ok((
                canonical_addr(stream.local_addr()?),
                canonical_addr(stream.peer_addr()?),
            )),
            #[cfg(feature = "simulated")]
            Backend::Simulated(streams) => Ok(streams.addresses()),
        }
    }

    /// Sets `TCP_NODELAY`.
    pub(super) fn set_nodelay(&self) -> io::Result<()> {
        match &self.backend {
            Backend::System(stream) => stream.set_nodelay(true),
            #[cfg(feature = "simulated")]
            Backend::Simulated(_) => Ok(()),
        }
    }

    /// See [`super::TcpConnection::limit_buffers`].
    pub(super) fn limit_buffers(&self, len: usize) -> io::Result<()> {
        match &self.backend {
            Backend::System(stream) => {
                let socket = SockRef::from(stream);
                // The kernel doubles the value to allow for its overhead.
                // A smaller buffer than at the handshake would drop segments inside the advertised window.
                socket.set_recv_buffer_size(len.max(socket.recv_buffer_size()?) / 2)?;
                // Unlike a fixed send buffer, this does not limit the bytes in flight.
                socket.set_tcp_notsent_lowat(u32::try_from(len / 2).unwrap_or(u32::MAX))
            }
            #[cfg(feature = "simulated")]
            Backend::Simulated(_) => Ok(()),
        }
    }

    /// Duplicates the socket for another shard.
    pub(super) fn try_clone(&self) -> io::Result<Self> {
        match &self.backend {
            Backend::System(stream) => Ok(Self {
                backend: Backend::System(stream.try_clone()?),
                arrival: self.arrival.clone(),
            }),
            #[cfg(feature = "simulated")]
            Backend::Simulated(streams) => Ok(streams.clone().into()),
        }
    }

    /// Waits for data, end of stream or an error.
    ///
    /// # Panics
    /// If called outside a runtime.
    pub async fn readable(&self) {
        match &self.backend {
            Backend::System(stream) => readable(stream.as_raw_fd()).await,
            #[cfg(feature = "simulated")]
            Backend::Simulated(streams) => streams.readable().await,
        }
    }

    /// Waits until the socket is writable or has an error.
    pub(super) async fn writable(&self) {
        match &self.backend {
            Backend::System(stream) => writable(stream.as_raw_fd()).await,
            #[cfg(feature = "simulated")]
            Backend::Simulated(streams) => streams.writable().await,
        }
    }

    /// Shuts down both directions.
    pub(super) fn shut_down(&self) {
        match &self.backend {
            // An error means that the connection is already closed.
            Backend::System(stream) => drop(stream.shutdown(Shutdown::Both)),
            #[cfg(feature = "simulated")]
            Backend::Simulated(streams) => streams.shut_down(),
        }
    }

    /// Reads available bytes into the buffers, in order. Returns `None` if no data is available.
    pub(super) fn receive<const N: usize>(
        &self,
        mut buffers: [ReadBuffer<'_>; N],
    ) -> io::Result<Option<usize>> {
        let stream = match &self.backend {
            Backend::System(stream) => stream,
            #[cfg(feature = "simulated")]
            Backend::Simulated(streams) => return streams.receive(buffers),
        };
        let mut slices = buffers.each_mut().map(|buffer| libc::iovec {
            iov_base: buffer.spare().as_mut_ptr().cast(),
            iov_len: buffer.spare().len(),
        });
        // SAFETY: an all-zero `msghdr` is valid; it has no name, control data or slices.
        let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
        message.msg_iov = slices.as_mut_ptr();
        message.msg_iovlen = N;
        let mut control = ControlBuffer::default();
        message.msg_control = control.as_mut_ptr().cast();
        message.msg_controllen = size_of_val(&control);
        // SAFETY: the message points to live, exclusively borrowed memory, and the kernel writes
        // only within it.
        let read =
            unsafe { libc::recvmsg(stream.as_raw_fd(), &raw mut message, libc::MSG_DONTWAIT) };
        let Some(read) = byte_count(read)? else {
            return Ok(None);
        };
        // SAFETY: the kernel has just filled in the message, and `control` is live.
        self.arrival
            .set(unsafe { Clocks::reference().arrival(&message) });
        let mut remaining = read;
        for buffer in buffers {
            let filled = remaining.min(buffer.spare_len());
            // SAFETY: the kernel has just initialized this many bytes of spare capacity, filling
            // the buffers in order.
            unsafe { buffer.bytes.advance_mut(filled) };
            remaining -= filled;
        }
        Ok(Some(read))
    }

    /// Sets `SO_RCVLOWAT`. With fewer than `len` bytes, the socket becomes readable only at end of
    /// stream, on an error or under memory pressure.
    pub(super) fn set_min_readable(&self, len: usize) -> io::Result<()> {
        match &self.backend {
            Backend::System(stream) => {
                let len = libc::c_int::try_from(len).unwrap_or(libc::c_int::MAX);
                let size = size_of_val(&len)
                    .try_into()
                    .expect("the size of an int fits");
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
            Backend::Simulated(_) => Ok(()),
        }
    }

    /// Returns whether less than half of the receive buffer is in use. Linux closes the receive
    /// window only above that.
    pub(super) fn is_window_open(&self) -> bool {
        match &self.backend {
            Backend::System(stream) => {
                // The first two fields of `SO_MEMINFO`: the memory in use and the buffer's size.
                let mut memory = [0_u32; 2];
                let mut len: libc::socklen_t = 8;
                // SAFETY: the kernel writes at most `len` bytes, which is the size of `memory`.
                let result = unsafe {
                    libc::getsockopt(
                        stream.as_raw_fd(),
                        libc::SOL_SOCKET,
                        libc::SO_MEMINFO,
                        memory.as_mut_ptr().cast(),
                        &raw mut len,
                    )
                };
                result == 0 && memory[0] < memory[1] / 2
            }
            #[cfg(feature = "simulated")]
            Backend::Simulated(_) => false,
        }
    }

    /// Returns the state of the path, or zeros if the kernel does not report it.
    pub(super) fn path(&self) -> TcpPath {
        match &self.backend {
            Backend::System(stream) => {
                // `struct tcp_info`, up to `tcpi_notsent_bytes` and `tcpi_min_rtt`.
                let mut info = [0_u32; 38];
                let mut len: libc::socklen_t = 4 * 38;
                // SAFETY: the kernel writes at most `len` bytes, which is the size of `info`.
                unsafe {
                    libc::getsockopt(
                        stream.as_raw_fd(),
                        libc::IPPROTO_TCP,
                        libc::TCP_INFO,
                        info.as_mut_ptr().cast(),
                        &raw mut len,
                    )
                };
                let [.., unsent_bytes, round_trip_us] = info;
                TcpPath {
                    round_trip: match round_trip_us {
                        u32::MAX => Duration::ZERO,
                        us => Duration::from_micros(us.into()),
                    },
                    unsent_bytes: unsent_bytes.into(),
                }
            }
            #[cfg(feature = "simulated")]
            Backend::Simulated(_) => TcpPath::default(),
        }
    }

    /// Returns the number of bytes received but not yet read.
    pub(super) fn unread(&self) -> usize {
        match &self.backend {
            Backend::System(stream) => {
                let mut len: libc::c_int = 0;
                // SAFETY: the kernel writes an int, which lives until the call returns.
                unsafe { libc::ioctl(stream.as_raw_fd(), libc::FIONREAD, &raw mut len) };
                usize::try_from(len).unwrap_or(0)
            }
            #[cfg(feature = "simulated")]
            Backend::Simulated(_) => 0,
        }
    }

    /// Writes as much of the rope as the socket accepts and returns the byte count, or `None` if it
    /// would block.
    pub(super) fn send_rope(&self, rope: &Rope) -> io::Result<Option<usize>> {
        if let Some(chunk) = rope.single_chunk() {
            return self.send(&[IoSlice::new(chunk)], 0);
        }
        let mut slices = NO_SLICES.map(IoSlice::new);
        let count = rope.slices(&mut slices);
        self.send(&slices[..count], 0)
    }

    /// Like `send_rope`, for slices and with additional `sendmsg` flags.
    pub(super) fn send(
        &self,
        slices: &[IoSlice<'_>],
        flags: libc::c_int,
    ) -> io::Result<Option<usize>> {
        let stream = match &self.backend {
            Backend::System(stream) => stream,
            #[cfg(feature = "simulated")]
            Backend::Simulated(streams) => return streams.send(slices),
        };
        // SAFETY: an all-zero `msghdr` is valid; it has no name, control data or slices.
        let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
        // `IoSlice` has the layout of `iovec`, and the kernel only reads the slices.
        message.msg_iov = slices.as_ptr().cast_mut().cast();
        message.msg_iovlen = slices.len();
        #[cfg(test)]
        SENDS.set(SENDS.get() + 1);
        let flags = flags | libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
        // SAFETY: the message points to slices of live memory.
        byte_count(unsafe { libc::sendmsg(stream.as_raw_fd(), &raw const message, flags) })
    }
}

/// Converts a system call's result to a byte count, or `None` if it would block.
fn byte_count(result: isize) -> io::Result<Option<usize>> {
    if let Ok(result) = usize::try_from(result) {
        return Ok(Some(result));
    }
    let error = io::Error::last_os_error();
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted => Ok(None),
        _ => Err(error),
    }
}
