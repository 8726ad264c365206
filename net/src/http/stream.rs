//! Adapts the executor's TCP streams and timers to hyper's traits.

use crate::runtime::ThreadBound;
use futures_lite::ready;
use hyper::rt::{Read, ReadBufCursor, Write};
use millrace_runtime::{Ready, Sleep, readable, writable};
use std::future::Future;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsRawFd as _;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// Size of the read buffer on the stack. A request head is rarely longer.
const READ_LEN: usize = 2048;

/// A TCP connection for hyper.
pub(super) struct HyperStream {
    stream: TcpStream,
    readable: Ready,
    writable: Ready,
    /// The idle timeout.
    timeout: Duration,
    gives_up: Sleep,
}

impl HyperStream {
    /// Wraps a connection that fails if nothing can be read or written for `timeout`.
    pub(super) fn new(stream: TcpStream, timeout: Duration) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        Ok(Self {
            readable: readable(stream.as_raw_fd()),
            writable: writable(stream.as_raw_fd()),
            stream,
            timeout,
            gives_up: millrace_runtime::sleep(timeout),
        })
    }

    /// Runs the I/O operation `once`, waiting on `wait` whenever it would block.
    fn poll_moved(
        &mut self,
        cx: &mut Context<'_>,
        wait: impl Fn(&mut Self) -> &mut Ready,
        mut once: impl FnMut(&TcpStream) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        loop {
            match once(&self.stream) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    if Pin::new(&mut self.gives_up).poll(cx).is_ready() {
                        return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
                    }
                    ready!(Pin::new(wait(self)).poll(cx));
                }
                moved => {
                    self.gives_up = millrace_runtime::sleep(self.timeout);
                    return Poll::Ready(moved);
                }
            }
        }
    }
}

impl Read for HyperStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        mut into: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let mut bytes = [0; READ_LEN];
        let wanted = into.remaining().min(READ_LEN);
        let read = self.poll_moved(
            cx,
            |this| &mut this.readable,
            |mut stream| stream.read(&mut bytes[..wanted]),
        );
        let read = ready!(read)?;
        into.put_slice(&bytes[..read]);
        Poll::Ready(Ok(()))
    }
}

impl Write for HyperStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_moved(
            cx,
            |this| &mut this.writable,
            |mut stream| stream.write(bytes),
        )
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.stream.shutdown(Shutdown::Write))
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
