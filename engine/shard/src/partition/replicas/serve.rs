//! The leader's end of a follower's stream: delivers the follower's messages to the partitions and
//! sends their responses.

use millrace_runtime::collections::HashMap;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use futures_lite::future::or;
use millrace_model::{BrokerEpoch, BrokerId, ErrorCode, LogId};
use millrace_net::TimeSlice;
use millrace_replication::Rejection;
use millrace_replication::partition::{Input, LeaderInput, LeaderMessage, SessionId};
use millrace_runtime::{Class, spawn};
use millrace_wire::{
    ChunkQueue, FollowerBody, FollowerRecord, RecordReader, ReplicaOpen, ReplicaOpened, Response,
    StreamKind, encode,
};

use super::context::ReplicaContext;
use super::sending::FollowerStream;
use super::stream::{Incoming, Outgoing, StreamEnded};
use super::translate::{first_record, follower_message};
use crate::partition::Partition;
use crate::refusal::wire_error;

/// Maximum number of partitions being opened for one stream. At the limit, the stream is not read
/// further.
const MAX_OPENING: usize = 1024;

/// Finds the partitions of a shard.
#[allow(
    async_fn_in_trait,
    reason = "a shard is one thread; no future here is Send"
)]
pub trait FindPartition: Clone + 'static {
    /// Returns the partition if it is open.
    fn open(&self, log: LogId) -> Option<Rc<Partition>>;

    /// Returns the partition, opening it if necessary.
    ///
    /// # Errors
    /// The partition does not belong to this shard or cannot be opened.
    async fn find(&self, log: LogId) -> Result<Rc<Partition>, Rejection>;
}

/// Serves the stream of a follower's shard until it ends. `from` is the authenticated broker, and
/// `buffered` holds the bytes received after `open`.
pub async fn serve_replica_stream(
    context: Rc<ReplicaContext>,
    partitions: impl FindPartition,
    from: BrokerId,
    open: ReplicaOpen,
    mut incoming: impl Incoming,
    mut outgoing: impl Outgoing,
    buffered: ChunkQueue,
) {
    let opening = match check(&context, from, &open) {
        Ok(()) => open_response(&context),
        Err(rejection) => {
            millrace_log::warn!(%from, refusal = %rejection, "refused a replica stream");
            let rejected = encode(StreamKind::Control, &Response::Error(wire_error(rejection)));
            if let Ok(bytes) = rejected {
                // The peer may have stopped reading.
                let _ = outgoing.write(&mut [bytes]).await;
                outgoing.finish();
            }
            return;
        }
    };
    let stream = FollowerStream::new(from);
    let reader = Rc::new(Reader {
        from,
        broker_epoch: open.broker_epoch,
        stream: Rc::clone(&stream),
        partitions,
        opening: RefCell::default(),
        tasks: Cell::new(0),
    });
    let reading = async {
        for first in &open.partitions {
            reader.handle_message(first_record(first)).await;
        }
        reader.read(&mut incoming, buffered).await
    };
    let writing = async {
        outgoing.write(&mut [opening]).await?;
        stream.write(&mut outgoing).await
    };
    let background = async {
        stream.run_background_reader(&context).await;
        Ok(())
    };
    // The first future to finish cancels the others.
    let _ended: Result<(), StreamEnded> = or(or(reading, writing), background).await;
    stream.end();
}

fn check(context: &ReplicaContext, from: BrokerId, open: &ReplicaOpen) -> Result<(), Rejection> {
    let code = ErrorCode::ClusterAuthorizationFailed;
    if open.cluster != context.cluster {
        let message = format!("this broker belongs to cluster {}", context.cluster);
        return Err(Rejection::new(code, message));
    }
    match open.broker == from {
        true => Ok(()),
        false => {
            let message = format!("broker {from} claims to be broker {}", open.broker);
            Err(Rejection::new(code, message))
        }
    }
}

fn open_response(context: &ReplicaContext) -> Bytes {
    let opened = ReplicaOpened {
        broker: context.broker,
        broker_epoch: context.broker_epoch.get(),
        shard: context.shard,
    };
    encode(StreamKind::Replicate, &opened).expect("the message is far below the size limit")
}

struct Reader<P> {
    from: BrokerId,
    broker_epoch: BrokerEpoch,
    stream: Rc<FollowerStream>,
    partitions: P,
    /// The latest record for each partition that is being opened.
    opening: RefCell<HashMap<LogId, FollowerRecord>>,
    tasks: Cell<usize>,
}

impl<P: FindPartition> Reader<P> {
    async fn read(
        self: &Rc<Self>,
        incoming: &mut impl Incoming,
        buffered: ChunkQueue,
    ) -> Result<(), StreamEnded> {
        let mut records = RecordReader::new(buffered);
        let mut time_slice = TimeSlice::default();
        loop {
            // This precedes the follower's progress, after which it would no longer appear to lag.
            if incoming.take_loss_report() {
                for partition in self.stream.partitions() {
                    partition.handle_input(Input::Leader(LeaderInput::LossyLink(self.from)));
                    time_slice.proceed().await;
                }
            }
            match records.next_record::<FollowerRecord>() {
                Ok(Some(record)) => {
                    self.handle_message(record).await;
                    time_slice.proceed().await;
                }
                Ok(None) => records.push(time_slice.wait_for(incoming.chunk()).await?),
                Err(error) => {
                    millrace_log::warn!(from = %self.from, %error, "a follower sent an invalid message");
                    return Err(StreamEnded);
                }
            }
        }
    }

    async fn handle_message(self: &Rc<Self>, record: FollowerRecord) {
        if self.stream.observe(&record) {
            return;
        }
        let log = record.log;
        if let Some(partition) = self.partitions.open(log) {
            return self.forward(&partition, &record);
        }
        let before = self.opening.borrow_mut().insert(log, record);
        if before.is_some() || !matches!(record.body, FollowerBody::Subscribe(_)) {
            if before.is_none() {
                self.opening.borrow_mut().remove(&log);
            }
            return;
        }
        let reader = Rc::clone(self);
        if self.tasks.get() >= MAX_OPENING {
            return reader.open(log).await;
        }
        self.tasks.set(self.tasks.get() + 1);
        let opening = async move {
            reader.open(log).await;
            reader.tasks.set(reader.tasks.get() - 1);
        };
        spawn(Class::Foreground, opening).detach();
    }

    /// Opens a partition and delivers the latest record received for it.
    async fn open(&self, log: LogId) {
        let found = self.partitions.find(log).await;
        let Some(record) = self.opening.borrow_mut().remove(&log) else {
            return;
        };
        match found {
            Ok(partition) => self.forward(&partition, &record),
            Err(rejection) => {
                let session = SessionId {
                    broker_epoch: self.broker_epoch,
                    number: record.session,
                };
                let rejected = LeaderMessage::Rejected(rejection.code);
                self.stream.queue_message(log, session, rejected);
            }
        }
    }

    fn forward(&self, partition: &Rc<Partition>, record: &FollowerRecord) {
        if self.stream.has_ended() {
            return;
        }
        if matches!(record.body, FollowerBody::Subscribe(_)) {
            self.stream.register(partition);
        }
        let message = follower_message(self.broker_epoch, record);
        partition
            .sessions()
            .handle_follower_message(self.from, &self.stream, message);
    }
}
