//! The client's UDP socket.
//!
//! The socket is connected to the broker's address, so the kernel reports ICMP errors. "Port
//! unreachable" shows that the broker's process has exited and no other has taken its port.
//!
//! Such an error never closes the endpoint. It is passed to the connection's owner, which decides
//! how to react.

#[cfg(all(feature = "tokio", target_os = "linux"))]
mod epoll;

use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use millrace_wire::MAX_RECEIVED_TRAIN;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::watch;

use crate::runtime::Runtime;

/// Maximum number of consecutive ICMP errors skipped in one poll. Any more are treated as a socket
/// error.
const MAX_ICMP_ERRORS: u32 = 16;

/// Broadcasts "port unreachable" errors for the broker's port.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnreachableSender(watch::Sender<()>);

impl UnreachableSender {
    /// Subscribes to future errors.
    pub(crate) fn subscribe(&self) -> UnreachableReceiver {
        UnreachableReceiver(self.0.subscribe())
    }

    fn report(&self, error: &io::Error) {
        tracing::trace!(%error, "the socket reported an error for a datagram");
        if error.kind() == io::ErrorKind::ConnectionRefused {
            self.0.send_replace(());
        }
    }
}

/// The receiver returned by [`UnreachableSender::subscribe`].
#[derive(Debug)]
pub(crate) struct UnreachableReceiver(watch::Receiver<()>);

impl UnreachableReceiver {
    /// Resolves on the next "port unreachable" error.
    pub(crate) async fn notified(&mut self) {
        if self.0.changed().await.is_err() {
            // The endpoint is gone, so no error will follow.
            std::future::pending::<()>().await;
        }
    }
}

/// Adapts a connected UDP socket to `runtime`, so that it reports ICMP errors instead of failing.
pub(crate) fn wrap(
    socket: UdpSocket,
    runtime: &Runtime,
    unreachable: UnreachableSender,
) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    #[cfg(all(feature = "tokio", target_os = "linux"))]
    if matches!(runtime.kind(), crate::RuntimeKind::Tokio) {
        return Ok(Arc::new(epoll::EpollSocket::new(socket, unreachable)?));
    }
    Ok(Arc::new(Socket {
        error_socket: socket.try_clone()?,
        inner: runtime.quinn().wrap_udp_socket(socket)?,
        unreachable,
        is_unanswered: AtomicBool::new(false),
    }))
}

/// The runtime's own socket, with its ICMP errors.
#[derive(Debug)]
struct Socket {
    inner: Arc<dyn AsyncUdpSocket>,
    /// A clone of the socket, for reading its pending error.
    error_socket: UdpSocket,
    unreachable: UnreachableSender,
    /// Whether a datagram was sent since the last receive. Only then can an error be pending.
    is_unanswered: AtomicBool,
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Arc::clone(&self.inner).create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // Read the pending error first, because the send would consume and ignore it.
        if self.is_unanswered.swap(true, Ordering::Relaxed)
            && let Ok(Some(report)) = self.error_socket.take_error()
        {
            self.unreachable.report(&report);
        }
        self.inner.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut reports = 0;
        loop {
            match self.inner.poll_recv(cx, buffers, metas) {
                Poll::Ready(Err(report)) if reports < MAX_ICMP_ERRORS => {
                    reports += 1;
                    self.unreachable.report(&report);
                }
                Poll::Ready(received) => {
                    self.is_unanswered.store(false, Ordering::Relaxed);
                    return Poll::Ready(received);
                }
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.inner.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        // Without this limit, 13 MB would be allocated for each socket.
        MAX_RECEIVED_TRAIN.min(self.inner.max_receive_segments())
    }

    fn may_fragment(&self) -> bool {
        self.inner.may_fragment()
    }
}
