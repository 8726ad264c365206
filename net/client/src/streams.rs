//! Raw produce and consume streams for one partition. Load generators use them directly, and
//! the producer and consumer with brokers of a release that has no channels.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use millrace_model::{ErrorCode, FrameHeader, LogId, MAX_FRAME_LEN};
use millrace_wire::{
    Ack, AckReader, Acks, ChunkQueue, ConsumeOpen, ConsumeOpened, FrameReader, Message,
    MessageReader, ProduceOpen, ProduceOpened, Response, StreamKind, TransactionalProduceOpen,
    reset_error,
};
use quinn::{Connection, ConnectionError, ReadError, RecvStream, SendStream, VarInt, WriteError};

use crate::ClientError;
use crate::IsolationLevel;
use crate::link::{Link, Remote};

/// Maximum bytes read from a stream at once.
pub(crate) const READ_CHUNK_BYTES: usize = 1 << 20;

/// Maximum chunks read from a stream at once. quinn returns one per packet.
pub(crate) const READ_CHUNKS: usize = 64;

/// The sending half of a produce stream.
#[derive(Debug)]
pub struct FrameSender {
    remote: Arc<Remote>,
    send: SendStream,
}

impl FrameSender {
    /// Sends a whole frame without copying. Completes when the transport has accepted it, subject
    /// to the broker's flow control.
    ///
    /// # Errors
    /// [`ClientError::Broker`] if the broker ended the stream, [`ClientError::Disconnected`].
    pub async fn send(&mut self, mut frame: Bytes) -> Result<(), ClientError> {
        while !frame.is_empty() {
            self.send_some(&mut frame).await?;
        }
        Ok(())
    }

    /// Sends a prefix of `bytes` and removes it. Sends nothing if cancelled.
    async fn send_some(&mut self, bytes: &mut Bytes) -> Result<(), ClientError> {
        let sent = self.send.write_chunks(std::slice::from_mut(bytes)).await;
        sent.map(drop)
            .map_err(|error| write_error(&self.remote, &error))
    }

    /// Signals that no more frames follow. Outstanding acknowledgements still arrive.
    pub fn finish(&mut self) {
        // An error means that the stream has ended already.
        let _ = self.send.finish();
    }
}

/// The receiving half of a produce stream.
#[derive(Debug)]
pub struct AckReceiver {
    remote: Arc<Remote>,
    recv: RecvStream,
    reader: AckReader,
}

impl AckReceiver {
    /// Returns the next acknowledgement, or `None` if the broker has ended the stream.
    ///
    /// # Errors
    /// [`ClientError::Broker`] if the broker reset the stream, [`ClientError::Disconnected`],
    /// [`ClientError::Protocol`].
    pub async fn next(&mut self) -> Result<Option<Ack>, ClientError> {
        loop {
            if let Some(ack) = self.reader.next_ack() {
                return Ok(Some(ack));
            }
            match read(&self.remote, &mut self.recv, |chunk| {
                self.reader.push(chunk)
            })
            .await?
            {
                Read::More => {}
                Read::End if self.reader.pending_bytes() == 0 => return Ok(None),
                Read::End => return Err(truncated("an acknowledgement")),
            }
        }
    }

    /// Returns the error for a stream that the broker ended.
    pub(crate) fn ended(&self) -> ClientError {
        self.remote.disconnected("the broker ended the stream")
    }

    /// Returns the next acknowledgement if it has already arrived.
    pub fn next_ready(&mut self) -> Option<Ack> {
        self.reader.next_ack()
    }
}

/// A received frame. Only its header has been validated.
#[derive(Clone, Debug)]
pub struct ReceivedFrame {
    /// The frame header.
    pub header: FrameHeader,
    /// All bytes of the frame, including the header, in the chunks in which they arrived.
    pub chunks: Vec<Bytes>,
}

impl ReceivedFrame {
    /// Returns the frame as one buffer, without copying if it arrived in one chunk.
    #[must_use]
    pub fn into_bytes(mut self) -> Bytes {
        if self.chunks.len() == 1 {
            return self.chunks.swap_remove(0);
        }
        let mut buffer = BytesMut::with_capacity(self.header.len());
        self.chunks
            .iter()
            .for_each(|chunk| buffer.extend_from_slice(chunk));
        buffer.freeze()
    }
}

/// The receiving half of a consume stream.
#[derive(Debug)]
pub struct FrameReceiver {
    remote: Arc<Remote>,
    recv: RecvStream,
    reader: FrameReader,
    /// Keeps the stream open on the broker's side until dropped.
    _send: SendStream,
}

impl FrameReceiver {
    /// Returns the next frame's header, possibly before its body has arrived, or `None` if the
    /// broker has ended the stream.
    ///
    /// # Errors
    /// [`ClientError::Broker`] if the broker reset the stream, for example with
    /// `OFFSET_OUT_OF_RANGE`; [`ClientError::Disconnected`]; [`ClientError::Protocol`] if the bytes
    /// are not a frame of this partition.
    pub async fn next_header(&mut self) -> Result<Option<FrameHeader>, ClientError> {
        loop {
            let header = self.reader.next_header();
            if let Some(header) =
                header.map_err(|error| ClientError::Protocol(error.to_string()))?
            {
                return Ok(Some(header));
            }
            match self.read().await? {
                Read::More => {}
                Read::End if self.reader.pending_bytes() == 0 => return Ok(None),
                Read::End => return Err(truncated("a frame")),
            }
        }
    }

    /// Returns the next frame, or `None` if the broker has ended the stream.
    ///
    /// # Errors
    /// Same as [`FrameReceiver::next_header`].
    pub async fn next(&mut self) -> Result<Option<ReceivedFrame>, ClientError> {
        let Some(header) = self.next_header().await? else {
            return Ok(None);
        };
        loop {
            if let Some(chunks) = self.reader.take_frame() {
                return Ok(Some(ReceivedFrame { header, chunks }));
            }
            if let Read::End = self.read().await? {
                return Err(truncated("a frame"));
            }
        }
    }

    /// Returns the error for a stream that the broker ended.
    pub(crate) fn ended(&self) -> ClientError {
        self.remote.disconnected("the broker ended the stream")
    }

    async fn read(&mut self) -> Result<Read, ClientError> {
        read(&self.remote, &mut self.recv, |chunk| {
            self.reader.push(chunk)
        })
        .await
    }
}

/// Opens a produce stream over the link. The stream is transactional if an id is given.
pub(crate) async fn open_produce(
    link: &Link,
    log: LogId,
    acks: Acks,
    transactional_id: Option<&str>,
) -> Result<(FrameSender, AckReceiver, ProduceOpened), ClientError> {
    let message = ProduceOpen { log, acks };
    let opened = match transactional_id {
        None => open(link, StreamKind::Produce, &message).await?,
        Some(id) => {
            let message = TransactionalProduceOpen {
                open: message,
                transactional_id: id.to_owned(),
            };
            open(link, StreamKind::ProduceInTransaction, &message).await?
        }
    };
    let (send, recv, rest, response) = opened;
    let remote = Arc::clone(link.remote());
    let sender = FrameSender {
        remote: Arc::clone(&remote),
        send,
    };
    Ok((
        sender,
        AckReceiver {
            remote,
            recv,
            reader: AckReader::new(rest),
        },
        response,
    ))
}

/// Opens a consume stream over the link. A replica that is not the leader needs an exact offset.
pub(crate) async fn open_consume(
    link: &Link,
    message: ConsumeOpen,
    from_replica: bool,
    level: IsolationLevel,
) -> Result<(FrameReceiver, ConsumeOpened), ClientError> {
    let kind = match (level, from_replica) {
        (IsolationLevel::ReadCommitted, false) => StreamKind::Consume,
        (IsolationLevel::ReadCommitted, true) => StreamKind::ConsumeReplica,
        (IsolationLevel::ReadUncommitted, false) => StreamKind::ConsumeUncommitted,
        (IsolationLevel::ReadUncommitted, true) => StreamKind::ConsumeReplicaUncommitted,
    };
    let opened = open(link, kind, &message).await?;
    let (send, recv, rest, response) = opened;
    let seed = message.log.checksum_seed();
    let reader = FrameReader::new(seed, MAX_FRAME_LEN, rest);
    let remote = Arc::clone(link.remote());
    Ok((
        FrameReceiver {
            remote,
            recv,
            reader,
            _send: send,
        },
        response,
    ))
}

type Opened<A> = (SendStream, RecvStream, ChunkQueue, A);

pub(crate) async fn open<M: Message, A: Message>(
    link: &Link,
    kind: StreamKind,
    message: &M,
) -> Result<Opened<A>, ClientError> {
    let connection = link.connection().await?;
    open_on(link, &connection, kind, message).await
}

pub(crate) async fn open_on<M: Message, A: Message>(
    link: &Link,
    connection: &Connection,
    kind: StreamKind,
    message: &M,
) -> Result<Opened<A>, ClientError> {
    let remote = link.remote();
    let after = remote.options.request_timeout;
    let opened = remote
        .runtime
        .timeout(after, handshake(remote, connection, kind, message))
        .await;
    opened.unwrap_or(Err(ClientError::TimedOut {
        what: "opening a stream",
        after,
    }))
}

async fn handshake<M: Message, A: Message>(
    remote: &Arc<Remote>,
    connection: &quinn::Connection,
    kind: StreamKind,
    message: &M,
) -> Result<Opened<A>, ClientError> {
    let (mut send, mut recv) = connection
        .open_bi()
        .await
        .map_err(|error| remote.disconnected(error))?;
    let bytes = millrace_wire::encode(kind, message)
        .map_err(|error| ClientError::rejected(ErrorCode::InvalidRequest, error.to_string()))?;
    send.write_chunk(bytes)
        .await
        .map_err(|error| write_error(remote, &error))?;
    let mut reader = MessageReader::default();
    loop {
        let found = reader.preface()?.map(|preface| preface.kind);
        if found == Some(StreamKind::Control) {
            if let Some(response) = reader.message::<Response>()? {
                return Err(rejection(response));
            }
        } else {
            expect_kind(&mut reader, kind)?;
            if let Some(reply) = reader.message()? {
                return Ok((send, recv, reader.into_rest(), reply));
            }
        }
        match read(remote, &mut recv, |chunk| reader.push(chunk)).await? {
            Read::More => {}
            Read::End => return Err(reader.cut_short().into()),
        }
    }
}

fn rejection(response: Response) -> ClientError {
    match response {
        Response::Error(error) => error.into(),
        other => crate::control::unexpected(other),
    }
}

/// Fails if the preface has arrived and has another stream kind.
pub(crate) fn expect_kind(
    reader: &mut MessageReader,
    expected: StreamKind,
) -> Result<(), ClientError> {
    match reader.preface()? {
        Some(preface) if preface.kind != expected => Err(millrace_wire::DecodeError::Kind {
            expected,
            found: preface.kind,
        }
        .into()),
        _ => Ok(()),
    }
}

pub(crate) enum Read {
    More,
    End,
}

/// Reads the available chunks, waiting for at least one.
pub(crate) async fn read(
    remote: &Arc<Remote>,
    recv: &mut RecvStream,
    mut push: impl FnMut(Bytes),
) -> Result<Read, ClientError> {
    let mut chunks = [const { Bytes::new() }; READ_CHUNKS];
    let read = recv
        .read_chunks(&mut chunks)
        .await
        .map_err(|error| read_error(remote, &error))?;
    let Some(count) = read else {
        return Ok(Read::End);
    };
    chunks.into_iter().take(count).for_each(&mut push);
    Ok(Read::More)
}

/// Converts a stream read error.
pub(crate) fn read_error(remote: &Remote, error: &ReadError) -> ClientError {
    match error {
        ReadError::Reset(code) => reset(remote, *code),
        ReadError::ConnectionLost(error) => connection_error(remote, error),
        other => remote.disconnected(other),
    }
}

/// Converts a stream write error.
pub(crate) fn write_error(remote: &Remote, error: &WriteError) -> ClientError {
    match error {
        WriteError::Stopped(code) => reset(remote, *code),
        WriteError::ConnectionLost(error) => connection_error(remote, error),
        other => remote.disconnected(other),
    }
}

fn connection_error(remote: &Remote, error: &ConnectionError) -> ClientError {
    remote.disconnected(error)
}

fn reset(remote: &Remote, code: VarInt) -> ClientError {
    stream_error(remote, reset_error(code.into_inner()))
}

/// Returns the error for a stream or channel that the broker has ended with only a code.
pub(crate) fn stream_error(remote: &Remote, code: ErrorCode) -> ClientError {
    match code {
        ErrorCode::None => remote.disconnected("the broker ended the stream"),
        code @ ErrorCode::TopicAuthorizationFailed => {
            let message = "access is no longer authorized".to_owned();
            ClientError::Broker { code, message }
        }
        code => {
            let message = "the broker reset the stream".to_owned();
            ClientError::Broker { code, message }
        }
    }
}

fn truncated(part: &str) -> ClientError {
    ClientError::Protocol(format!("the stream ends in {part}"))
}
