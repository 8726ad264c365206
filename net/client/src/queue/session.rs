//! The task that owns a consumer's stream to one leader.

use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{BrokerId, Decompressor, ErrorCode, LogId, MAX_FRAME_LEN};
use millrace_wire::{
    AcquiredRecords, ChunkQueue, MessageReader, QueueCommand, QueueEvent, QueueOpen, StreamKind,
    WireError, encode,
};
use quinn::{RecvStream, SendStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::acknowledgements::{Acknowledgements, PendingAcknowledgement};
use super::membership::BACKOFF;
use super::record::Acquisition;
use super::{Event, QueueRecord};
use crate::link::Link;
use crate::runtime::{Either, race};
use crate::streams::{self, Read};
use crate::{Client, ClientError};

/// The handle of the task. Dropping it ends the session after its pending acknowledgements.
#[derive(Debug)]
pub(super) struct Session {
    inputs: UnboundedSender<Input>,
    partitions: Arc<[LogId]>,
    fetch: FetchState,
    pub(super) has_responded: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum FetchState {
    Idle,
    Outstanding,
    Stopping,
}

/// A message to the sending half of the task.
#[derive(Debug)]
pub(super) enum Input {
    Send(QueueCommand),
    Acknowledge(PendingAcknowledgement),
    Acknowledged(Vec<Option<WireError>>),
    Close,
}

impl Session {
    /// Starts a session with `broker`, on its shard for `log`.
    pub(super) fn open(
        client: &Client,
        broker: BrokerId,
        log: LogId,
        identity: QueueOpen,
        events: UnboundedSender<Event>,
    ) -> Self {
        let (inputs, receiver) = unbounded_channel();
        let link = client.link_at(broker, log);
        let task = Task {
            client: client.clone(),
            link,
            broker,
            inputs: inputs.clone(),
            events,
        };
        client.shared().runtime.spawn(async move {
            if let Err(error) = task.run(&identity, receiver).await {
                // The consumer opens the next session as soon as it receives the event.
                task.client.shared().runtime.sleep(BACKOFF).await;
                task.report(Event::SessionFailed(broker, error));
            }
        });
        Self {
            inputs,
            partitions: Arc::default(),
            fetch: FetchState::Idle,
            has_responded: false,
        }
    }

    pub(super) fn fetch(&mut self, partitions: &Arc<[LogId]>, max_records: u32) {
        let changed = (self.partitions != *partitions).then(|| partitions.to_vec());
        (self.partitions, self.fetch) = (Arc::clone(partitions), FetchState::Outstanding);
        self.send(Input::Send(QueueCommand::Fetch {
            partitions: changed,
            max_records,
        }));
    }

    pub(super) fn stop_waiting(&mut self) {
        if self.fetch == FetchState::Outstanding {
            self.fetch = FetchState::Stopping;
            self.send(Input::Send(QueueCommand::StopWaiting));
        }
    }

    pub(super) fn end_fetch(&mut self) {
        self.fetch = FetchState::Idle;
    }

    /// Ends the session. The future resolves when the broker has ended it too.
    pub(super) fn close(self) -> impl Future<Output = ()> {
        let inputs = self.inputs.clone();
        async move { inputs.closed().await }
    }

    pub(super) fn is_fetching(&self) -> bool {
        self.fetch != FetchState::Idle
    }

    fn send(&self, input: Input) {
        // A task that has ended reports this itself.
        let _ = self.inputs.send(input);
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.stop_waiting();
        self.send(Input::Close);
    }
}

struct Task {
    client: Client,
    link: Arc<Link>,
    broker: BrokerId,
    inputs: UnboundedSender<Input>,
    events: UnboundedSender<Event>,
}

impl Task {
    async fn run(
        &self,
        identity: &QueueOpen,
        mut inputs: UnboundedReceiver<Input>,
    ) -> Result<(), ClientError> {
        let opened = streams::open::<_, QueueEvent>(&self.link, StreamKind::Queue, identity);
        let (send, recv, rest, _) = opened.await?;
        or(
            self.read_events(recv, rest),
            self.write_commands(send, &mut inputs),
        )
        .await
    }

    async fn write_commands(
        &self,
        mut send: SendStream,
        inputs: &mut UnboundedReceiver<Input>,
    ) -> Result<(), ClientError> {
        let shared = self.client.shared();
        let (runtime, after) = (&shared.runtime, shared.options.request_timeout);
        let (mut acknowledgements, mut is_closing) = (Acknowledgements::default(), false);
        let (mut batch, mut failure) = (Vec::new(), Box::pin(self.unconfirmed(None)));
        while !is_closing || acknowledgements.is_outstanding() {
            let next = inputs.recv_many(&mut batch, usize::MAX);
            if let Either::Right(error) = race(next, failure.as_mut()).await {
                return Err(error);
            }
            let mut commands = Vec::new();
            for input in batch.drain(..) {
                match input {
                    Input::Send(command) => commands.push(command),
                    Input::Acknowledge(pending) => acknowledgements.push(pending),
                    Input::Acknowledged(errors) => acknowledgements.complete(errors),
                    Input::Close => is_closing = true,
                }
            }
            // Acknowledgements go first because they free locks for the fetch.
            if let Some(request) = acknowledgements.next_request() {
                commands.insert(0, request);
                failure.set(self.unconfirmed(acknowledgements.first_partition()));
            } else if !acknowledgements.is_outstanding() {
                failure.set(self.unconfirmed(None));
            }
            for command in commands {
                let bytes = encode(StreamKind::Queue, &command).map_err(|error| {
                    ClientError::rejected(ErrorCode::InvalidRequest, error.to_string())
                })?;
                let written = send.write_chunk(bytes).await;
                written.map_err(|error| streams::write_error(self.link.remote(), &error))?;
            }
        }
        // The broker responds by ending its half, which ends `read_events` and the task.
        let _ = send.finish();
        runtime.sleep(after).await;
        Ok(())
    }

    /// Resolves when an outstanding acknowledgement for `log` times out or its leader is replaced.
    async fn unconfirmed(&self, log: Option<LogId>) -> ClientError {
        let (shared, Some(log)) = (self.client.shared(), log) else {
            return std::future::pending().await;
        };
        let replaced = async {
            loop {
                shared
                    .runtime
                    .sleep(crate::client::LEADER_CHECK_INTERVAL)
                    .await;
                // Treat a failed lookup as an unchanged leader.
                let _ = self.client.find_leader(log).await;
                if shared
                    .metadata_cache()
                    .leader_address(log)
                    .is_some_and(|it| it.broker != self.broker)
                {
                    return self.link.remote().disconnected("the leader has moved");
                }
            }
        };
        let after = shared.options.request_timeout;
        let error = shared.runtime.timeout(after, replaced).await;
        error.unwrap_or(ClientError::TimedOut {
            what: "an acknowledgement",
            after,
        })
    }

    async fn read_events(
        &self,
        mut recv: RecvStream,
        mut rest: ChunkQueue,
    ) -> Result<(), ClientError> {
        let mut decompressor = Decompressor::new();
        loop {
            let mut reader = MessageReader::from(rest);
            let event = loop {
                match reader.message()? {
                    Some(event) => break event,
                    None => self.read(&mut recv, |chunk| reader.push(chunk)).await?,
                }
            };
            rest = reader.into_rest();
            match event {
                QueueEvent::Opened => {}
                QueueEvent::Waiting => self.report(Event::Waiting(self.broker)),
                QueueEvent::Acknowledged(errors) => {
                    drop(self.inputs.send(Input::Acknowledged(errors)))
                }
                QueueEvent::Fetched {
                    lock_ms,
                    partitions,
                } => {
                    let len: usize = partitions.iter().map(|it| it.batches_len as usize).sum();
                    if len > 2 * MAX_FRAME_LEN {
                        return Err(ClientError::Protocol(format!("a fetch of {len} bytes")));
                    }
                    while rest.len() < len {
                        self.read(&mut recv, |chunk| rest.push(chunk)).await?;
                    }
                    let mut records = Vec::new();
                    for partition in &partitions {
                        match self.records(partition, lock_ms, &mut rest, &mut decompressor) {
                            Ok(decoded) => records.extend(decoded),
                            Err(error) => self.report(Event::PartitionFailed(error)),
                        }
                    }
                    self.report(Event::Fetched(self.broker, records));
                }
            }
        }
    }

    async fn read(
        &self,
        recv: &mut RecvStream,
        push: impl FnMut(bytes::Bytes),
    ) -> Result<(), ClientError> {
        match streams::read(self.link.remote(), recv, push).await? {
            Read::More => Ok(()),
            Read::End => Err(self
                .link
                .remote()
                .disconnected("the broker ended the stream")),
        }
    }

    fn records(
        &self,
        partition: &AcquiredRecords,
        lock_ms: u32,
        received: &mut ChunkQueue,
        decompressor: &mut Decompressor,
    ) -> Result<Vec<QueueRecord>, ClientError> {
        let (shared, log) = (self.client.shared(), partition.log);
        let batches = received
            .take(partition.batches_len as usize)
            .unwrap_or_default()
            .concat();
        let topic: Arc<str> = shared
            .metadata_cache()
            .name(log.topic)
            .unwrap_or_default()
            .into();
        let code = ErrorCode::from_i16(partition.code);
        if code != ErrorCode::None {
            let message = format!("cannot fetch from {topic}-{}", log.partition);
            return Err(ClientError::Broker { code, message });
        }
        let acquisition = Arc::new(Acquisition {
            session: self.inputs.clone(),
            broker: self.link.addr(),
            topic,
            log,
            received_at: shared.runtime.now(),
            lock_duration: Duration::from_millis(lock_ms.into()),
        });
        acquisition.records(&partition.ranges, batches.into(), decompressor)
    }

    fn report(&self, event: Event) {
        // The consumer may have been dropped.
        let _ = self.events.send(event);
    }
}
