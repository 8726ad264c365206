//! Partition streams that follow the leader, as application clients do. After an orderly leader
//! change (a reassignment or a controlled shutdown), the load continues on the new leader and the
//! delay shows in the latencies. A broker crash still ends the run.
//!
//! Unacknowledged batches are resent, so they may be stored twice.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use millrace_client::{
    AckReceiver, Acks, Client, ClientError, FrameReceiver, FrameSender, OffsetSpec, ReceivedFrame,
};
use millrace_model::{ErrorCode, LogId};
use tokio::time::{sleep, timeout};

/// The time allowed for finding another leader after a broker has ended a stream.
const REOPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause before each such attempt.
const REOPEN_BACKOFF: Duration = Duration::from_millis(20);

/// The sending half of a producer.
pub(crate) struct FollowingSender(Arc<Route>);

/// The receiving half of a producer.
pub(crate) struct FollowingAcks {
    route: Arc<Route>,
    acks: AckReceiver,
}

/// The route to the leader, shared by both halves.
struct Route {
    client: Client,
    log: LogId,
    acks: Acks,
    /// Locked while sending and during leader discovery.
    stream: tokio::sync::Mutex<Stream>,
    /// Frames sent but not yet acknowledged, oldest first.
    unacknowledged: Mutex<VecDeque<Bytes>>,
}

struct Stream {
    frames: FrameSender,
    is_finished: bool,
}

/// Opens a producer for a partition.
///
/// # Errors
/// Same as [`Client::produce_stream`].
pub(crate) async fn produce(
    client: &Client,
    log: LogId,
    acks: Acks,
) -> Result<(FollowingSender, FollowingAcks), ClientError> {
    let (frames, responses, _) = client.produce_stream(log, acks).await?;
    let is_finished = false;
    let route = Arc::new(Route {
        client: client.clone(),
        log,
        acks,
        stream: tokio::sync::Mutex::new(Stream {
            frames,
            is_finished,
        }),
        unacknowledged: Mutex::default(),
    });
    let sender = FollowingSender(Arc::clone(&route));
    let acks = responses;
    Ok((sender, FollowingAcks { route, acks }))
}

fn has_moved(code: ErrorCode) -> bool {
    code == ErrorCode::NotLeaderOrFollower
}

/// Replaces a stream that a broker has ended because it shuts down. That broker may no longer
/// redirect the client, so the metadata is refreshed first. Returns `None` if no leader is found.
async fn reopen<T, F: Future<Output = Result<T, ClientError>>>(
    client: &Client,
    open: impl Fn() -> F,
) -> Result<Option<T>, ClientError> {
    let attempts = async {
        loop {
            sleep(REOPEN_BACKOFF).await;
            let opened = match client.metadata(None).await {
                Ok(_) => open().await,
                Err(error) => Err(error),
            };
            if !opened.as_ref().is_err_and(ClientError::is_retriable) {
                return opened;
            }
        }
    };
    timeout(REOPEN_TIMEOUT, attempts).await.ok().transpose()
}

impl Route {
    /// Returns whether no further acknowledgement is expected.
    async fn is_complete(&self) -> bool {
        self.acks == Acks::None
            || (self.stream.lock().await.is_finished && self.unacknowledged().is_empty())
    }

    fn unacknowledged(&self) -> MutexGuard<'_, VecDeque<Bytes>> {
        // No lock holder panics in the middle of an update, so poisoning can be ignored.
        let frames = self.unacknowledged.lock();
        frames.unwrap_or_else(PoisonError::into_inner)
    }

    /// Switches to the current leader and resends the unacknowledged frames.
    async fn follow(&self) -> Result<AckReceiver, ClientError> {
        let mut stream = self.stream.lock().await;
        loop {
            let (frames, acks, _) = self.client.produce_stream(self.log, self.acks).await?;
            stream.frames = frames;
            let to_resend: Vec<Bytes> = self.unacknowledged().iter().cloned().collect();
            match send_all(&mut stream.frames, to_resend).await {
                Err(error) if has_moved(error.code()) => {}
                sent => {
                    sent?;
                    if stream.is_finished {
                        stream.frames.finish();
                    }
                    return Ok(acks);
                }
            }
        }
    }
}

async fn send_all(to: &mut FrameSender, frames: Vec<Bytes>) -> Result<(), ClientError> {
    for frame in frames {
        to.send(frame).await?;
    }
    Ok(())
}

impl FollowingSender {
    /// Sends one whole frame.
    pub(crate) async fn send(&mut self, frame: Bytes) -> Result<(), ClientError> {
        let route = &self.0;
        let mut stream = route.stream.lock().await;
        let expects_ack = route.acks != Acks::None;
        if expects_ack {
            route.unacknowledged().push_back(frame.clone());
        }
        match stream.frames.send(frame).await {
            // The receiving half gets the same error and resends the frame to the new leader.
            Err(error) if expects_ack && has_moved(error.code()) => Ok(()),
            // Only the receiving half can tell a shutdown from a crash.
            Err(ClientError::Disconnected { .. }) if expects_ack => Ok(()),
            sent => sent,
        }
    }

    /// Signals the end of the stream.
    pub(crate) async fn finish(&mut self) {
        let mut stream = self.0.stream.lock().await;
        stream.is_finished = true;
        stream.frames.finish();
    }
}

impl FollowingAcks {
    /// Returns the result of the next frame, or `None` after the last one.
    pub(crate) async fn next(&mut self) -> Result<Option<ErrorCode>, ClientError> {
        loop {
            let response = self.acks.next().await;
            let code = match response {
                Ok(Some(ack)) => ErrorCode::from_i16(ack.code),
                Ok(None) if self.route.is_complete().await => return Ok(None),
                Ok(None) => {
                    let route = &self.route;
                    match reopen(&route.client, || route.follow()).await? {
                        Some(acks) => self.acks = acks,
                        None => return Ok(None),
                    }
                    continue;
                }
                Err(error) if has_moved(error.code()) => error.code(),
                Err(error) => return Err(error),
            };
            if !has_moved(code) {
                self.route.unacknowledged().pop_front();
                return Ok(Some(code));
            }
            self.acks = self.route.follow().await?;
        }
    }
}

/// A consumer of a partition.
pub(crate) struct FollowingFrames {
    client: Client,
    log: LogId,
    /// The position to resume from.
    from: OffsetSpec,
    frames: FrameReceiver,
}

impl FollowingFrames {
    /// Opens a consumer for a partition.
    ///
    /// # Errors
    /// Same as [`Client::consume_stream`].
    pub(crate) async fn open(
        client: &Client,
        log: LogId,
        from: OffsetSpec,
    ) -> Result<Self, ClientError> {
        let (frames, opened) = client.consume_stream(log, from).await?;
        Ok(Self {
            client: client.clone(),
            log,
            from: OffsetSpec::At(opened.start),
            frames,
        })
    }

    /// Returns the log being read.
    pub(crate) fn log(&self) -> LogId {
        self.log
    }

    /// Returns the next frame, or `None` if the broker has shut down and no other leads.
    pub(crate) async fn next(&mut self) -> Result<Option<ReceivedFrame>, ClientError> {
        loop {
            match self.frames.next().await {
                Err(error) if has_moved(error.code()) => {
                    (self.frames, _) = self.client.consume_stream(self.log, self.from).await?;
                }
                Ok(None) => {
                    let (client, log, from) = (&self.client, self.log, self.from);
                    match reopen(client, || client.consume_stream(log, from)).await? {
                        Some((frames, _)) => self.frames = frames,
                        None => return Ok(None),
                    }
                }
                frame => {
                    if let Ok(Some(frame)) = &frame {
                        self.from = OffsetSpec::At(frame.header.next_offset());
                    }
                    return frame;
                }
            }
        }
    }
}
