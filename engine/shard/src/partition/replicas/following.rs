//! The follower's end of a stream to one shard of a leader: sends the replicas' messages and
//! delivers the leader's.

use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use futures_lite::future::or;
use millrace_model::{ErrorCode, LogId, MAX_FRAME_LEN, TierState};
use millrace_net::TimeSlice;
use millrace_replication::partition::{FollowerInput, Input, LeaderMessage, SessionId};
use millrace_storage::ReplicaRun;
use millrace_wire::{
    ChunkQueue, FollowerBody, LeaderBody, LeaderRecord, MessageReader, RecordReader, ReplicaMark,
    ReplicaOpen, ReplicaOpened, Response, StreamKind, encode,
};

use super::context::ReplicaContext;
use super::pull::{Link, Puller};
use super::snapshots;
use super::stream::{
    Incoming, Outgoing, StreamClass, StreamEnded, chunk_with_timeout, put_record, unless_stalled,
};
use super::translate::{leader_message, watermark};
use super::watermark_delay::announcement;
use crate::budget::Permit;
use crate::partition::Partition;

/// Maximum number of messages in one write, about 100 KiB.
const MESSAGES_PER_WRITE: usize = 1024;

/// Chunks taken from the stream at once within a run. A chunk is usually one packet, so less than
/// 256 KiB is read beyond the run.
const CHUNKS_PER_READ: usize = 32;

/// The permits that a run of frames holds until it is written.
pub(crate) struct RunPermits {
    pub(crate) memory: Permit,
    /// Room in the shard's catch-up window, for a run from a catch-up stream.
    pub(crate) catch_up: Option<Permit>,
}

/// Follows one shard of a leader forever. A stream is opened only when there is a message to send.
pub(super) async fn follow<L: Link>(context: &Rc<ReplicaContext>, link: &L, puller: &Puller) {
    loop {
        let changed = puller.latest_messages.changed().notified();
        if puller.latest_messages.is_empty() {
            changed.await;
            continue;
        }
        let (leader, shard) = (puller.leader, puller.shard);
        match link.open(leader, shard).await {
            Ok((outgoing, incoming)) => {
                let followed = follow_stream(context, puller, outgoing, incoming).await;
                if let Err(reason) = followed {
                    millrace_log::info!(%leader, %shard, why = reason, "the stream from the leader ended");
                }
            }
            Err(reason) => {
                millrace_log::debug!(%leader, %shard, why = reason, "cannot reach the leader")
            }
        }
        // The replicas subscribe again after a backoff.
        puller.notify_stream_lost();
    }
}

/// The reason why a stream ended, for the log.
type EndReason = &'static str;

const ENDED: EndReason = "the stream was closed or its connection was lost";

async fn follow_stream(
    context: &Rc<ReplicaContext>,
    puller: &Puller,
    mut outgoing: impl Outgoing,
    mut incoming: impl Incoming,
) -> Result<(), EndReason> {
    let open = ReplicaOpen {
        cluster: context.cluster,
        broker: context.broker,
        broker_epoch: context.broker_epoch.get(),
        shard: context.shard,
        partitions: Vec::new(),
    };
    let open = encode(StreamKind::Replicate, &open).map_err(|_| "the stream cannot be opened")?;
    let writing = async {
        outgoing.write(&mut [open]).await.map_err(|_| ENDED)?;
        write(context, puller, &mut outgoing)
            .await
            .map_err(|_| ENDED)
    };
    let reading = async {
        let buffered = read_open_response(puller, &mut incoming).await?;
        let mut reader = Reader {
            context,
            puller,
            incoming: &mut incoming,
            records: RecordReader::new(buffered),
            received: vec![Bytes::new(); CHUNKS_PER_READ],
        };
        reader.read().await
    };
    let ended = or(writing, reading).await;
    outgoing.finish();
    ended
}

/// Writes queued messages until no partition is followed any more.
async fn write(
    context: &ReplicaContext,
    puller: &Puller,
    outgoing: &mut impl Outgoing,
) -> Result<(), StreamEnded> {
    let mut records = BytesMut::new();
    // A leader assumes that a follower has consumers.
    let mut announced = true;
    loop {
        let changed = puller.latest_messages.changed().notified();
        for _ in 0..MESSAGES_PER_WRITE {
            let Some(record) = puller.next_record() else {
                break;
            };
            put_record(&record, &mut records);
            let has_consumers = context.has_follower_consumers.get();
            if has_consumers != announced && matches!(record.body, FollowerBody::Progress(_)) {
                announced = has_consumers;
                put_record(&announcement(has_consumers), &mut records);
            }
        }
        if !records.is_empty() {
            outgoing.write(&mut [records.split().freeze()]).await?;
        } else if puller.followed.borrow().is_empty() {
            return Ok(());
        } else {
            changed.await;
        }
    }
}

/// Reads the response to the opening message and returns the bytes received after it.
async fn read_open_response(
    puller: &Puller,
    incoming: &mut impl Incoming,
) -> Result<ChunkQueue, EndReason> {
    const INVALID_RESPONSE: EndReason = "the leader's response is invalid";
    let mut reader = MessageReader::default();
    let preface = loop {
        match reader.preface() {
            Ok(Some(preface)) => break preface,
            Ok(None) => reader.push(chunk_with_timeout(incoming).await.map_err(|_| ENDED)?),
            Err(_) => return Err(INVALID_RESPONSE),
        }
    };
    let leader = puller.leader;
    loop {
        let responded = match preface.kind {
            StreamKind::Replicate => reader.message::<ReplicaOpened>().map(|opened| {
                let opened = opened?;
                Some(match opened.broker == leader {
                    true => Ok(()),
                    false => Err("a different broker responded"),
                })
            }),
            _ => reader.message::<Response>().map(|response| {
                let response = response?;
                millrace_log::warn!(%leader, ?response, "the leader refused the stream");
                Some(Err("the stream was refused"))
            }),
        };
        match responded {
            Ok(Some(Ok(()))) => return Ok(reader.into_rest()),
            Ok(Some(Err(reason))) => return Err(reason),
            Ok(None) => reader.push(chunk_with_timeout(incoming).await.map_err(|_| ENDED)?),
            Err(_) => return Err(INVALID_RESPONSE),
        }
    }
}

struct Reader<'a, I> {
    context: &'a ReplicaContext,
    puller: &'a Puller,
    incoming: &'a mut I,
    records: RecordReader,
    /// Empty chunks for [`Incoming::chunks`] to replace.
    received: Vec<Bytes>,
}

impl<I: Incoming> Reader<'_, I> {
    async fn read(&mut self) -> Result<(), EndReason> {
        let mut time_slice = TimeSlice::default();
        loop {
            match self.records.next_record::<LeaderRecord>() {
                Ok(Some(record)) => {
                    time_slice.wait_for(self.handle_message(record)).await?;
                    time_slice.proceed().await;
                }
                Ok(None) => {
                    let chunk = time_slice.wait_for(self.incoming.chunk()).await;
                    self.records.push(chunk.map_err(|_| ENDED)?);
                }
                Err(_) => return Err("the leader sent an invalid message"),
            }
        }
    }

    async fn handle_message(&mut self, record: LeaderRecord) -> Result<(), EndReason> {
        let LeaderRecord { log, session, body } = record;
        if let LeaderBody::Frames { len, mark } = body {
            return self.frames(log, session, len as usize, mark).await;
        }
        if let LeaderBody::Tier { len } = body {
            return Box::pin(self.tier(log, session, len as usize)).await;
        }
        if matches!(
            body,
            LeaderBody::Snapshot { .. } | LeaderBody::TieredStart { .. }
        ) {
            let puller = self.puller;
            let extending = async { match puller.keep_subscriptions().await {} };
            let reading = self.snapshot(log, session, body);
            return Box::pin(or(reading, extending)).await;
        }
        let message = leader_message(body);
        if let (Some(message), Some((partition, session))) =
            (message, self.puller.in_session(log, session))
        {
            let input = FollowerInput::Message { session, message };
            partition.handle_input(Input::Follower(input));
        }
        Ok(())
    }

    /// Waits until the device has written enough catch-up data to make room for `len` bytes.
    async fn catch_up_room(&self, len: usize) -> Permit {
        let window = &self.context.catch_up_window;
        let extending = async { match self.puller.keep_subscriptions().await {} };
        or(window.reserve(len), extending).await
    }

    /// Reserves memory for the `len` bytes that follow a record, and reads them.
    async fn read_run(&mut self, len: usize) -> Result<(Vec<Bytes>, Permit), EndReason> {
        let budget = &self.context.budget;
        if len > budget.limit().max(MAX_FRAME_LEN) {
            return Err("the leader's frames are longer than any valid run");
        }
        // The leader may have a larger budget. Its batch must be copied, so it gets the whole budget.
        let memory = budget.acquire(len.min(budget.limit())).await;
        let memory = memory.map_err(|_| "too many streams are waiting for the shard's memory")?;
        let chunks = loop {
            if let Some(chunks) = self.records.take_run(len) {
                break chunks;
            }
            let count = unless_stalled(self.incoming.chunks(&mut self.received)).await;
            for chunk in &mut self.received[..count.map_err(|_| ENDED)?] {
                self.records.push(std::mem::take(chunk));
            }
        };
        Ok((chunks, memory))
    }

    /// Reads a tier state and passes it to the partition.
    async fn tier(&mut self, log: LogId, session: u64, len: usize) -> Result<(), EndReason> {
        let (chunks, _memory) = self.read_run(len).await?;
        let bytes = chunks.concat();
        let tier = bytes
            .first_chunk()
            .ok_or("the leader sent an invalid tier state")?;
        if let Some((partition, _)) = self.puller.in_session(log, session) {
            partition
                .tier()
                .set_eviction_suspended(bytes.get(TierState::LEN) == Some(&1));
            partition.tier().record_head(TierState::decode(tier));
            // The leader may not have compared this head with the store.
            partition
                .tier()
                .set_comparison(crate::partition::Comparison::Pending);
        }
        Ok(())
    }

    /// Reads the state that follows `body`, and restarts the partition's log with it.
    async fn snapshot(
        &mut self,
        log: LogId,
        session: u64,
        body: LeaderBody,
    ) -> Result<(), EndReason> {
        let (chunks, memory) = self.read_run(body.run_len()).await?;
        let snapshot = snapshots::check(body, chunks).await;
        let Some((partition, session)) = self.puller.in_session(log, session) else {
            return Ok(());
        };
        match snapshot {
            Ok(snapshot) => partition.sessions().restore(session, snapshot),
            Err(error) => {
                millrace_log::warn!(partition = partition.name(), leader = %self.puller.leader, %error, "rejected producer state from the leader");
                reject(&partition, session, memory);
            }
        }
        Ok(())
    }

    /// Reads `len` bytes of frames and passes them to the partition.
    async fn frames(
        &mut self,
        log: LogId,
        session: u64,
        len: usize,
        mark: ReplicaMark,
    ) -> Result<(), EndReason> {
        let catch_up = match self.puller.class {
            StreamClass::Live => None,
            StreamClass::CatchUp => Some(self.catch_up_room(len).await),
        };
        let (chunks, memory) = self.read_run(len).await?;
        // The session may have ended meanwhile.
        let Some((partition, session)) = self.puller.in_session(log, session) else {
            return Ok(());
        };
        if !partition
            .directory()
            .accepts_within(&partition.log, &self.context.budget)
        {
            reject(&partition, session, memory);
            return Ok(());
        }
        match ReplicaRun::check(log, chunks) {
            Ok(run) => partition.sessions().store(
                session,
                run,
                RunPermits { memory, catch_up },
                watermark(mark),
            ),
            Err(error) => {
                millrace_log::warn!(partition = partition.name(), leader = %self.puller.leader, %error, "rejected frames from the leader");
                reject(&partition, session, memory);
            }
        }
        Ok(())
    }
}

/// Ends a session whose data is invalid or cannot be stored. The replica retries after a backoff.
fn reject(partition: &Partition, session: SessionId, memory: Permit) {
    drop(memory);
    let message = LeaderMessage::Rejected(ErrorCode::CorruptMessage);
    let rejected = FollowerInput::Message { session, message };
    partition.handle_input(Input::Follower(rejected));
}
