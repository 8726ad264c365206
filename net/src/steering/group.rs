//! The group of UDP sockets that share one port.

use super::bpf;
use crate::bind::{BindError, bind_dual_stack, bind_exactly};
use millrace_model::ShardCount;
use socket2::{Domain, Protocol, Socket, Type};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

/// Requested receive buffer per socket: 20 ms of traffic at 200 MB/s, enough to cover the pauses of
/// a shard that shares its core. The kernel allocates the memory only as it fills.
pub const RECEIVE_BUFFER: usize = 4 << 20;

/// Requested send buffer per socket: more than a 10 Gbit/s link drains in the millisecond before a
/// blocked send is retried.
pub const SEND_BUFFER: usize = 2 << 20;

/// Options for the sockets of a group.
#[derive(Debug, Clone, Copy)]
pub struct SocketOptions {
    /// The requested receive buffer size, in bytes.
    pub receive_buffer: usize,
    /// The requested send buffer size, in bytes.
    pub send_buffer: usize,
    /// Whether to use kernel steering. Without it, any datagram may need forwarding.
    pub kernel_steering: bool,
    /// Whether `0.0.0.0` also receives IPv6 datagrams.
    pub is_dual_stack: bool,
}

impl Default for SocketOptions {
    fn default() -> Self {
        Self {
            receive_buffer: RECEIVE_BUFFER,
            send_buffer: SEND_BUFFER,
            kernel_steering: true,
            is_dual_stack: true,
        }
    }
}

/// The sockets of one UDP port, one per shard.
#[derive(Debug)]
pub struct SocketGroup {
    /// The requested address, with the actual port.
    pub addr: SocketAddr,
    /// One socket per shard, in shard order.
    pub sockets: Vec<UdpSocket>,
    /// The steering mode in effect.
    pub steering: Steering,
    /// The buffer sizes that the kernel granted.
    pub buffers: Buffers,
}

/// The mechanism that delivers datagrams to their shards.
#[derive(Debug)]
pub enum Steering {
    /// Kernel steering; only misrouted datagrams are forwarded.
    Kernel,
    /// Forwarding only, because the options disable kernel steering.
    Off,
    /// Forwarding only, because the kernel rejected the BPF program.
    Rejected(io::Error),
    /// No steering is needed for a single shard.
    OneShard,
}

/// Socket buffers, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Buffers {
    /// The smallest receive buffer of the group.
    pub receive: usize,
    /// The smallest send buffer of the group.
    pub send: usize,
}

/// Binds one socket per shard to `addr`. Port 0 selects a free port.
///
/// # Errors
/// The port is in use, even by another `SO_REUSEPORT` group, or a socket call fails. If the kernel
/// rejects steering or larger buffers, the result reports that instead of failing.
pub fn bind_group(
    addr: SocketAddr,
    shards: ShardCount,
    options: &SocketOptions,
) -> Result<SocketGroup, BindError> {
    let fail = |source| BindError::new(addr, source);
    let bind = |addr| bind_first(addr, options);
    let first = match options.is_dual_stack {
        true => bind_dual_stack(addr, bind, UdpSocket::local_addr),
        false => bind_exactly(addr, bind, UdpSocket::local_addr),
    };
    let first = first.map_err(fail)?;
    let mut sockets = vec![first.socket];
    for _ in 1..shards.get() {
        sockets.push(bind_next(first.bound_addr, options).map_err(fail)?);
    }
    let steering = steer(&sockets[0], shards, options);
    let buffers = granted_buffers(&sockets).map_err(fail)?;
    Ok(SocketGroup {
        addr: first.advertised,
        sockets,
        steering,
        buffers,
    })
}

/// Binds without `SO_REUSEPORT`, so that a port in use is an error, and then enables it.
fn bind_first(addr: SocketAddr, options: &SocketOptions) -> io::Result<UdpSocket> {
    let socket = open(addr, options)?;
    socket.bind(&addr.into())?;
    socket.set_reuse_port(true)?;
    Ok(socket.into())
}

fn bind_next(addr: SocketAddr, options: &SocketOptions) -> io::Result<UdpSocket> {
    let socket = open(addr, options)?;
    socket.set_reuse_port(true)?;
    socket.bind(&addr.into())?;
    Ok(socket.into())
}

/// Opens a non-blocking UDP socket with enlarged buffers. `[::]` also accepts IPv4.
fn open(addr: SocketAddr, options: &SocketOptions) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
    if addr.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_nonblocking(true)?;
    grow_buffer(
        &socket,
        libc::SO_RCVBUFFORCE,
        libc::SO_RCVBUF,
        options.receive_buffer,
    );
    grow_buffer(
        &socket,
        libc::SO_SNDBUFFORCE,
        libc::SO_SNDBUF,
        options.send_buffer,
    );
    Ok(socket)
}

/// Requests a buffer of `bytes`, above the system limit if the process is privileged. A failure
/// leaves the buffer unchanged, which [`granted_buffers`] then reports.
fn grow_buffer(socket: &Socket, force_option: libc::c_int, set_option: libc::c_int, bytes: usize) {
    let bytes = libc::c_int::try_from(bytes).unwrap_or(libc::c_int::MAX);
    for option in [force_option, set_option] {
        // SAFETY: the kernel reads one `c_int` from a live local.
        let outcome = unsafe {
            libc::setsockopt(
                socket.as_raw_fd(),
                libc::SOL_SOCKET,
                option,
                (&raw const bytes).cast(),
                size_of::<libc::c_int>() as libc::socklen_t,
            )
        };
        if outcome == 0 {
            return;
        }
    }
}

fn steer(first: &UdpSocket, shards: ShardCount, options: &SocketOptions) -> Steering {
    if shards.get() == 1 {
        Steering::OneShard
    } else if !options.kernel_steering {
        Steering::Off
    } else {
        bpf::attach(first, shards).map_or_else(Steering::Rejected, |()| Steering::Kernel)
    }
}

/// Returns the smallest buffer sizes in the group. Linux reports twice the requested size to
/// account for its overhead, so the values are halved.
fn granted_buffers(sockets: &[UdpSocket]) -> io::Result<Buffers> {
    let mut buffers = Buffers {
        receive: usize::MAX,
        send: usize::MAX,
    };
    for socket in sockets {
        let socket = socket2::SockRef::from(socket);
        buffers.receive = buffers.receive.min(socket.recv_buffer_size()? / 2);
        buffers.send = buffers.send.min(socket.send_buffer_size()? / 2);
    }
    Ok(buffers)
}
