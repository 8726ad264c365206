//! TCP in a simulated network.

use std::io::{self, ErrorKind, IoSlice};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use millrace_runtime::simulated::network::{
    Call, Incoming, Listener, Outgoing, StreamReadError, StreamWriteError, Transport,
    connect as call, listen,
};

use super::connection::{ReadBuffer, TcpAcceptor};
use crate::runtime::Spinner;

/// TCP connections have no idle timeout.
const IDLE_TIMEOUT: Duration = Duration::MAX;

/// Both directions of a connection. Clones share the connection.
#[derive(Clone, Debug)]
pub(super) struct Streams(Arc<(Outgoing, Incoming)>);

/// Connects to a port of another process.
pub(super) async fn connect(to: SocketAddr) -> io::Result<Streams> {
    let call = call(Call {
        to,
        shard: None,
        transport: Transport::Tcp,
        name: None,
        timeout: IDLE_TIMEOUT,
    });
    let connection = call.await.map_err(|_| ErrorKind::ConnectionRefused)?;
    let streams = connection
        .accept()
        .await
        .map_err(|_| ErrorKind::ConnectionReset)?;
    Ok(Streams(Arc::new(streams)))
}

/// Accepts the next connection, skipping those that are already lost.
pub(super) async fn accept(listener: &Listener) -> Streams {
    loop {
        if let Ok(streams) = listener.accept().await.accept().await {
            return Streams(Arc::new(streams));
        }
    }
}

impl TcpAcceptor {
    /// Accepts connections on a port of the current simulated process.
    ///
    /// # Panics
    /// If called outside a simulation.
    #[must_use]
    pub fn simulated(port: u16, spinner: Spinner) -> Self {
        Self::from_simulated(listen(port, Transport::Tcp, None), spinner)
    }
}

impl Streams {
    pub(super) fn addresses(&self) -> (SocketAddr, SocketAddr) {
        let connection = self.0.0.connection();
        (connection.local(), connection.peer())
    }

    pub(super) async fn readable(&self) {
        self.0.1.readable().await;
    }

    pub(super) async fn writable(&self) {
        self.0.0.writable().await;
    }

    pub(super) fn shut_down(&self) {
        self.0.0.finish();
        self.0.1.stop(0);
    }

    pub(super) fn receive<const N: usize>(
        &self,
        buffers: [ReadBuffer<'_>; N],
    ) -> io::Result<Option<usize>> {
        let mut read = 0;
        for mut buffer in buffers {
            while buffer.spare_len() > 0 {
                let chunk = self
                    .0
                    .1
                    .try_read(buffer.spare_len())
                    .map_err(|end| match end {
                        StreamReadError::Reset(_) | StreamReadError::Lost(_) => {
                            ErrorKind::ConnectionReset
                        }
                    });
                match chunk {
                    Ok(Some(bytes)) if !bytes.is_empty() => {
                        read += buffer.put(&bytes);
                    }
                    // Return the bytes already read before reporting end of stream or an error.
                    _ if read > 0 => return Ok(Some(read)),
                    Ok(end) => return Ok(end.map(|_| 0)),
                    Err(kind) => return Err(kind.into()),
                }
            }
        }
        Ok(Some(read))
    }

    pub(super) fn send(&self, slices: &[IoSlice<'_>]) -> io::Result<Option<usize>> {
        let mut sent = 0;
        for slice in slices {
            let written = self.0.0.try_write(slice).map_err(|end| match end {
                StreamWriteError::Stopped(_) | StreamWriteError::Closed => ErrorKind::BrokenPipe,
                StreamWriteError::Lost(_) => ErrorKind::ConnectionReset,
            })?;
            sent += written;
            if written < slice.len() {
                break;
            }
        }
        Ok((sent > 0).then_some(sent))
    }
}
