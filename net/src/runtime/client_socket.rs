//! Adapts a shard's socket to quinn's asynchronous types, which the Rust client uses.

use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use millrace_wire::MAX_RECEIVED_TRAIN;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use super::socket::{ShardSocket, Writability};
use super::thread_bound::ThreadBound;

#[derive(Debug)]
pub(super) struct ClientSocket(pub(super) ThreadBound<ShardSocket>);

#[derive(Debug)]
struct Poller(Arc<ClientSocket>, ThreadBound<Writability>);

impl AsyncUdpSocket for ClientSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller(self, ThreadBound::new(Writability::default())))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.0.send_in_turn(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.0.poll_slices(cx, buffers, metas).map(Ok)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.0.max_segments()
    }

    fn max_receive_segments(&self) -> usize {
        MAX_RECEIVED_TRAIN
    }

    fn may_fragment(&self) -> bool {
        self.0.may_fragment()
    }
}

impl UdpPoller for Poller {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self(socket, writability) = self.get_mut();
        socket.0.poll_writable(writability, cx).map(Ok)
    }
}
