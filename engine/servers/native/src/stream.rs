//! Code shared by all kinds of streams: opening them, and ending them before the client does.

use std::future::Future;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::or;
use millrace_model::ErrorCode;
use millrace_net::runtime::chunk_arrival;
use millrace_net::transport::{Connection, RecvStream, SendStream};
use millrace_replication::Rejection;
use millrace_runtime::sleep;
use millrace_shard::budget::MemoryBudget;
use millrace_shard::refusal::wire_error;
use millrace_shard::shard::Shard;
use millrace_shard::stall::{HeldMemory, Watch};
use millrace_wire::{
    ChunkQueue, DecodeError, Message, MessageReader, Preface, Response, StreamKind, encode,
    reset_code,
};
use quinn::{ReadError, VarInt, WriteError};

/// Maximum bytes per read from a stream. Reads return the chunks that quinn already holds.
pub(super) const READ_LEN: usize = 256 << 10;

/// One connection may hold the shard's budget divided by this for partial frames. So it takes this
/// many connections to fill the budget with frames that never complete.
const CONNECTION_SHARE: usize = 8;

/// The memory budgets that the streams of one connection share.
#[derive(Clone)]
pub(super) struct ConnectionBudgets {
    /// For partially received frames. Without it, a client could announce large frames on all its
    /// streams, send nothing, and starve other clients until it times out.
    pub(super) partial_frames: MemoryBudget,
    /// For frames that were read for consumers, if the broker has a memory limit.
    pub(super) unsent_frames: Option<MemoryBudget>,
}

impl ConnectionBudgets {
    pub(super) fn new(shard: &Shard) -> Self {
        let share = shard.budget().limit() / CONNECTION_SHARE;
        Self {
            partial_frames: MemoryBudget::new(share, MAX_WAITING_STREAMS),
            unsent_frames: super::delivery::connection_budget(shard),
        }
    }
}

/// Maximum streams waiting to receive a frame: at least as many as a connection can have.
const MAX_WAITING_STREAMS: usize = 64 * 1024;

/// The reason why a stream ends before the client ends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AbortReason {
    /// The client reset the stream or the connection is gone, so nothing is reported.
    Disconnected,
    /// The broker resets the stream with this error.
    Reset(ErrorCode),
    /// The broker is shutting down: received data is processed, then the stream is finished.
    Drain,
}

impl From<ReadError> for AbortReason {
    fn from(_: ReadError) -> Self {
        Self::Disconnected
    }
}

impl From<WriteError> for AbortReason {
    fn from(_: WriteError) -> Self {
        Self::Disconnected
    }
}

/// Converts `code` to a QUIC application error code.
pub(super) fn application_code(code: ErrorCode) -> VarInt {
    VarInt::from_u32(reset_code(code))
}

/// The receiving half of a stream and its stall watch.
pub(super) struct Incoming {
    pub(super) stream: RecvStream,
    pub(super) watch: Rc<Watch>,
    pub(super) budgets: ConnectionBudgets,
    /// When the last chunk reached the machine, if that is known.
    pub(super) arrival: Option<Instant>,
    connection: Connection,
    peer: SocketAddr,
}

impl Incoming {
    pub(super) fn new(
        shard: &Shard,
        connection: &Connection,
        stream: RecvStream,
        budgets: ConnectionBudgets,
    ) -> Self {
        let watch = shard.stalls().watch();
        Self {
            stream,
            watch,
            budgets,
            arrival: None,
            connection: connection.clone(),
            peer: connection.remote_address(),
        }
    }

    /// Reads the next chunk, or returns `None` at the end of the stream.
    pub(super) async fn chunk(&mut self) -> Result<Option<Bytes>, AbortReason> {
        let read = async { Ok(self.stream.read_chunk(READ_LEN).await?) };
        let stalled = async { Err(AbortReason::Reset(self.watch.stalled().await)) };
        let chunk = or(read, stalled).await?;
        Ok(chunk.inspect(|chunk| {
            self.watch.record_transferred(chunk.len());
            self.arrival = chunk_arrival(self.peer, chunk.len());
            if self.arrival.is_none() {
                // The client may have a new address.
                self.peer = self.connection.remote_address();
            }
        }))
    }

    /// Stops reading and sends `code` to the client.
    pub(super) fn stop(&mut self, code: ErrorCode) {
        // An error means that the stream has already ended.
        let _ = self.stream.stop(application_code(code));
    }
}

/// The reason why a stream failed to open.
pub(super) enum OpeningError {
    /// The stream has ended, so no response is sent.
    Ended(AbortReason),
    /// The opening message is malformed. The client gets an error response.
    Malformed(DecodeError),
    /// The request is rejected. The client gets an error response.
    Rejected(Rejection),
}

impl From<AbortReason> for OpeningError {
    fn from(reason: AbortReason) -> Self {
        Self::Ended(reason)
    }
}

impl From<DecodeError> for OpeningError {
    fn from(error: DecodeError) -> Self {
        Self::Malformed(error)
    }
}

/// The approximate memory cost of an open but silent stream.
const OPENING_LEN: usize = 4 << 10;

/// Reads the opening of a stream, in two steps: the preface, then the message it announces.
pub(super) struct Opening {
    reader: MessageReader,
}

impl Opening {
    /// Reads the preface.
    pub(super) async fn read_preface(
        incoming: &mut Incoming,
    ) -> Result<(Self, Preface), OpeningError> {
        incoming.watch.begin(millrace_runtime::now());
        incoming
            .watch
            .set_memory(HeldMemory::Unbudgeted(OPENING_LEN));
        let mut reader = MessageReader::default();
        loop {
            if let Some(preface) = reader.preface()? {
                return Ok((Self { reader }, preface));
            }
            feed(&mut reader, incoming).await?;
        }
    }

    /// Reads a later message of an open stream, or returns `None` at its end. The stream may be
    /// idle between messages.
    pub(super) async fn next_message<M: Message>(
        incoming: &mut Incoming,
        mut buffered: ChunkQueue,
    ) -> Result<Option<(M, ChunkQueue)>, OpeningError> {
        if buffered.is_empty() {
            let Some(chunk) = incoming.chunk().await? else {
                return Ok(None);
            };
            buffered.push(chunk);
        }
        incoming.watch.begin(millrace_runtime::now());
        incoming
            .watch
            .set_memory(HeldMemory::Unbudgeted(OPENING_LEN));
        Self {
            reader: buffered.into(),
        }
        .message(incoming)
        .await
        .map(Some)
    }

    /// Reads the message, and returns it with the bytes that followed it.
    pub(super) async fn message<M: Message>(
        mut self,
        incoming: &mut Incoming,
    ) -> Result<(M, ChunkQueue), OpeningError> {
        loop {
            if let Some(message) = self.reader.message()? {
                incoming.watch.finish();
                return Ok((message, self.reader.into_rest()));
            }
            feed(&mut self.reader, incoming).await?;
        }
    }
}

async fn feed(reader: &mut MessageReader, incoming: &mut Incoming) -> Result<(), OpeningError> {
    match incoming.chunk().await? {
        Some(chunk) => reader.push(chunk),
        None => return Err(reader.cut_short().into()),
    }
    Ok(())
}

/// Runs `work` until it ends or the shard drains.
pub(super) async fn until_drain<T>(
    shard: &Shard,
    work: impl Future<Output = Result<T, AbortReason>>,
) -> Result<T, AbortReason> {
    or(work, async {
        shard.draining().wait().await;
        Err(AbortReason::Drain)
    })
    .await
}

/// Sends one message and keeps the stream open.
pub(super) async fn send_message<M: Message>(
    send: &mut SendStream,
    kind: StreamKind,
    message: &M,
) -> Result<(), AbortReason> {
    let bytes =
        encode(kind, message).map_err(|_| AbortReason::Reset(ErrorCode::UnknownServerError))?;
    Ok(send.write_chunk(bytes).await?)
}

/// Rejects a stream: sends an error response and finishes it.
pub(super) async fn reject(send: &mut SendStream, rejection: Rejection) {
    let response = Response::Error(wire_error(rejection));
    // Sending fails if the client has stopped reading.
    if send_message(send, StreamKind::Control, &response)
        .await
        .is_ok()
    {
        finish(send).await;
    }
}

/// How long to wait for the client to acknowledge all data of a finished stream. Shutdown also
/// waits for this, so a vanished client must not block it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Finishes a stream gracefully and waits until the client has received all of it.
pub(super) async fn finish(send: &mut SendStream) {
    // An error means that the stream has already ended.
    let _ = send.finish();
    let confirmed = async {
        let _ = send.stopped().await;
    };
    or(confirmed, sleep(CLOSE_TIMEOUT)).await;
}

/// Resets a stream with an error code.
pub(super) fn reset(send: &mut SendStream, code: ErrorCode) {
    // An error means that the stream has already ended.
    let _ = send.reset(application_code(code));
}
