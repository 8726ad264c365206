//! A consume stream for one partition: frames are pushed as they become readable. [`channels`]
//! carries many partitions on one stream.
//!
//! The only queue for a consumer is quinn's send window: the next frames are read from the log once
//! the stream has accepted the previous ones. A consumer that never reads costs one task and one
//! window, however far it falls behind. When it resumes, it continues at its position, or the
//! stream ends with `OFFSET_OUT_OF_RANGE` if retention has deleted that.
//!
//! At the tail, frames are slices of the pages just written. A lagging consumer reads from the
//! device, on the shard's catch-up queue. Under a memory limit, [`Delivery`] bounds the frames that
//! all streams hold together.

pub(super) mod channels;

use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use millrace_model::{ErrorCode, Offset};
use millrace_net::transport::SendStream;
use millrace_operations::operations::Caller;
use millrace_operations::operations::fetch::{self, Cursor, CursorStart};
use millrace_operations::operations::names::{Operation, reject_companion};
use millrace_operations::operations::readers::{ConsumeOptions, Isolation, ReadSource};
use millrace_operations::operations::records::Position;
use millrace_replication::Rejection;
use millrace_runtime::sleep;
use millrace_shard::metrics::{Counter, Gauge};
use millrace_shard::pages::Frames;
use millrace_shard::pages::local_page::share;
use millrace_shard::partition::Partition;
use millrace_shard::shard::Shard;
use millrace_wire::{ConsumeOpen, ConsumeOpened, OffsetSpec, StreamKind};

use super::callers::StreamPermission;
use super::delivery::Delivery;
use super::forward;
use super::quotas::QuotaMeter;
use super::stream::{AbortReason, Incoming, finish, reject, reset, send_message, until_drain};

/// Bytes read from the log at a time; a larger frame is read alone. Large enough for full device
/// speed, small enough for fairness between streams.
pub(super) const RUN_LEN: usize = 256 << 10;

/// Time allowed for delivery before a stream is reset. A reset discards all unread data, but the
/// records before an error are valid. A slower client fetches them again from its position.
const RESET_DELAY: Duration = Duration::from_millis(250);

/// The kinds of consume streams and their read options.
const KINDS: [(StreamKind, ReadSource, Isolation); 4] = [
    (
        StreamKind::Consume,
        ReadSource::Leader,
        Isolation::Committed,
    ),
    (
        StreamKind::ConsumeReplica,
        ReadSource::InSync,
        Isolation::Committed,
    ),
    (
        StreamKind::ConsumeUncommitted,
        ReadSource::Leader,
        Isolation::Uncommitted,
    ),
    (
        StreamKind::ConsumeReplicaUncommitted,
        ReadSource::InSync,
        Isolation::Uncommitted,
    ),
];

/// Returns the read options for a kind of consume stream.
fn read_options(kind: StreamKind) -> ConsumeOptions {
    let found = KINDS
        .into_iter()
        .find(|(entry_kind, ..)| *entry_kind == kind);
    let (_, source, isolation) = found.expect("the stream is a consume stream");
    ConsumeOptions { source, isolation }
}

/// Returns the permission that a consumer needs.
pub(super) fn required_permission(open: &ConsumeOpen) -> StreamPermission<'static> {
    StreamPermission {
        operation: Operation::Read,
        topic: open.log.topic,
        transactional_id: None,
    }
}

/// Serves a consume stream until it ends.
pub(super) async fn serve(
    shard: Rc<Shard>,
    caller: Caller<'_>,
    quota: QuotaMeter,
    open: ConsumeOpen,
    kind: StreamKind,
    mut incoming: Incoming,
    mut send: SendStream,
) {
    let source = match open_source(&shard, open, read_options(kind)).await {
        Ok(source) => source,
        Err(rejection) => {
            incoming.stop(rejection.code);
            return reject(&mut send, rejection).await;
        }
    };
    shard.metrics().increase(Gauge::ConsumeStreams, 1);
    let budget = incoming.budgets.unsent_frames.take();
    let delivery = budget.map(|budget| Delivery::new(&shard, budget, open.log));
    let reason = serve_from(&shard, source, kind, delivery, &quota, &mut send);
    let permission = required_permission(&open);
    // Permissions are polled first, so that no record follows a revocation.
    let reason = or(permission.lost(&shard, &caller), reason).await;
    shard.metrics().decrease(Gauge::ConsumeStreams, 1);
    match reason {
        AbortReason::Reset(code) => {
            let disconnected = async {
                let _ = send.stopped().await;
            };
            or(disconnected, sleep(RESET_DELAY)).await;
            reset(&mut send, code);
        }
        AbortReason::Drain => finish(&mut send).await,
        AbortReason::Disconnected => {}
    }
}

/// The source of a stream's frames.
enum Source {
    Local(Rc<Partition>, ConsumeOpened),
    Forwarded(forward::ConsumeLink, ConsumeOpened),
}

async fn open_source(
    shard: &Rc<Shard>,
    open: ConsumeOpen,
    options: ConsumeOptions,
) -> Result<Source, Rejection> {
    reject_companion(open.log)?;
    if shard.owns(open.log) {
        shard.metrics().count(Counter::StreamsOwned);
        let partition = options.source.replica(shard, open.log).await?;
        let opened = resolve(&partition, open.from, options, true).await?;
        return Ok(Source::Local(partition, opened));
    }
    shard.metrics().count(Counter::StreamsForeign);
    let (link, opened) = forward::ConsumeLink::open(shard, open, options).await?;
    Ok(Source::Forwarded(link, opened))
}

async fn serve_from(
    shard: &Rc<Shard>,
    source: Source,
    kind: StreamKind,
    delivery: Option<Delivery>,
    quota: &QuotaMeter,
    send: &mut SendStream,
) -> AbortReason {
    let (Source::Local(_, opened) | Source::Forwarded(_, opened)) = &source;
    if let Err(reason) = send_message(send, kind, opened).await {
        return reason;
    }
    let work = async {
        match &source {
            Source::Local(partition, opened) => {
                let mut sink = QuicSink::new(send, quota, delivery);
                push(
                    shard,
                    partition,
                    opened.start,
                    read_options(kind),
                    &mut sink,
                )
                .await
            }
            Source::Forwarded(link, _) => {
                let evicted = async {
                    link.evicted().await;
                    Err(AbortReason::Reset(ErrorCode::RequestTimedOut))
                };
                or(relay(link, quota, send), evicted).await
            }
        }
    };
    until_drain(shard, work)
        .await
        .err()
        .unwrap_or(AbortReason::Drain)
}

/// Relays frames from the owning shard to the client.
async fn relay(
    link: &forward::ConsumeLink,
    quota: &QuotaMeter,
    send: &mut SendStream,
) -> Result<(), AbortReason> {
    let mut stopped = Box::pin(send.stopped());
    loop {
        let disconnected = async {
            let _ = stopped.as_mut().await;
            Err(AbortReason::Disconnected)
        };
        let next = async {
            let run = link.next_frames().await;
            quota.wait_for_quota().await;
            run.map_err(AbortReason::Reset)
        };
        let run = or(next, disconnected).await?;
        quota.spend(run.len());
        send.write_chunk(run).await?;
    }
}

/// Resolves a consumer's start position.
pub(super) async fn resolve(
    partition: &Partition,
    from: OffsetSpec,
    options: ConsumeOptions,
    on_owning_shard: bool,
) -> Result<ConsumeOpened, Rejection> {
    let CursorStart {
        start,
        log_start,
        end,
    } = fetch::open(partition, position(from), options).await?;
    Ok(ConsumeOpened {
        start,
        log_start,
        high_watermark: end,
        on_owning_shard,
    })
}

/// Converts a client's offset specification to a log position.
pub(super) fn position(spec: OffsetSpec) -> Position {
    match spec {
        OffsetSpec::Earliest => Position::Earliest,
        OffsetSpec::Latest => Position::Latest,
        OffsetSpec::At(offset) => Position::At(offset),
        OffsetSpec::Timestamp(timestamp) => Position::Since(timestamp),
    }
}

/// The destination of pushed frames.
#[allow(
    async_fn_in_trait,
    reason = "a shard is one thread; no future here is Send"
)]
pub(super) trait FrameSink {
    /// Waits until the client may receive more.
    async fn ready(&mut self) -> Result<(), AbortReason>;

    /// Reads the next frames and sends them, waiting while the sink is full. `is_at_tail` is set if
    /// the cursor has waited for them.
    async fn send_next(
        &mut self,
        cursor: &mut Cursor<'_>,
        is_at_tail: bool,
    ) -> Result<(), AbortReason>;

    /// Resolves when the receiver is gone.
    async fn closed(&mut self);
}

/// Pushes frames from `start`, for as long as this broker's replica may be read.
pub(super) async fn push(
    shard: &Rc<Shard>,
    partition: &Rc<Partition>,
    start: Offset,
    options: ConsumeOptions,
    sink: &mut impl FrameSink,
) -> Result<(), AbortReason> {
    let pushing = async {
        let mut cursor = Cursor::new(shard, partition, start, options);
        loop {
            let readable = async {
                cursor
                    .wait_until_readable()
                    .await
                    .map_err(AbortReason::Reset)
            };
            let closed = async {
                sink.closed().await;
                Err(AbortReason::Disconnected)
            };
            let waited_since = or(readable, closed).await?;
            sink.ready().await?;
            sink.send_next(&mut cursor, waited_since.is_some()).await?;
            if let Some(since) = waited_since {
                fetch::record_delivery(shard, partition, since);
            }
        }
    };
    let ended = async { Err(AbortReason::Reset(partition.closed().await)) };
    or(ended, pushing).await
}

/// Hands pages to quinn by reference.
struct QuicSink<'a> {
    send: &'a mut SendStream,
    quota: &'a QuotaMeter,
    delivery: Option<Delivery>,
    stopped: Pin<Box<dyn Future<Output = ()>>>,
}

impl<'a> QuicSink<'a> {
    fn new(send: &'a mut SendStream, quota: &'a QuotaMeter, delivery: Option<Delivery>) -> Self {
        let stopped = send.stopped();
        let stopped = Box::pin(async move {
            let _ = stopped.await;
        });
        Self {
            send,
            quota,
            delivery,
            stopped,
        }
    }
}

impl FrameSink for QuicSink<'_> {
    async fn ready(&mut self) -> Result<(), AbortReason> {
        let Self { quota, stopped, .. } = self;
        let within_quota = async {
            quota.wait_for_quota().await;
            Ok(())
        };
        let disconnected = async {
            stopped.as_mut().await;
            Err(AbortReason::Disconnected)
        };
        or(within_quota, disconnected).await
    }

    async fn send_next(&mut self, cursor: &mut Cursor<'_>, _: bool) -> Result<(), AbortReason> {
        if let Some(delivery) = &mut self.delivery {
            return delivery.send_next(cursor, self.send, self.quota).await;
        }
        let runs = cursor.next(RUN_LEN).await.map_err(AbortReason::Reset)?;
        let mut chunks: Vec<Bytes> = runs.into_iter().map(|run| share(Frames(run))).collect();
        self.quota.spend(chunks.iter().map(Bytes::len).sum());
        Ok(self.send.write_all_chunks(&mut chunks).await?)
    }

    async fn closed(&mut self) {
        self.stopped.as_mut().await;
    }
}
