//! The two halves of a stream. All their waits are cancel safe.

use std::future::poll_fn;
use std::task::{Context, Poll};

use bytes::Bytes;
use quinn::{ReadError, StoppedError, WriteError};
use quinn_proto::{self as proto, Chunk, ClosedStream, FinishError, StreamId, VarInt};

use super::connection::{Connection, Event};

/// The sending half of a stream. Dropping it finishes the stream.
#[derive(Debug)]
pub struct SendStream {
    connection: Connection,
    id: StreamId,
}

/// The receiving half of a stream. Dropping it before the end asks the peer to stop.
#[derive(Debug)]
pub struct RecvStream {
    connection: Connection,
    id: StreamId,
    /// The end of the stream or the code of its reset, which quinn reports only once.
    end: Option<Result<(), VarInt>>,
}

impl SendStream {
    pub(super) fn new(connection: Connection, id: StreamId) -> Self {
        Self { connection, id }
    }

    /// Writes a chunk. quinn keeps it by reference until the peer has acknowledged it.
    ///
    /// # Errors
    /// The stream or connection is closed.
    pub async fn write_chunk(&mut self, chunk: Bytes) -> Result<(), WriteError> {
        self.write_all_chunks(&mut [chunk]).await
    }

    /// Writes all chunks, in order. A cancelled call leaves the unwritten bytes in `chunks`.
    ///
    /// # Errors
    /// The stream or connection is closed.
    pub async fn write_all_chunks(&mut self, chunks: &mut [Bytes]) -> Result<(), WriteError> {
        let (state, id, mut next) = (self.connection.state(), self.id, 0);
        poll_fn(|cx| {
            while next < chunks.len() {
                if let Some(reason) = state.close_reason() {
                    return Poll::Ready(Err(reason.into()));
                }
                let written = (state.proto().send_stream(id)).write_chunks(&mut chunks[next..]);
                match written {
                    Ok(written) => next += written.chunks,
                    Err(proto::WriteError::Blocked) => {
                        return state.waiters.register(Event::Writable(id), cx.waker());
                    }
                    Err(proto::WriteError::Stopped(code)) => {
                        return Poll::Ready(Err(WriteError::Stopped(code)));
                    }
                    Err(proto::WriteError::ClosedStream) => {
                        return Poll::Ready(Err(WriteError::ClosedStream));
                    }
                }
                state.wake_driver();
            }
            Poll::Ready(Ok(()))
        })
        .await
    }

    /// Sets the stream's priority. The data of higher ones is sent first.
    ///
    /// # Errors
    /// The stream has already ended.
    pub fn set_priority(&self, priority: i32) -> Result<(), ClosedStream> {
        let mut proto = self.connection.state().proto();
        proto.send_stream(self.id).set_priority(priority)
    }

    /// Signals that no more data follows.
    ///
    /// # Errors
    /// The stream has already been finished or reset.
    pub fn finish(&mut self) -> Result<(), ClosedStream> {
        match self.change(|stream| stream.finish()) {
            Ok(()) | Err(FinishError::Stopped(_)) => Ok(()),
            Err(FinishError::ClosedStream) => Err(ClosedStream::default()),
        }
    }

    /// Resets the stream, which discards the data that the peer has not read.
    ///
    /// # Errors
    /// The stream has already ended.
    pub fn reset(&mut self, code: VarInt) -> Result<(), ClosedStream> {
        self.change(|stream| stream.reset(code))
    }

    /// Resolves when the peer has received all data, or with the error code if the peer stops the
    /// stream.
    pub fn stopped(&self) -> impl Future<Output = Result<Option<VarInt>, StoppedError>> + use<> {
        let (connection, id) = (self.connection.clone(), self.id);
        async move {
            let state = connection.state();
            let outcome = || match state.proto().send_stream(id).stopped() {
                Ok(None) => state.close_reason().map(|reason| Err(reason.into())),
                stopped => Some(Ok(stopped.unwrap_or(None))),
            };
            state.waiters.until(Event::Stopped(id), outcome).await
        }
    }

    fn change<T>(&self, change: impl FnOnce(&mut proto::SendStream<'_>) -> T) -> T {
        let state = self.connection.state();
        state.change(|proto| change(&mut proto.send_stream(self.id)))
    }
}

impl Drop for SendStream {
    fn drop(&mut self) {
        let state = self.connection.state();
        state.waiters.forget(Event::Writable(self.id));
        if state.close_reason().is_none()
            && let Err(FinishError::Stopped(code)) = self.change(|stream| stream.finish())
        {
            // A stopped stream counts against the limit until it is reset, if it has not been.
            let _ = self.reset(code);
        }
    }
}

impl RecvStream {
    pub(super) fn new(connection: Connection, id: StreamId) -> Self {
        Self {
            connection,
            id,
            end: None,
        }
    }

    /// Reads the next chunk, of at most `len` bytes. It is a slice of the received message.
    ///
    /// # Errors
    /// The stream was reset, or the connection is closed and all received data has been read.
    pub async fn read_chunk(&mut self, len: usize) -> Result<Option<Bytes>, ReadError> {
        let mut chunks = [Bytes::new()];
        let count = poll_fn(|cx| self.poll_read(cx, &mut chunks, len)).await?;
        let [chunk] = chunks;
        Ok(count.map(|_| chunk))
    }

    /// Reads chunks into the start of `chunks`, which must not be empty, and returns their number.
    ///
    /// # Errors
    /// Same as [`Self::read_chunk`].
    pub async fn read_chunks(&mut self, chunks: &mut [Bytes]) -> Result<Option<usize>, ReadError> {
        poll_fn(|cx| self.poll_read(cx, chunks, usize::MAX)).await
    }

    fn poll_read(
        &mut self,
        cx: &Context<'_>,
        chunks: &mut [Bytes],
        max_len: usize,
    ) -> Poll<Result<Option<usize>, ReadError>> {
        let count = match self.end {
            None => self.take_received(chunks, max_len)?,
            Some(_) => 0,
        };
        let state = self.connection.state();
        Poll::Ready(match (count, self.end) {
            (1.., _) => Ok(Some(count)),
            (_, Some(end)) => end.map(|()| None).map_err(ReadError::Reset),
            (_, None) => match state.close_reason() {
                Some(reason) => Err(reason.into()),
                None => return state.waiters.register(Event::Readable(self.id), cx.waker()),
            },
        })
    }

    fn take_received(&mut self, chunks: &mut [Bytes], max_len: usize) -> Result<usize, ReadError> {
        let (state, mut count) = (self.connection.state(), 0);
        let mut proto = state.proto();
        let mut stream = proto.recv_stream(self.id);
        let mut received = stream.read(true)?;
        while count < chunks.len() && self.end.is_none() {
            match received.next(max_len) {
                Ok(Some(Chunk { bytes, .. })) => {
                    chunks[count] = bytes;
                    count += 1;
                }
                Ok(None) => self.end = Some(Ok(())),
                Err(proto::ReadError::Reset(code)) => self.end = Some(Err(code)),
                Err(proto::ReadError::Blocked) => break,
            }
        }
        if received.finalize().should_transmit() {
            state.wake_driver();
        }
        Ok(count)
    }

    /// Asks the peer to stop sending. Later reads report the end of the stream.
    ///
    /// # Errors
    /// The stream has already ended.
    pub fn stop(&mut self, code: VarInt) -> Result<(), ClosedStream> {
        let state = self.connection.state();
        state.change(|proto| proto.recv_stream(self.id).stop(code))?;
        self.end = Some(Ok(()));
        Ok(())
    }
}

impl Drop for RecvStream {
    fn drop(&mut self) {
        let state = self.connection.state();
        state.waiters.forget(Event::Readable(self.id));
        if self.end.is_none() && state.close_reason().is_none() {
            // An error means that the stream has already ended.
            let _ = self.stop(VarInt::from_u32(0));
        }
    }
}
