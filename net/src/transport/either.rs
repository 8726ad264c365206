//! Connections and streams that use either QUIC or the simulated network.

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use millrace_model::ShardId;
use millrace_runtime::simulated::{self, network};
use quinn::crypto::ExportKeyingMaterialError;
use quinn::{
    ApplicationClose, ClosedStream, ConnectionError, ConnectionStats, ReadError, StoppedError,
    VarInt, WriteError,
};

use crate::quic;

/// Maximum bytes that [`RecvStream::read_chunks`] returns from a simulated stream.
const SIMULATED_CHUNK_LEN: usize = 256 << 10;

/// One end of a connection.
#[derive(Clone, Debug)]
pub enum Connection {
    /// A QUIC connection.
    Quic(quic::Connection),
    /// A simulated connection.
    Simulated(network::Connection),
}

/// The sending half of a stream.
#[derive(Debug)]
pub enum SendStream {
    /// A QUIC stream.
    Quic(quic::SendStream),
    /// A simulated stream.
    Simulated(network::Outgoing),
}

/// The receiving half of a stream.
#[derive(Debug)]
pub enum RecvStream {
    /// A QUIC stream.
    Quic(quic::RecvStream),
    /// A simulated stream.
    Simulated(network::Incoming),
}

type Streams = (SendStream, RecvStream);

/// Connects to a shard of a simulated broker, presenting this peer name.
///
/// # Errors
/// The broker refuses the connection. If it does not respond, the call keeps waiting.
pub async fn call(
    to: SocketAddr,
    shard: ShardId,
    name: Option<&str>,
    timeout: Duration,
) -> Result<Connection, ConnectionError> {
    let call = network::Call {
        to,
        shard: Some(simulated::ShardId(shard.0.into())),
        transport: network::Transport::Quic,
        name: name.map(Into::into),
        timeout,
    };
    let connected = network::connect(call).await;
    connected
        .map(Connection::Simulated)
        .map_err(|_| ConnectionError::Reset)
}

fn connection_error(close_reason: network::CloseReason) -> ConnectionError {
    match close_reason {
        network::CloseReason::LocallyClosed => ConnectionError::LocallyClosed,
        network::CloseReason::TimedOut => ConnectionError::TimedOut,
        network::CloseReason::Reset => ConnectionError::Reset,
        network::CloseReason::Closed { code, reason } => {
            let error_code = code_of(code);
            ConnectionError::ApplicationClosed(ApplicationClose { error_code, reason })
        }
    }
}

fn code_of(code: u64) -> VarInt {
    VarInt::from_u64(code).unwrap_or(VarInt::MAX)
}

impl Connection {
    /// Opens a bidirectional stream.
    ///
    /// # Errors
    /// The connection is lost.
    pub async fn open_bi(&self) -> Result<Streams, ConnectionError> {
        match self {
            Self::Quic(quic) => {
                let (send, recv) = quic.open_bi().await?;
                Ok((SendStream::Quic(send), RecvStream::Quic(recv)))
            }
            Self::Simulated(simulated) => simulated.open().map(streams).map_err(connection_error),
        }
    }

    /// Accepts the next stream that the peer opens.
    ///
    /// # Errors
    /// The connection is lost.
    pub async fn accept_bi(&self) -> Result<Streams, ConnectionError> {
        match self {
            Self::Quic(quic) => {
                let (send, recv) = quic.accept_bi().await?;
                Ok((SendStream::Quic(send), RecvStream::Quic(recv)))
            }
            Self::Simulated(simulated) => simulated
                .accept()
                .await
                .map(streams)
                .map_err(connection_error),
        }
    }

    /// Closes the connection immediately.
    pub fn close(&self, code: VarInt, reason: &[u8]) {
        match self {
            Self::Quic(quic) => quic.close(code, reason),
            Self::Simulated(simulated) => simulated.close(code.into_inner(), reason),
        }
    }

    /// Waits until the connection is closed.
    pub async fn closed(&self) -> ConnectionError {
        match self {
            Self::Quic(quic) => quic.closed().await,
            Self::Simulated(simulated) => connection_error(simulated.closed().await),
        }
    }

    /// Returns the reason the connection closed, or `None` if it is open.
    #[must_use]
    pub fn close_reason(&self) -> Option<ConnectionError> {
        match self {
            Self::Quic(quic) => quic.close_reason(),
            Self::Simulated(simulated) => simulated.close_reason().map(connection_error),
        }
    }

    /// Returns the connection's statistics. A simulated connection counts only stream frames.
    #[must_use]
    pub fn stats(&self) -> ConnectionStats {
        match self {
            Self::Quic(quic) => quic.stats(),
            Self::Simulated(simulated) => {
                let mut stats = ConnectionStats::default();
                (stats.frame_tx.stream, stats.frame_rx.stream) = simulated.message_counts();
                stats
            }
        }
    }

    /// Returns the peer's address.
    #[must_use]
    pub fn remote_address(&self) -> SocketAddr {
        match self {
            Self::Quic(quic) => quic.remote_address(),
            Self::Simulated(simulated) => simulated.peer(),
        }
    }

    /// Exports a TLS key that only the two ends know.
    ///
    /// # Errors
    /// The connection is simulated and has no TLS.
    pub fn export_keying_material(
        &self,
        output: &mut [u8],
        label: &[u8],
        context: &[u8],
    ) -> Result<(), ExportKeyingMaterialError> {
        match self {
            Self::Quic(quic) => quic.export_keying_material(output, label, context),
            Self::Simulated(_) => Err(ExportKeyingMaterialError),
        }
    }

    /// Returns an id that is unique among live connections.
    #[must_use]
    pub fn stable_id(&self) -> usize {
        match self {
            Self::Quic(quic) => quic.stable_id(),
            Self::Simulated(simulated) => usize::from(simulated.peer().port()),
        }
    }

    /// Sets the maximum number of unacknowledged bytes that this side may send.
    pub fn set_send_window(&self, bytes: u64) {
        if let Self::Quic(quic) = self {
            quic.set_send_window(bytes);
        }
    }

    /// Sets the maximum number of unread bytes across all streams.
    pub fn set_receive_window(&self, bytes: VarInt) {
        if let Self::Quic(quic) = self {
            quic.set_receive_window(bytes);
        }
    }

    /// Sets the maximum number of concurrent streams that the peer may open.
    pub fn set_max_concurrent_bi_streams(&self, count: VarInt) {
        if let Self::Quic(quic) = self {
            quic.set_max_concurrent_bi_streams(count);
        }
    }
}

fn streams((send, recv): (network::Outgoing, network::Incoming)) -> Streams {
    (SendStream::Simulated(send), RecvStream::Simulated(recv))
}

fn write_error(end: network::StreamWriteError) -> WriteError {
    match end {
        network::StreamWriteError::Stopped(code) => WriteError::Stopped(code_of(code)),
        network::StreamWriteError::Lost(reason) => {
            WriteError::ConnectionLost(connection_error(reason))
        }
        network::StreamWriteError::Closed => WriteError::ClosedStream,
    }
}

impl SendStream {
    /// Writes a chunk.
    ///
    /// # Errors
    /// The stream or connection is closed.
    pub async fn write_chunk(&mut self, chunk: Bytes) -> Result<(), WriteError> {
        self.write_all_chunks(&mut [chunk]).await
    }

    /// Writes all chunks, in order.
    ///
    /// # Errors
    /// The stream or connection is closed.
    pub async fn write_all_chunks(&mut self, chunks: &mut [Bytes]) -> Result<(), WriteError> {
        match self {
            Self::Quic(quic) => quic.write_all_chunks(chunks).await,
            Self::Simulated(simulated) => {
                for chunk in chunks {
                    simulated.write(chunk).await.map_err(write_error)?;
                    chunk.clear();
                }
                Ok(())
            }
        }
    }

    /// Sets the stream's priority. The simulated network has no bandwidth limit and ignores it.
    ///
    /// # Errors
    /// The stream has already ended.
    pub fn set_priority(&self, priority: i32) -> Result<(), ClosedStream> {
        match self {
            Self::Quic(quic) => quic.set_priority(priority),
            Self::Simulated(_) => Ok(()),
        }
    }

    /// Signals that no more data follows.
    ///
    /// # Errors
    /// The stream has already ended.
    pub fn finish(&mut self) -> Result<(), ClosedStream> {
        match self {
            Self::Quic(quic) => quic.finish(),
            Self::Simulated(simulated) => simulated
                .finish()
                .then_some(())
                .ok_or_else(ClosedStream::default),
        }
    }

    /// Resets the stream.
    ///
    /// # Errors
    /// The stream has already ended.
    pub fn reset(&mut self, code: VarInt) -> Result<(), ClosedStream> {
        match self {
            Self::Quic(quic) => quic.reset(code),
            Self::Simulated(simulated) => {
                let was_open = simulated.reset(code.into_inner());
                was_open.then_some(()).ok_or_else(ClosedStream::default)
            }
        }
    }

    /// Resolves when the peer has received all data, or with the error code if the peer stops the
    /// stream.
    pub fn stopped(&self) -> impl Future<Output = Result<Option<VarInt>, StoppedError>> + use<> {
        type Stopped = Pin<Box<dyn Future<Output = Result<Option<VarInt>, StoppedError>>>>;
        match self {
            Self::Quic(quic) => Box::pin(quic.stopped()) as Stopped,
            Self::Simulated(simulated) => {
                let stopped = simulated.stopped();
                Box::pin(async move {
                    let code = stopped.await;
                    let code = code
                        .map_err(|reason| StoppedError::ConnectionLost(connection_error(reason)))?;
                    Ok(code.map(code_of))
                })
            }
        }
    }
}

impl RecvStream {
    /// Reads the next chunk, of at most `len` bytes.
    ///
    /// # Errors
    /// The stream was reset or the connection is lost.
    pub async fn read_chunk(&mut self, len: usize) -> Result<Option<Bytes>, ReadError> {
        match self {
            Self::Quic(quic) => quic.read_chunk(len).await,
            Self::Simulated(simulated) => match simulated.read(len).await {
                Ok(bytes) => Ok(bytes),
                Err(network::StreamReadError::Reset(code)) => Err(ReadError::Reset(code_of(code))),
                Err(network::StreamReadError::Lost(reason)) => {
                    Err(ReadError::ConnectionLost(connection_error(reason)))
                }
            },
        }
    }

    /// Reads chunks into the start of `chunks`, which must not be empty, and returns their number.
    ///
    /// # Errors
    /// The stream was reset or the connection is lost.
    pub async fn read_chunks(&mut self, chunks: &mut [Bytes]) -> Result<Option<usize>, ReadError> {
        if let Self::Quic(quic) = self {
            return quic.read_chunks(chunks).await;
        }
        let Some(chunk) = self.read_chunk(SIMULATED_CHUNK_LEN).await? else {
            return Ok(None);
        };
        chunks[0] = chunk;
        Ok(Some(1))
    }

    /// Asks the peer to stop sending.
    ///
    /// # Errors
    /// The stream has already ended.
    pub fn stop(&mut self, code: VarInt) -> Result<(), ClosedStream> {
        match self {
            Self::Quic(quic) => quic.stop(code),
            Self::Simulated(simulated) => {
                simulated.stop(code.into_inner());
                Ok(())
            }
        }
    }
}
