//! Receives datagrams with their timestamps, into memory that their readers can keep.
//!
//! The kernel joins consecutive datagrams of a peer into one *message* (GRO). A long message keeps
//! the allocation that the kernel has copied it to, so its data is not copied again before it reaches
//! a log.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::os::fd::AsRawFd as _;

use bytes::{Bytes, BytesMut};
use quinn::udp::{EcnCodepoint, RecvMeta};

use super::arrivals;
use crate::bind::canonical_addr;
use crate::timestamp::{Clocks, ControlBuffer, control};

/// Messages per `recvmmsg` call, which makes 1 MiB of buffers per endpoint.
pub(crate) const RECEIVE_BATCH: usize = 16;

/// Exceeds the longest message.
const BUFFER_LEN: usize = 64 << 10;

/// A shorter message is copied, so that its buffer stays in the processor's cache.
const MIN_KEPT_LEN: usize = 8 << 10;

/// The room that a kept message may leave unused. Budgets count only the bytes of a message, so any
/// more is returned to the allocator.
const MAX_UNUSED_LEN: usize = 4 << 10;

/// The buffers for the next messages.
#[derive(Default)]
pub(crate) struct ReceiveBuffers([Vec<u8>; RECEIVE_BATCH]);

impl ReceiveBuffers {
    /// Receives up to [`RECEIVE_BATCH`] messages, records their arrival and returns their number.
    pub(super) fn receive(
        &mut self,
        socket: &UdpSocket,
        metas: &mut [RecvMeta],
    ) -> io::Result<usize> {
        // SAFETY: an all-zero address is valid.
        let mut names: [libc::sockaddr_in6; RECEIVE_BATCH] = unsafe { std::mem::zeroed() };
        // SAFETY: an all-zero header is valid; it has no name, control data or slices.
        let mut headers: [libc::mmsghdr; RECEIVE_BATCH] = unsafe { std::mem::zeroed() };
        let mut controls = [ControlBuffer::default(); RECEIVE_BATCH];
        let mut slices = self.0.each_mut().map(|buffer| {
            buffer.clear();
            buffer.reserve_exact(BUFFER_LEN);
            libc::iovec {
                iov_base: buffer.as_mut_ptr().cast(),
                iov_len: BUFFER_LEN,
            }
        });
        let slots = names.iter_mut().zip(&mut controls).zip(&mut slices);
        for (header, ((name, control), slice)) in headers.iter_mut().zip(slots) {
            let message = &mut header.msg_hdr;
            message.msg_namelen = size_of_val(name).try_into().expect("an address is short");
            message.msg_name = std::ptr::from_mut(name).cast();
            message.msg_controllen = size_of_val(control);
            message.msg_control = control.as_mut_ptr().cast();
            (message.msg_iov, message.msg_iovlen) = (slice, 1);
        }
        // SAFETY: the headers point to live, exclusively borrowed memory of the stated sizes.
        let count = unsafe {
            libc::recvmmsg(
                socket.as_raw_fd(),
                headers.as_mut_ptr(),
                RECEIVE_BATCH as _,
                0,
                std::ptr::null_mut(),
            )
        };
        let count = usize::try_from(count).map_err(|_| io::Error::last_os_error())?;
        let clocks = Clocks::reference();
        for (index, meta) in metas[..count].iter_mut().enumerate() {
            // SAFETY: the kernel has just filled in the header, and `controls` is live. Without the
            // flag `MSG_TRUNC`, the length is that of the bytes which it has written to the buffer.
            let arrival = unsafe {
                *meta = decode(&headers[index], &names[index]);
                self.0[index].set_len(meta.len);
                clocks.arrival(&headers[index].msg_hdr)
            };
            if let Some(arrival) = arrival {
                arrivals::record(meta, arrival);
            }
        }
        Ok(count)
    }

    /// Takes a message of the last [`Self::receive`].
    pub(crate) fn take(&mut self, index: usize) -> BytesMut {
        let buffer = &mut self.0[index];
        if buffer.len() < MIN_KEPT_LEN {
            return BytesMut::from(&buffer[..]);
        }
        if buffer.len() + MAX_UNUSED_LEN < BUFFER_LEN {
            buffer.shrink_to_fit();
        }
        Bytes::from(std::mem::take(buffer)).into()
    }
}

/// # Safety
/// The kernel has filled in `header`, and its control buffer is live.
unsafe fn decode(header: &libc::mmsghdr, name: &libc::sockaddr_in6) -> RecvMeta {
    let (message, len) = (&header.msg_hdr, header.msg_len as usize);
    // SAFETY: the caller guarantees the message, and all values consist of integers.
    unsafe {
        let stride = control::<u32>(message, libc::SOL_UDP, libc::UDP_GRO);
        let class = control::<u8>(message, libc::IPPROTO_IP, libc::IP_TOS).or_else(|| {
            control::<u32>(message, libc::IPPROTO_IPV6, libc::IPV6_TCLASS)?
                .try_into()
                .ok()
        });
        let v4 = control::<libc::in_pktinfo>(message, libc::IPPROTO_IP, libc::IP_PKTINFO);
        let v6 = || control::<libc::in6_pktinfo>(message, libc::IPPROTO_IPV6, libc::IPV6_PKTINFO);
        RecvMeta {
            addr: address(name),
            len,
            stride: stride.map_or(len, |it| it as usize),
            ecn: class.and_then(EcnCodepoint::from_bits),
            dst_ip: match v4 {
                Some(it) => Some(IpAddr::from(it.ipi_addr.s_addr.to_ne_bytes())),
                None => v6().map(|it| IpAddr::from(it.ipi6_addr.s6_addr)),
            },
        }
    }
}

fn address(name: &libc::sockaddr_in6) -> SocketAddr {
    let port = u16::from_be(name.sin6_port);
    if libc::c_int::from(name.sin6_family) == libc::AF_INET {
        // A `sockaddr_in` has its address where a `sockaddr_in6` has its flow label.
        return SocketAddr::from((name.sin6_flowinfo.to_ne_bytes(), port));
    }
    let ip = Ipv6Addr::from(name.sin6_addr.s6_addr);
    canonical_addr(SocketAddrV6::new(ip, port, name.sin6_flowinfo, name.sin6_scope_id).into())
}

#[cfg(test)]
mod tests {
    use std::io::IoSliceMut;

    use quinn_udp::{Transmit, UdpSocketState};

    use super::*;

    /// Sends, and waits until the message has arrived.
    fn send(sender: &UdpSocketState, from: &UdpSocket, transmit: &Transmit<'_>, to: &UdpSocket) {
        sender.send(from.into(), transmit).unwrap();
        while to.peek(&mut [0]).is_err() {}
    }

    #[test]
    fn a_long_message_keeps_its_buffer_and_little_unused_room() {
        let [server, client] = ["127.0.0.1:0"; 2].map(|it| UdpSocket::bind(it).unwrap());
        let [_, sender] = [&server, &client].map(|it| UdpSocketState::new(it.into()).unwrap());
        let (mut buffers, mut metas) = (ReceiveBuffers::default(), [RecvMeta::default()]);
        for len in [1, MIN_KEPT_LEN - 1, MIN_KEPT_LEN, 40_000, 65_440, 100] {
            let contents: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..))
                .take(len)
                .collect();
            let transmit = Transmit {
                destination: server.local_addr().unwrap(),
                ecn: None,
                contents: &contents,
                segment_size: Some(6544),
                src_ip: None,
            };
            send(&sender, &client, &transmit, &server);
            assert_eq!(buffers.receive(&server, &mut metas).unwrap(), 1);
            let (written_at, message) = (buffers.0[0].as_ptr(), buffers.take(0));
            assert_eq!(message, contents);
            assert!(message.capacity() <= len + MAX_UNUSED_LEN, "{len}");
            assert_eq!(buffers.0[0].capacity() == 0, len >= MIN_KEPT_LEN);
            // An allocator may move a buffer that shrinks.
            assert!(message.as_ptr() == written_at || len < 65_440);
        }
    }

    #[test]
    fn datagrams_are_decoded_as_quinn_decodes_them() {
        for (listen_addr, from) in [
            ("127.0.0.1:0", "127.0.0.1:0"),
            ("[::1]:0", "[::1]:0"),
            ("[::]:0", "127.0.0.1:0"),
        ] {
            let (Ok(server), Ok(client)) = (UdpSocket::bind(listen_addr), UdpSocket::bind(from))
            else {
                assert!(listen_addr.starts_with('['), "only IPv6 may be missing");
                continue;
            };
            let [receiver, sender] =
                [&server, &client].map(|it| UdpSocketState::new(it.into()).unwrap());
            let peer = client.local_addr().unwrap();
            let transmit = Transmit {
                destination: SocketAddr::new(peer.ip(), server.local_addr().unwrap().port()),
                ecn: Some(EcnCodepoint::Ect0),
                contents: &[7; 2000],
                segment_size: Some(1000),
                src_ip: None,
            };
            let (mut bytes, mut metas) = ([0; 4000], [RecvMeta::default(); 2]);
            let buffers = &mut [IoSliceMut::new(&mut bytes)];
            send(&sender, &client, &transmit, &server);
            receiver
                .recv((&server).into(), buffers, &mut metas)
                .unwrap();
            crate::timestamp::enable(&server);
            send(&sender, &client, &transmit, &server);
            let mut buffers = ReceiveBuffers::default();
            assert_eq!(buffers.receive(&server, &mut metas[1..]).unwrap(), 1);
            let [expected, actual] = metas.map(|it| (it.len, it.stride, it.ecn, it.dst_ip));
            assert_eq!((actual, metas[1].addr), (expected, peer));
            assert!(arrivals::chunk_arrival(peer, 900).is_some());
        }
    }
}
