//! A stream of consume channels: the frames of many partitions, pushed together.
//!
//! A channel reads its log only while both it and the stream have credit, and it has a turn. The
//! turns bound the frames that were read but not yet written, however many partitions have a
//! backlog. Channels at the end of their log have turns of their own, so they do not wait for those.
//! The owner of a forwarded channel reads ahead without credit, as it does for a forwarded stream.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use futures_lite::future::{or, pending};
use millrace_model::ErrorCode;
use millrace_net::transport::SendStream;
use millrace_operations::operations::fetch::Cursor;
use millrace_operations::operations::names::Operation;
use millrace_operations::operations::readers::{ConsumeOptions, Isolation, ReadSource};
use millrace_replication::Rejection;
use millrace_shard::budget::{MemoryBudget, Permit};
use millrace_shard::metrics::Gauge;
use millrace_shard::notice::Notify;
use millrace_shard::pages::Frames;
use millrace_shard::pages::local_page::share;
use millrace_shard::shard::Shard;
use millrace_wire::{
    ChannelId, ChannelRecord, ChannelsOpened, ChunkQueue, ConsumeChannelsOpen, ConsumeOpen,
    StreamKind,
};

use super::{FrameSink, RUN_LEN, Source, open_source, push};
use crate::channels::{Channel, ChannelWork, Channels, GaugeEntry, StreamFailure, until_drain};
use crate::connections::NativeConnection;
use crate::forward::ConsumeLink;
use crate::frames::StreamReader;
use crate::quotas::QuotaMeter;
use crate::stream::{AbortReason, Incoming, send_message};

/// The bytes that channels with a backlog may read ahead of the writer.
const BACKLOG_TURNS: usize = 8 * RUN_LEN;

/// The same for channels that have waited for new records.
const TAIL_TURNS: usize = 4 * RUN_LEN;

struct Stream<'a> {
    shard: &'a Rc<Shard>,
    channels: Channels<'a, Credit>,
    isolation: Isolation,
    quota: QuotaMeter,
    credit: Credit,
    backlog_turns: MemoryBudget,
    tail_turns: MemoryBudget,
    /// Under a memory limit, the budgets of the connection and of the shard.
    budgets: Option<[MemoryBudget; 2]>,
}

/// The bytes that the client permits. A read may overdraw it.
#[derive(Default)]
struct Credit {
    bytes: Cell<i64>,
    granted: Notify,
}

/// Sends the frames of one channel.
struct ChannelSink<'a> {
    stream: &'a Stream<'a>,
    channel: &'a Channel<Credit>,
}

/// Serves a stream of consume channels until it ends.
pub(crate) async fn serve(
    shard: Rc<Shard>,
    connection: &NativeConnection,
    quota: QuotaMeter,
    (open, buffered): (ConsumeChannelsOpen, ChunkQueue),
    mut incoming: Incoming,
    mut send: SendStream,
) {
    let opened = send_message(&mut send, StreamKind::ConsumeChannels, &ChannelsOpened);
    if opened.await.is_err() {
        return;
    }
    let connection_memory = incoming.budgets.unsent_frames.take();
    let stream = Stream {
        shard: &shard,
        channels: Channels::new(&shard, connection, Operation::Read, None),
        isolation: match open.reads_uncommitted {
            true => Isolation::Uncommitted,
            false => Isolation::Committed,
        },
        quota,
        credit: Credit::default(),
        backlog_turns: MemoryBudget::new(BACKLOG_TURNS, usize::MAX),
        tail_turns: MemoryBudget::new(TAIL_TURNS, usize::MAX),
        budgets: connection_memory.map(|it| [it, shard.responses().clone()]),
    };
    let mut reader = StreamReader::new(&mut incoming, buffered);
    let work = ChannelWork::default();
    let reading = async {
        let result = until_drain(&shard, stream.read(&mut reader, &work)).await;
        result.inspect_err(|failure| reader.incoming.stop(failure.code()))
    };
    stream
        .channels
        .serve(reading, &work, &mut send, || {})
        .await;
}

impl Stream<'_> {
    async fn read<'a>(
        &'a self,
        reader: &mut StreamReader<'_>,
        work: &ChannelWork<'a>,
    ) -> Result<(), StreamFailure> {
        let close = |channel: &Channel<Credit>| channel.ended.raise(ErrorCode::None);
        while let Some((id, record)) = self.channels.next_record(reader).await? {
            match (record, self.channels.get(id)) {
                (ChannelRecord::Credit(bytes), _) if id == ChannelId::STREAM => {
                    self.credit.grant(bytes);
                }
                (ChannelRecord::Credit(bytes), Some(channel)) => channel.state.grant(bytes),
                (ChannelRecord::Close, Some(channel)) => close(&channel),
                (ChannelRecord::Credit(_) | ChannelRecord::Close, None) => {}
                (ChannelRecord::OpenConsume { open, from_replica }, _) => {
                    let source = match from_replica {
                        true => ReadSource::InSync,
                        false => ReadSource::Leader,
                    };
                    if let Some(channel) = self.channels.add(id, open.log, Credit::default())? {
                        work.push(self.run(channel, open, source));
                    }
                }
                (other, _) => {
                    return Err(StreamFailure::unexpected(
                        &other,
                        "OpenConsume, Credit or Close",
                    ));
                }
            }
        }
        self.channels.for_each(close);
        Ok(())
    }

    async fn run(&self, channel: Rc<Channel<Credit>>, open: ConsumeOpen, source: ReadSource) {
        let isolation = self.isolation;
        let ended = channel.end_reason();
        let pushing = self.until_failure(&channel, open, ConsumeOptions { source, isolation });
        let reason = or(ended, pushing).await;
        self.channels.remove(channel.id, reason);
    }

    async fn until_failure(
        &self,
        channel: &Channel<Credit>,
        open: ConsumeOpen,
        options: ConsumeOptions,
    ) -> Rejection {
        let source = match Box::pin(open_source(self.shard, open, options)).await {
            Ok(source) => source,
            Err(rejection) => return rejection,
        };
        let _entry = GaugeEntry::new(self.shard, Gauge::ConsumeStreams);
        let (Source::Local(_, opened) | Source::Forwarded(_, opened)) = &source;
        let output = &self.channels.output;
        output.push(channel.id, &ChannelRecord::ConsumeOpened(*opened));
        let stream = self;
        let mut sink = ChannelSink { stream, channel };
        let code = match &source {
            Source::Local(partition, _) => {
                match push(self.shard, partition, opened.start, options, &mut sink).await {
                    Err(AbortReason::Reset(code)) => code,
                    _ => unreachable!("only an error ends the frames of a channel"),
                }
            }
            Source::Forwarded(link, _) => Box::pin(sink.relay(link)).await,
        };
        Rejection::new(code, "")
    }

    /// Waits until a channel may read, and returns its turn.
    async fn turn(&self, is_at_tail: bool) -> Permit {
        let turns = match is_at_tail {
            true => &self.tail_turns,
            false => &self.backlog_turns,
        };
        let turn = turns.reserve(RUN_LEN).await;
        self.credit.available().await;
        self.quota.wait_for_quota().await;
        turn
    }
}

impl ChannelSink<'_> {
    /// Relays frames from the owning shard, which holds their memory.
    async fn relay(&self, link: &ConsumeLink) -> ErrorCode {
        let relaying = async {
            loop {
                self.channel.state.available().await;
                let frames = match link.next_frames().await {
                    Ok(frames) => frames,
                    Err(code) => return code,
                };
                let turn = self.stream.turn(false).await;
                self.send([frames], |it| it, [turn]);
            }
        };
        let evicted = async {
            link.evicted().await;
            ErrorCode::RequestTimedOut
        };
        or(relaying, evicted).await
    }

    fn send<F: AsRef<[u8]>>(
        &self,
        runs: impl IntoIterator<Item = F>,
        share: impl Fn(F) -> Bytes,
        memory: impl IntoIterator<Item = Permit>,
    ) {
        let (output, mut len) = (&self.stream.channels.output, 0);
        for run in runs.into_iter().filter(|run| !run.as_ref().is_empty()) {
            len += run.as_ref().len();
            output.edit(|outbox| outbox.push_frames(self.channel.id, run, &share));
        }
        if len > 0 {
            for mut permit in memory {
                permit.resize(len);
                output.hold(permit);
            }
            self.stream.quota.spend(len);
            self.stream.credit.spend(len);
            self.channel.state.spend(len);
        }
    }
}

impl FrameSink for ChannelSink<'_> {
    async fn ready(&mut self) -> Result<(), AbortReason> {
        self.channel.state.available().await;
        Ok(())
    }

    async fn send_next(
        &mut self,
        cursor: &mut Cursor<'_>,
        is_at_tail: bool,
    ) -> Result<(), AbortReason> {
        let turn = self.stream.turn(is_at_tail).await;
        let budgets = self.stream.budgets.as_ref();
        let memory = match budgets {
            Some([connection, shard]) => Some([
                connection.reserve(RUN_LEN).await,
                shard.reserve(RUN_LEN).await,
            ]),
            None => None,
        };
        let runs = cursor.next(RUN_LEN).await.map_err(AbortReason::Reset)?;
        // An unacknowledged slice would keep its whole page alive outside the budget.
        let is_memory_short = budgets.is_some_and(|it| it.iter().any(|it| it.waiters() > 0));
        let share = |frames: Frames| match is_memory_short {
            true => Bytes::copy_from_slice(frames.as_ref()),
            false => share(frames),
        };
        let memory = memory.into_iter().flatten().chain([turn]);
        self.send(runs.into_iter().map(Frames), share, memory);
        Ok(())
    }

    async fn closed(&mut self) {
        pending().await
    }
}

impl Credit {
    fn grant(&self, bytes: u32) {
        self.bytes.update(|it| it.saturating_add(bytes.into()));
        self.granted.notify();
    }

    fn spend(&self, len: usize) {
        self.bytes.update(|it| it - len as i64);
    }

    async fn available(&self) {
        while self.bytes.get() <= 0 {
            self.granted.notified().await;
        }
    }
}
