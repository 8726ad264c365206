//! Receives a listener's datagrams with their timestamps, which quinn-udp has no space for.

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::os::fd::AsRawFd as _;

use quinn::udp::{EcnCodepoint, RecvMeta};

use super::arrivals;
use super::socket::RECEIVE_BATCH;
use crate::bind::canonical_addr;
use crate::timestamp::{Clocks, ControlBuffer, control};

/// Receives up to [`RECEIVE_BATCH`] messages, records their arrival and returns their number.
pub(super) fn receive(
    socket: &UdpSocket,
    buffers: &mut [IoSliceMut<'_>],
    metas: &mut [RecvMeta],
) -> io::Result<usize> {
    // SAFETY: an all-zero address is valid.
    let mut names: [libc::sockaddr_in6; RECEIVE_BATCH] = unsafe { std::mem::zeroed() };
    // SAFETY: an all-zero header is valid; it has no name, control data or slices.
    let mut headers: [libc::mmsghdr; RECEIVE_BATCH] = unsafe { std::mem::zeroed() };
    let mut controls = [ControlBuffer::default(); RECEIVE_BATCH];
    let mut prepared = 0;
    let slots = names.iter_mut().zip(&mut controls).zip(buffers);
    for (header, ((name, control), buffer)) in headers.iter_mut().zip(slots) {
        let message = &mut header.msg_hdr;
        message.msg_namelen = size_of_val(name).try_into().expect("an address is short");
        message.msg_name = std::ptr::from_mut(name).cast();
        message.msg_controllen = size_of_val(control);
        message.msg_control = control.as_mut_ptr().cast();
        // `IoSliceMut` has the layout of `iovec`.
        message.msg_iov = std::ptr::from_mut(buffer).cast();
        message.msg_iovlen = 1;
        prepared += 1;
    }
    // SAFETY: the prepared headers point to live, exclusively borrowed memory of the stated sizes.
    let count = unsafe {
        libc::recvmmsg(
            socket.as_raw_fd(),
            headers.as_mut_ptr(),
            prepared,
            0,
            std::ptr::null_mut(),
        )
    };
    let count = usize::try_from(count).map_err(|_| io::Error::last_os_error())?;
    let clocks = Clocks::reference();
    for ((header, name), meta) in headers.iter().zip(&names).zip(&mut metas[..count]) {
        // SAFETY: the kernel has just filled in the header, and `controls` is live.
        let arrival = unsafe {
            *meta = decode(header, name);
            clocks.arrival(&header.msg_hdr)
        };
        if let Some(arrival) = arrival {
            arrivals::record(meta, arrival);
        }
    }
    Ok(count)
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
    use quinn_udp::{Transmit, UdpSocketState};

    use super::*;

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
            server.set_nonblocking(false).unwrap();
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
            sender.send((&client).into(), &transmit).unwrap();
            receiver
                .recv((&server).into(), buffers, &mut metas)
                .unwrap();
            crate::timestamp::enable(&server);
            sender.send((&client).into(), &transmit).unwrap();
            assert_eq!(receive(&server, buffers, &mut metas[1..]).unwrap(), 1);
            let [expected, actual] = metas.map(|it| (it.len, it.stride, it.ecn, it.dst_ip));
            assert_eq!((actual, metas[1].addr), (expected, peer));
            assert!(arrivals::chunk_arrival(peer, 900).is_some());
        }
    }
}
