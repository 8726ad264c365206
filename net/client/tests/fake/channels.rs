//! The fake broker's streams of channels.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use millrace_model::{ErrorCode, LogId};
use millrace_wire::{
    Acks, ChannelId, ChannelRecord, ChannelsOpened, ChunkQueue, ConsumeOpen, Outbox, StreamKind,
    WireError, encode,
};
use quinn::{Connection, RecvStream, SendStream};
use tokio::sync::Notify;

use super::{Answer, OPENED, Server};

/// The credit of a produce channel.
const WINDOW: u32 = 1 << 20;

#[derive(Default)]
struct Stream {
    outbox: Outbox,
    credit: i64,
    channels: HashMap<ChannelId, Channel>,
}

struct Channel {
    log: LogId,
    credit: i64,
    /// The next offset, for a consumer.
    next: Option<u64>,
    is_hung: bool,
}

impl Server {
    /// Serves produce channels if `acks` is set, and consume channels otherwise.
    pub(super) async fn channels(
        self,
        connection: Connection,
        acks: Option<Acks>,
        mut received: ChunkQueue,
        mut send: SendStream,
        mut recv: RecvStream,
    ) -> Option<()> {
        let kind = acks.map_or(StreamKind::ConsumeChannels, |_| StreamKind::ProduceChannels);
        send.write_chunk(encode(kind, &ChannelsOpened).unwrap())
            .await
            .ok()?;
        let (stream, progress) = (Arc::new(Mutex::new(Stream::default())), Notify::new());
        let reading = async {
            loop {
                let Some((id, record)) = ChannelRecord::read(&mut received).unwrap() else {
                    received.push(recv.read_chunk(1 << 16, true).await.ok()??.bytes);
                    continue;
                };
                let mut frame = Bytes::new();
                if let ChannelRecord::Frames(len) = record {
                    while received.len() < len as usize {
                        received.push(recv.read_chunk(1 << 16, true).await.ok()??.bytes);
                    }
                    frame = received.take_contiguous(len as usize);
                }
                let stream = &mut *stream.lock().unwrap();
                match (record, acks) {
                    (ChannelRecord::Frames(_), Some(acks)) => {
                        self.receive(&connection, stream, id, acks, &frame)?;
                    }
                    (record, _) => self.handle(stream, id, record),
                }
                progress.notify_one();
            }
        };
        let writing = async {
            loop {
                let (changed, mut chunks) = (self.changed.notified(), Vec::new());
                {
                    let stream = &mut *stream.lock().unwrap();
                    self.push_frames(stream);
                    stream.outbox.take(&mut chunks);
                }
                if chunks.is_empty() {
                    tokio::select! { () = changed => {}, () = progress.notified() => {} }
                }
                send.write_all_chunks(&mut chunks).await.ok()?;
            }
        };
        tokio::select! { ended = reading => ended, ended = writing => ended }
    }

    fn handle(&self, stream: &mut Stream, id: ChannelId, record: ChannelRecord) {
        let (log, opened) = match record {
            ChannelRecord::Credit(bytes) => {
                match stream.channels.get_mut(&id) {
                    Some(channel) => channel.credit += i64::from(bytes),
                    None if id == ChannelId::STREAM => stream.credit += i64::from(bytes),
                    None => {}
                }
                return;
            }
            ChannelRecord::Close if stream.channels.get(&id).is_none_or(|it| it.is_hung) => return,
            ChannelRecord::Close => return stream.close(id, ErrorCode::None),
            ChannelRecord::OpenProduce(log) => (log, self.open_produce(log).map(|()| None)),
            ChannelRecord::OpenConsume { open, .. } => {
                let ConsumeOpen { log, .. } = open;
                (log, self.open_consume(open).map(Some))
            }
            other => panic!("a client sends no {other:?}"),
        };
        assert!(!stream.channels.contains_key(&id), "the channel is in use");
        let next = match opened {
            Err(code) => return stream.close(id, code),
            Ok(None) => {
                stream
                    .outbox
                    .push(id, &ChannelRecord::ProduceOpened(OPENED));
                stream.outbox.push(id, &ChannelRecord::Credit(WINDOW));
                None
            }
            Ok(Some(opened)) => {
                stream
                    .outbox
                    .push(id, &ChannelRecord::ConsumeOpened(opened));
                Some(opened.start.0)
            }
        };
        let credit = next.map_or(WINDOW.into(), |_| 0);
        let is_hung = false;
        stream.channels.insert(
            id,
            Channel {
                log,
                credit,
                next,
                is_hung,
            },
        );
    }

    fn receive(
        &self,
        connection: &Connection,
        stream: &mut Stream,
        id: ChannelId,
        acks: Acks,
        frame: &[u8],
    ) -> Option<()> {
        let Some(channel) = stream.channels.get_mut(&id) else {
            return Some(());
        };
        assert!(channel.credit > 0, "a frame is sent only with credit");
        channel.credit -= frame.len() as i64;
        if channel.is_hung {
            return Some(());
        }
        match self.answer(connection, channel.log, frame.to_vec()) {
            Answer::Ack(ack) => {
                if acks != Acks::None {
                    stream.outbox.push(id, &ChannelRecord::Ack(ack));
                }
                if channel.credit <= i64::from(WINDOW / 2) {
                    let used =
                        i64::from(WINDOW) - std::mem::replace(&mut channel.credit, WINDOW.into());
                    stream.outbox.push(id, &ChannelRecord::Credit(used as u32));
                }
            }
            Answer::Reset(code) => stream.close(id, code),
            Answer::Hang => channel.is_hung = true,
            Answer::Disconnect => return None,
        }
        Some(())
    }

    /// Sends the next frame of each consume channel that has one, and credit for it.
    fn push_frames(&self, stream: &mut Stream) {
        let mut cut = Vec::new();
        for (id, channel) in &mut stream.channels {
            let next = channel
                .next
                .filter(|_| channel.credit > 0 && stream.credit > 0);
            let Some((frame, after)) = next.and_then(|next| self.frame_at(channel.log, next))
            else {
                continue;
            };
            if self.take_cut() {
                cut.push(*id);
                continue;
            }
            channel.credit -= frame.len() as i64;
            stream.credit -= frame.len() as i64;
            channel.next = Some(after);
            stream.outbox.push_frames(*id, frame, Bytes::from);
        }
        for id in cut {
            stream.close(id, ErrorCode::NotLeaderOrFollower);
        }
    }
}

impl Stream {
    fn close(&mut self, id: ChannelId, code: ErrorCode) {
        self.channels.remove(&id);
        let (code, message) = (code as i16, "the fake broker says so".to_owned());
        self.outbox
            .push(id, &ChannelRecord::Closed(WireError { code, message }));
    }
}
