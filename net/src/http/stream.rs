//! Adapts the executor's TCP streams, with or without TLS, and its timers to hyper's traits.

use crate::runtime::ThreadBound;
use crate::tcp::WRITE_RETRY_DELAY;
use crate::tls::{TcpIdentity, is_broker_certificate};
use bytes::Bytes;
use futures_lite::future::poll_fn;
use futures_lite::ready;
use hyper::rt::{Read, ReadBufCursor, Write};
use millrace_runtime::{Ready, Sleep, readable, writable};
use rustls::ServerConnection;
use std::future::Future;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsRawFd as _;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// Size of the read buffer on the stack. A request head is rarely longer.
const READ_LEN: usize = 2048;

/// The first byte of a TLS handshake. No HTTP method begins with it.
const TLS_HANDSHAKE: u8 = 0x16;

/// A TCP connection for hyper.
pub(super) struct HyperStream {
    socket: Socket,
    /// `None` for a plaintext connection.
    tls: Option<Box<ServerConnection>>,
}

/// A non-blocking socket with an idle timeout.
struct Socket {
    stream: TcpStream,
    readable: Ready,
    writable: Ready,
    /// The idle timeout.
    timeout: Duration,
    idle_timer: Sleep,
    /// Delays the next wait for writability after a wake-up without progress.
    write_retry: Option<Sleep>,
}

impl HyperStream {
    /// Wraps a connection that fails if nothing can be read or written for `timeout`. If there is
    /// an `identity` and the client begins a TLS handshake, completes the handshake first.
    pub(super) async fn accept(
        stream: TcpStream,
        timeout: Duration,
        identity: Option<TcpIdentity>,
    ) -> io::Result<Self> {
        let mut socket = Socket::new(stream, timeout)?;
        let tls = match identity {
            Some(identity) if socket.starts_with_tls().await? => {
                let (config, _) = identity.for_connection();
                let mut tls = Box::new(ServerConnection::new(config).map_err(io::Error::other)?);
                poll_fn(|cx| socket.poll_handshake(cx, &mut tls)).await?;
                Some(tls)
            }
            _ => None,
        };
        Ok(Self { socket, tls })
    }

    pub(super) const fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    /// Returns the client's verified certificate. Broker certificates are excluded.
    pub(super) fn client_certificate(&self) -> Option<Bytes> {
        let certificate = self.tls.as_ref()?.peer_certificates()?.first()?;
        (!is_broker_certificate(certificate)).then(|| Bytes::copy_from_slice(certificate))
    }
}

impl Socket {
    fn new(stream: TcpStream, timeout: Duration) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        Ok(Self {
            readable: readable(stream.as_raw_fd()),
            writable: writable(stream.as_raw_fd()),
            stream,
            timeout,
            idle_timer: millrace_runtime::sleep(timeout),
            write_retry: None,
        })
    }

    /// Waits for the client's first byte, without consuming it.
    async fn starts_with_tls(&mut self) -> io::Result<bool> {
        let mut first = [0];
        poll_fn(|cx| self.poll_read_with(cx, |stream| stream.peek(&mut first))).await?;
        Ok(first == [TLS_HANDSHAKE])
    }

    fn poll_handshake(
        &mut self,
        cx: &mut Context<'_>,
        tls: &mut ServerConnection,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(self.poll_send_records(cx, tls))?;
            if !tls.is_handshaking() {
                return Poll::Ready(Ok(()));
            }
            if ready!(self.poll_receive_records(cx, tls))? == 0 {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        }
    }

    fn poll_decrypt(
        &mut self,
        cx: &mut Context<'_>,
        tls: &mut ServerConnection,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            match tls.reader().read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // Many clients close without `close_notify`. HTTP's framing detects truncation.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    return Poll::Ready(Ok(0));
                }
                read => return Poll::Ready(read),
            }
            ready!(self.poll_receive_records(cx, tls))?;
        }
    }

    /// Passes the available records to rustls. Returns their length, or 0 at end of stream.
    fn poll_receive_records(
        &mut self,
        cx: &mut Context<'_>,
        tls: &mut ServerConnection,
    ) -> Poll<io::Result<usize>> {
        let len = ready!(self.poll_read_with(cx, |mut stream| tls.read_tls(&mut stream)))?;
        if let Err(error) = tls.process_new_packets() {
            // Send the alert if the socket accepts it now. The connection ends in any case.
            let _ = tls.write_tls(&mut &self.stream);
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, error)));
        }
        Poll::Ready(Ok(len))
    }

    fn poll_send_records(
        &mut self,
        cx: &mut Context<'_>,
        tls: &mut ServerConnection,
    ) -> Poll<io::Result<()>> {
        while tls.wants_write() {
            ready!(self.poll_write_with(cx, |mut stream| tls.write_tls(&mut stream)))?;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_read_with(
        &mut self,
        cx: &mut Context<'_>,
        operation: impl FnMut(&TcpStream) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        self.poll_io(
            cx,
            |this, cx| Pin::new(&mut this.readable).poll(cx),
            operation,
        )
    }

    fn poll_write_with(
        &mut self,
        cx: &mut Context<'_>,
        operation: impl FnMut(&TcpStream) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        let written = ready!(self.poll_io(cx, Self::poll_writable, operation));
        self.write_retry = None;
        Poll::Ready(written)
    }

    fn poll_writable(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(delay) = &mut self.write_retry {
            ready!(Pin::new(delay).poll(cx));
            self.write_retry = None;
        }
        ready!(Pin::new(&mut self.writable).poll(cx));
        self.write_retry = Some(millrace_runtime::sleep(WRITE_RETRY_DELAY));
        Poll::Ready(())
    }

    /// Runs the I/O operation `operation`, waiting on `wait` whenever it would block.
    fn poll_io(
        &mut self,
        cx: &mut Context<'_>,
        wait: impl Fn(&mut Self, &mut Context<'_>) -> Poll<()>,
        mut operation: impl FnMut(&TcpStream) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        loop {
            match operation(&self.stream) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    if Pin::new(&mut self.idle_timer).poll(cx).is_ready() {
                        return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
                    }
                    ready!(wait(self, cx));
                }
                result => {
                    self.idle_timer = millrace_runtime::sleep(self.timeout);
                    return Poll::Ready(result);
                }
            }
        }
    }
}

impl Read for HyperStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        mut cursor: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let mut bytes = [0; READ_LEN];
        let max_len = cursor.remaining().min(READ_LEN);
        let Self { socket, tls } = &mut *self;
        let read = match tls {
            None => socket.poll_read_with(cx, |mut stream| stream.read(&mut bytes[..max_len])),
            Some(tls) => socket.poll_decrypt(cx, tls, &mut bytes[..max_len]),
        };
        let read = ready!(read)?;
        cursor.put_slice(&bytes[..read]);
        Poll::Ready(Ok(()))
    }
}

impl Write for HyperStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self { socket, tls } = &mut *self;
        let Some(tls) = tls else {
            return socket.poll_write_with(cx, |mut stream| stream.write(bytes));
        };
        // Sending first leaves room in rustls' buffer, which holds at most 64 KiB.
        ready!(socket.poll_send_records(cx, tls))?;
        Poll::Ready(tls.writer().write(bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, tls } = &mut *self;
        match tls {
            None => Poll::Ready(Ok(())),
            Some(tls) => socket.poll_send_records(cx, tls),
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, tls } = &mut *self;
        if let Some(tls) = tls {
            tls.send_close_notify();
            ready!(socket.poll_send_records(cx, tls))?;
        }
        Poll::Ready(socket.stream.shutdown(Shutdown::Write))
    }
}

/// Timers for hyper, on the current executor.
#[derive(Clone, Copy)]
pub(super) struct HyperTimer;

struct HyperSleep(ThreadBound<Sleep>);

impl hyper::rt::Timer for HyperTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn hyper::rt::Sleep>> {
        Box::pin(HyperSleep(ThreadBound::new(millrace_runtime::sleep(
            duration,
        ))))
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn hyper::rt::Sleep>> {
        Box::pin(HyperSleep(ThreadBound::new(Sleep::until(deadline))))
    }
}

impl hyper::rt::Sleep for HyperSleep {}

impl Future for HyperSleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        Pin::new(&mut *self.0).poll(cx)
    }
}
