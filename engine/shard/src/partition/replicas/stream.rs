//! The two halves of a replica stream, independent of the transport: QUIC, or memory in tests.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_lite::future::{or, poll_once};
use millrace_net::transport::{RecvStream, SendStream};
use millrace_runtime::sleep;
use millrace_wire::Record;

/// Bytes read from a stream at a time.
const READ_LEN: usize = 256 << 10;

/// Size of a buffer for outgoing records.
const RECORDS_LEN: usize = 4096;

/// Timeout for the next chunk of a partly received message. A 1 MiB run still passes at 35 KB/s.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The two streams between a follower shard and a leader shard. They use the same protocol, and the
/// follower chooses one for each session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum StreamClass {
    /// Carries the replicas that are in the ISR.
    Live,
    /// Carries all other replicas, at a lower priority.
    CatchUp,
}

/// The stream has ended, for any reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamEnded;

/// The receiving half of a stream.
#[allow(
    async_fn_in_trait,
    reason = "a shard is one thread; no future here is Send"
)]
pub trait Incoming {
    /// Receives the next chunk. Cancel-safe: dropping the future loses no bytes.
    async fn chunk(&mut self) -> Result<Bytes, StreamEnded>;

    /// Moves one or more chunks to the start of `chunks`, which must not be empty, and returns their
    /// number. Waits only for the first. Cancel-safe.
    async fn chunks(&mut self, chunks: &mut [Bytes]) -> Result<usize, StreamEnded> {
        chunks[0] = self.chunk().await?;
        Ok(1)
    }

    /// Returns whether the connection was found to be lossy since the last call.
    fn take_loss_report(&mut self) -> bool {
        false
    }
}

/// The sending half of a stream.
#[allow(
    async_fn_in_trait,
    reason = "a shard is one thread; no future here is Send"
)]
pub trait Outgoing {
    /// Writes the chunks in order, waiting for room if necessary.
    async fn write(&mut self, chunks: &mut [Bytes]) -> Result<(), StreamEnded>;

    /// Ends the stream after the written data.
    fn finish(&mut self);

    /// Sets the stream's priority within its connection, if the transport has priorities.
    fn prioritize(&mut self, _class: StreamClass) {}
}

impl Incoming for RecvStream {
    async fn chunk(&mut self) -> Result<Bytes, StreamEnded> {
        match self.read_chunk(READ_LEN).await {
            Ok(Some(chunk)) => Ok(chunk),
            Ok(None) | Err(_) => Err(StreamEnded),
        }
    }

    async fn chunks(&mut self, chunks: &mut [Bytes]) -> Result<usize, StreamEnded> {
        let count = self.read_chunks(chunks).await;
        count.ok().flatten().ok_or(StreamEnded)
    }
}

impl Outgoing for SendStream {
    async fn write(&mut self, chunks: &mut [Bytes]) -> Result<(), StreamEnded> {
        self.write_all_chunks(chunks).await.map_err(|_| StreamEnded)
    }

    fn finish(&mut self) {
        // An error means that the stream has ended already.
        let _ = SendStream::finish(self);
    }

    fn prioritize(&mut self, class: StreamClass) {
        // An error means that the stream has ended, which the next write reports.
        let _ = self.set_priority(match class {
            StreamClass::Live => 0,
            StreamClass::CatchUp => -1,
        });
    }
}

/// Receives the next chunk of a partly received message, with a timeout.
pub(crate) async fn chunk_with_timeout(incoming: &mut impl Incoming) -> Result<Bytes, StreamEnded> {
    unless_stalled(incoming.chunk()).await
}

/// Awaits a read within a partly received message, with a timeout.
pub(super) async fn unless_stalled<T>(
    read: impl Future<Output = Result<T, StreamEnded>>,
) -> Result<T, StreamEnded> {
    let mut read = std::pin::pin!(read);
    if let Some(outcome) = poll_once(read.as_mut()).await {
        return outcome;
    }
    let stalled = async {
        sleep(STALL_TIMEOUT).await;
        Err(StreamEnded)
    };
    or(read, stalled).await
}

/// Encodes a record into `out`.
pub(super) fn put_record(record: &impl Record, out: &mut BytesMut) {
    // Writes split the buffer, so without this each would allocate its own.
    if out.capacity() == 0 {
        out.reserve(RECORDS_LEN);
    }
    record.put(out);
}
