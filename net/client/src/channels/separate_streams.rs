//! Provides channels on a broker of a release that has none, with a stream and a task for each.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use millrace_model::LogId;
use millrace_wire::{Acks, ChannelId, ChannelRecord, ConsumeOpen, ProduceChannelsOpen};
use tokio::sync::{Mutex, Notify, mpsc, oneshot};

use super::{Event, Purpose};
use crate::link::Link;
use crate::runtime::{Either, race};
use crate::streams::{open_consume, open_produce};
use crate::{ClientError, IsolationLevel};

#[derive(Debug)]
pub(super) struct SeparateStreams {
    link: Arc<Link>,
    purpose: Purpose,
    /// Dropping an entry ends its task.
    channels: HashMap<ChannelId, Handle>,
    credit: Arc<Credit>,
    events: mpsc::UnboundedReceiver<(ChannelId, Event)>,
    reports: mpsc::UnboundedSender<(ChannelId, Event)>,
}

#[derive(Debug)]
struct Handle {
    /// Dropped to close the channel.
    frames: Option<mpsc::UnboundedSender<Bytes>>,
    credit: Arc<Credit>,
    _task: oneshot::Sender<()>,
}

/// The bytes that the session permits. One frame may overdraw it.
#[derive(Debug, Default)]
struct Credit {
    bytes: AtomicI64,
    queue: Mutex<()>,
    granted: Notify,
}

/// The task of one channel.
struct Task {
    link: Arc<Link>,
    id: ChannelId,
    reports: mpsc::UnboundedSender<(ChannelId, Event)>,
    /// The credit of the channel and of the session.
    credits: [Arc<Credit>; 2],
}

impl SeparateStreams {
    pub(super) fn new(link: &Arc<Link>, purpose: Purpose) -> Self {
        let (reports, events) = mpsc::unbounded_channel();
        Self {
            link: Arc::clone(link),
            purpose,
            channels: HashMap::new(),
            credit: Arc::default(),
            events,
            reports,
        }
    }

    pub(super) fn send(&mut self, id: ChannelId, record: ChannelRecord) {
        match (record, self.channels.get_mut(&id)) {
            (ChannelRecord::Credit(bytes), Some(channel)) => channel.credit.grant(bytes),
            (ChannelRecord::Credit(bytes), None) => self.credit.grant(bytes),
            (ChannelRecord::Close, Some(channel)) => channel.frames = None,
            (record, _) => self.open(id, record),
        }
    }

    pub(super) fn send_frame(&mut self, id: ChannelId, frame: Bytes) {
        if let Some(frames) = self.channels.get(&id).and_then(|it| it.frames.as_ref()) {
            // If the task has ended, its last event is queued.
            let _ = frames.send(frame);
        }
    }

    pub(super) fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<(ChannelId, Event)> {
        let received = std::task::ready!(self.events.poll_recv(cx));
        let (id, event) = received.expect("`self` has a sender");
        if let Event::Closed(_) = event {
            self.channels.remove(&id);
        }
        Poll::Ready((id, event))
    }

    fn open(&mut self, id: ChannelId, record: ChannelRecord) {
        let (frames, mut queued) = mpsc::unbounded_channel();
        let ((_task, dropped), credit) = (oneshot::channel(), Arc::default());
        let task = Task {
            link: Arc::clone(&self.link),
            id,
            reports: self.reports.clone(),
            credits: [Arc::clone(&credit), Arc::clone(&self.credit)],
        };
        let (frames, purpose) = (Some(frames), self.purpose.clone());
        self.channels.insert(
            id,
            Handle {
                frames,
                credit,
                _task,
            },
        );
        let serving = async move {
            let result = match (purpose, record) {
                (Purpose::Produce(open), ChannelRecord::OpenProduce(log)) => {
                    task.produce(open, log, queued).await
                }
                (Purpose::Consume(stream), ChannelRecord::OpenConsume { open, from_replica }) => {
                    let level = match stream.reads_uncommitted {
                        true => IsolationLevel::ReadUncommitted,
                        false => IsolationLevel::ReadCommitted,
                    };
                    match race(queued.recv(), task.consume(open, from_replica, level)).await {
                        Either::Left(_) => Ok(()),
                        Either::Right(result) => result,
                    }
                }
                (_, record) => unreachable!("{} does not open this channel", record.name()),
            };
            task.report(Event::Closed(result.err()));
        };
        self.link.remote().runtime.spawn(async move {
            race(dropped, serving).await;
        });
    }
}

impl Task {
    /// Gives credit for one frame at a time, so that frames wait in the producer's buffer.
    async fn produce(
        &self,
        open: ProduceChannelsOpen,
        log: LogId,
        mut frames: mpsc::UnboundedReceiver<Bytes>,
    ) -> Result<(), ClientError> {
        let transactional_id = open.transactional_id.as_deref();
        let opening = open_produce(&self.link, log, open.acks, transactional_id);
        let (mut sender, mut acks, _) = opening.await?;
        self.report(Event::ProduceOpened);
        self.report(Event::Credit(1));
        let sending = async {
            while let Some(frame) = frames.recv().await {
                let len = frame.len() as u32;
                if sender.send(frame).await.is_err() {
                    // The other direction reports why.
                    return std::future::pending().await;
                }
                self.report(Event::Credit(len));
            }
            sender.finish();
        };
        let mut receiving = std::pin::pin!(async {
            while let Some(ack) = acks.next().await? {
                self.report(Event::Ack(ack));
            }
            Ok(acks.ended())
        });
        match race(sending, receiving.as_mut()).await {
            Either::Left(()) if open.acks == Acks::None => receiving.await.map(drop),
            Either::Left(()) => Ok(()),
            Either::Right(Ok(error) | Err(error)) => Err(error),
        }
    }

    async fn consume(
        &self,
        open: ConsumeOpen,
        from_replica: bool,
        level: IsolationLevel,
    ) -> Result<(), ClientError> {
        let (mut frames, opened) = open_consume(&self.link, open, from_replica, level).await?;
        self.report(Event::ConsumeOpened(opened));
        while let Some(header) = frames.next_header().await? {
            for credit in &self.credits {
                credit.available().await;
            }
            let Some(frame) = frames.next().await? else {
                break;
            };
            self.credits.iter().for_each(|it| it.spend(header.len()));
            self.report(Event::Frame(frame.into_bytes()));
        }
        Err(frames.ended())
    }

    fn report(&self, event: Event) {
        // A send fails only if the session has ended, which also ends this task.
        let _ = self.reports.send((self.id, event));
    }
}

impl Credit {
    fn grant(&self, bytes: u32) {
        self.bytes.fetch_add(bytes.into(), Ordering::Relaxed);
        self.granted.notify_one();
    }

    fn spend(&self, len: usize) {
        self.bytes.fetch_sub(len as i64, Ordering::Relaxed);
    }

    async fn available(&self) {
        let _turn = self.queue.lock().await;
        while self.bytes.load(Ordering::Relaxed) <= 0 {
            self.granted.notified().await;
        }
    }
}
