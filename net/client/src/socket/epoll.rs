//! The socket of a tokio runtime on Linux, which sends or receives with one system call.
//!
//! quinn's own socket receives until the kernel has nothing left, is reported as writable after every
//! send, and discards the errors of a send, which would have to be read separately. It also gives every
//! datagram an address and a control message, so that the kernel looks up its route again.

use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use millrace_wire::MAX_RECEIVED_TRAIN;
use quinn::udp::{EcnCodepoint, RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use socket2::SockRef;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::{MAX_ICMP_ERRORS, UnreachableSender};

/// The most trains that one system call receives. Each call prepares this many headers.
const RECEIVE_BATCH: usize = 8;

#[derive(Debug)]
pub(super) struct EpollSocket {
    readable: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    unreachable: UnreachableSender,
    /// Whether the last send found the kernel's buffer full.
    is_full: AtomicBool,
    /// The ECN mark of the datagrams that have no control message.
    default_mark: Option<EcnCodepoint>,
}

/// Waits for room in the kernel's buffer, with a registration that exists only while there is none.
#[derive(Debug)]
struct Poller {
    socket: Arc<EpollSocket>,
    writable: Option<AsyncFd<UdpSocket>>,
}

impl EpollSocket {
    pub(super) fn new(socket: UdpSocket, unreachable: UnreachableSender) -> io::Result<Self> {
        Ok(Self {
            state: UdpSocketState::new((&socket).into())?,
            default_mark: mark_by_default(&socket),
            readable: register(socket, Interest::READABLE)?,
            unreachable,
            is_full: AtomicBool::new(false),
        })
    }
}

impl AsyncUdpSocket for EpollSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller {
            socket: self,
            writable: None,
        })
    }

    /// The error of an earlier datagram fails a send, so the first error is followed by a second
    /// attempt. After that, the datagram counts as lost.
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        for _ in 0..2 {
            let is_plain = transmit.segment_size.is_none() && transmit.ecn == self.default_mark;
            let sent = match is_plain {
                true => self.readable.get_ref().send(transmit.contents).map(drop),
                false => self.state.try_send((&self.readable).into(), transmit),
            };
            match sent {
                Ok(()) => break,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.is_full.store(true, Ordering::Relaxed);
                    return Err(error);
                }
                Err(report) => self.unreachable.report(&report),
            }
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let (batch, mut reports) = (buffers.len().min(RECEIVE_BATCH), 0);
        let buffers = &mut buffers[..batch];
        loop {
            let mut readiness = ready!(self.readable.poll_read_ready(cx))?;
            match self.state.recv((&self.readable).into(), buffers, metas) {
                Ok(count) => {
                    // A short batch has emptied the queue, and the next datagram is a new event.
                    if count < batch {
                        readiness.clear_ready();
                    }
                    return Poll::Ready(Ok(count));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => readiness.clear_ready(),
                Err(report) if reports < MAX_ICMP_ERRORS => {
                    reports += 1;
                    self.unreachable.report(&report);
                }
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.readable.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        MAX_RECEIVED_TRAIN.min(self.state.gro_segments())
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

impl UdpPoller for Poller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.writable.is_none() && self.socket.is_full.swap(false, Ordering::Relaxed) {
            let clone = self.socket.readable.get_ref().try_clone();
            self.writable = clone.and_then(|it| register(it, Interest::WRITABLE)).ok();
            if self.writable.is_none() {
                // Without a free descriptor, the send is tried again after the other tasks.
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
        if let Some(writable) = &self.writable {
            ready!(writable.poll_write_ready(cx))?.retain_ready();
            self.writable = None;
        }
        Poll::Ready(Ok(()))
    }
}

/// Marks datagrams as quinn does on a path that supports ECN. Returns the mark that is in effect.
fn mark_by_default(socket: &UdpSocket) -> Option<EcnCodepoint> {
    let (options, mark) = (SockRef::from(socket), EcnCodepoint::Ect0);
    let result = match socket.peer_addr().ok()?.ip().to_canonical() {
        IpAddr::V4(_) => options.set_tos_v4(mark as u32),
        IpAddr::V6(_) => options.set_tclass_v6(mark as u32),
    };
    result.ok().map(|()| mark)
}

#[allow(
    deprecated,
    reason = "the socket owns its descriptor and is never replaced, and the successor needs a recent tokio"
)]
fn register(socket: UdpSocket, interest: Interest) -> io::Result<AsyncFd<UdpSocket>> {
    AsyncFd::with_interest(socket, interest)
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    fn pair() -> (Arc<EpollSocket>, UdpSocket, UnreachableSender) {
        let [own, peer] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        own.connect(peer.local_addr().unwrap()).unwrap();
        peer.connect(own.local_addr().unwrap()).unwrap();
        let unreachable = UnreachableSender::default();
        let socket = EpollSocket::new(own, unreachable.clone()).unwrap();
        (Arc::new(socket), peer, unreachable)
    }

    #[tokio::test]
    async fn bursts_of_every_length_are_received_whole() {
        let (socket, peer, _) = pair();
        let (mut bytes, mut metas) = ([[0; 8]; 32], [RecvMeta::default(); 32]);
        let mut buffers = bytes.each_mut().map(|it| IoSliceMut::new(it));
        for burst in 1..=3 * RECEIVE_BATCH {
            for _ in 0..burst {
                peer.send(b"data").unwrap();
            }
            let mut received = 0;
            while received < burst {
                let receiving = poll_fn(|cx| socket.poll_recv(cx, &mut buffers, &mut metas));
                received += receiving.await.unwrap();
            }
            assert_eq!(received, burst);
        }
    }

    #[tokio::test]
    async fn a_datagram_has_the_mark_that_quinn_has_chosen() {
        let (socket, peer, _) = pair();
        let receiver = UdpSocketState::new((&peer).into()).unwrap();
        for ecn in [Some(EcnCodepoint::Ect0), None, Some(EcnCodepoint::Ect0)] {
            let transmit = Transmit {
                destination: peer.local_addr().unwrap(),
                ecn,
                contents: b"data",
                segment_size: None,
                src_ip: None,
            };
            socket.try_send(&transmit).unwrap();
            let (mut bytes, mut meta) = ([0; 8], [RecvMeta::default()]);
            let buffers = &mut [IoSliceMut::new(&mut bytes)];
            while receiver.recv((&peer).into(), buffers, &mut meta).is_err() {}
            assert_eq!(meta[0].ecn, ecn);
        }
    }

    #[tokio::test]
    async fn a_send_reports_that_the_port_is_closed() {
        let (socket, peer, unreachable) = pair();
        let transmit = Transmit {
            destination: peer.local_addr().unwrap(),
            ecn: None,
            contents: b"data",
            segment_size: None,
            src_ip: None,
        };
        let errors = unreachable.subscribe();
        socket.try_send(&transmit).unwrap();
        assert!(!errors.0.has_changed().unwrap());
        drop(peer);
        while !errors.0.has_changed().unwrap() {
            socket.try_send(&transmit).unwrap();
        }
    }

    #[tokio::test]
    async fn a_full_socket_is_watched_until_it_has_room() {
        let (socket, _peer, _) = pair();
        let mut poller = Arc::clone(&socket).create_io_poller();
        for is_full in [true, false, true] {
            socket.is_full.store(is_full, Ordering::Relaxed);
            let first = poll_fn(|cx| Poll::Ready(poller.as_mut().poll_writable(cx))).await;
            assert_eq!(first.is_pending(), is_full);
            let waiting = poll_fn(|cx| poller.as_mut().poll_writable(cx));
            waiting.await.unwrap();
        }
    }
}
