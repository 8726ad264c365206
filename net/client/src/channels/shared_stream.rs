//! Writes and reads the records of a stream of channels.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use millrace_model::{ErrorCode, FRAME_HEADER_LEN};
use millrace_wire::{
    ChannelId, ChannelRecord, ChannelsOpened, ChunkQueue, Outbox, StreamKind, WireError,
};
use quinn::{Connection, RecvStream, SendStream};

use super::{Event, Purpose};
use crate::ClientError;
use crate::link::{Link, Remote};
use crate::streams::{READ_CHUNKS, open_on, read_error, stream_error};

/// The position of `frame_len` in a frame's header.
const FRAME_LEN_AT: usize = 8;

#[derive(Debug)]
pub(super) struct SharedStream {
    remote: Arc<Remote>,
    send: SendStream,
    recv: RecvStream,
    pub(super) outbox: Outbox,
    /// The chunks that were taken from the outbox, of which the first `written` are sent.
    writing: Vec<Bytes>,
    written: usize,
    /// Empty chunks to read into. Creating and dropping them for each read costs as much as a round.
    reading: Box<[Bytes]>,
    received: ChunkQueue,
    /// The channel and the remaining bytes of the current `Frames` record.
    frames: (ChannelId, usize),
}

impl SharedStream {
    pub(super) async fn open(
        link: &Link,
        connection: &Connection,
        purpose: &Purpose,
    ) -> Result<Self, ClientError> {
        let (send, recv, received, ChannelsOpened) = match purpose {
            Purpose::Produce(open) => {
                open_on(link, connection, StreamKind::ProduceChannels, open).await?
            }
            Purpose::Consume(open) => {
                open_on(link, connection, StreamKind::ConsumeChannels, open).await?
            }
        };
        Ok(Self {
            remote: Arc::clone(link.remote()),
            send,
            recv,
            outbox: Outbox::default(),
            writing: Vec::new(),
            written: 0,
            reading: vec![Bytes::new(); READ_CHUNKS].into(),
            received,
            frames: (ChannelId::STREAM, 0),
        })
    }

    /// Stays pending after an error. The other direction reports it, after the acknowledgements of
    /// the frames that the broker has stored.
    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            if self.written == self.writing.len() {
                self.writing.clear();
                self.written = 0;
                if self.outbox.is_empty() {
                    return Poll::Ready(());
                }
                self.outbox.take(&mut self.writing);
            }
            let writing = self.send.write_chunks(&mut self.writing[self.written..]);
            match ready!(pin!(writing).poll(cx)) {
                Ok(written) => self.written += written.chunks,
                Err(_) => return Poll::Pending,
            }
        }
    }

    pub(super) fn poll_event(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(ChannelId, Event), ClientError>> {
        loop {
            if let Some(event) = self.parse()? {
                return Poll::Ready(Ok(event));
            }
            let read = ready!(pin!(self.recv.read_chunks(&mut self.reading)).poll(cx));
            let Some(count) = read.map_err(|error| read_error(&self.remote, &error))? else {
                return Poll::Ready(Err(stream_error(&self.remote, ErrorCode::None)));
            };
            for chunk in &mut self.reading[..count] {
                self.received.push(std::mem::take(chunk));
            }
        }
    }

    fn parse(&mut self) -> Result<Option<(ChannelId, Event)>, ClientError> {
        if self.frames.1 > 0 {
            return self.next_frame();
        }
        let Some((id, record)) = ChannelRecord::read(&mut self.received)? else {
            return Ok(None);
        };
        let event = match record {
            ChannelRecord::Frames(len) => {
                self.frames = (id, len as usize);
                return self.next_frame();
            }
            ChannelRecord::Ack(ack) => Event::Ack(ack),
            ChannelRecord::Credit(bytes) => Event::Credit(bytes),
            ChannelRecord::ProduceOpened(_) => Event::ProduceOpened,
            ChannelRecord::ConsumeOpened(opened) => Event::ConsumeOpened(opened),
            ChannelRecord::Closed(error) if id == ChannelId::STREAM => {
                return Err(self.error(error));
            }
            ChannelRecord::Closed(error) => {
                Event::Closed((error.code != 0).then(|| self.error(error)))
            }
            other => {
                let message = format!("received {}, which only clients send", other.name());
                return Err(ClientError::Protocol(message));
            }
        };
        Ok(Some((id, event)))
    }

    fn next_frame(&mut self) -> Result<Option<(ChannelId, Event)>, ClientError> {
        let (id, remaining) = self.frames;
        let mut head = [0; FRAME_LEN_AT + size_of::<u32>()];
        if remaining >= FRAME_HEADER_LEN && !self.received.peek(&mut head) {
            return Ok(None);
        }
        let len = u32::from_le_bytes(*head.last_chunk().expect("it ends with the length")) as usize;
        if !(FRAME_HEADER_LEN..=remaining).contains(&len) {
            let message =
                format!("the last {remaining} bytes of a Frames record are not whole frames");
            return Err(ClientError::Protocol(message));
        }
        if self.received.len() < len {
            return Ok(None);
        }
        self.frames.1 -= len;
        Ok(Some((id, Event::Frame(self.received.take_contiguous(len)))))
    }

    fn error(&self, error: WireError) -> ClientError {
        match error.message.is_empty() {
            true => stream_error(&self.remote, ErrorCode::from_i16(error.code)),
            false => error.into(),
        }
    }
}
