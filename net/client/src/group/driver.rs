//! The background task of a group consumer. It sends the heartbeats of the [`Membership`]
//! independently of the application.

use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use millrace_model::LogId;
use millrace_wire::{GroupAssignment, GroupHeartbeat, GroupRequest, GroupResponse};
use tokio::sync::watch;

use super::GroupPartition;
use super::admin::call;
use super::membership::{Effect, Input, Membership};
use crate::runtime::{Either, race};
use crate::{Client, ClientError};

/// A message from the application side to the driver. The member leaves when the sender is dropped.
#[derive(Debug)]
pub(super) enum Command {
    Released(Vec<LogId>),
    /// The application is requesting records again after a stall.
    Resumed,
    Leave,
}

/// A message from the driver to the application side. Events must be handled in order.
#[derive(Debug)]
pub(super) enum Event {
    Start(Vec<GroupPartition>),
    Release(Vec<GroupPartition>),
    Lose(Vec<GroupPartition>),
    Joined,
    Failed(ClientError),
    Left,
}

/// Tracks whether the application requests records often enough. One thread writes and one reads.
#[derive(Debug, Default)]
pub(super) struct Activity {
    /// A counter that is odd while a call is in progress.
    calls: AtomicU64,
    stalled: AtomicBool,
    losses: AtomicU64,
}

impl Activity {
    /// Marks the start of a call. Returns true if the member was considered stalled, in which case
    /// the caller must notify the driver.
    pub(super) fn begin(&self) -> bool {
        let calls = self.calls.load(Ordering::Relaxed);
        self.calls.store((calls + 1) | 1, Ordering::SeqCst);
        self.stalled.load(Ordering::SeqCst) && self.stalled.swap(false, Ordering::SeqCst)
    }

    /// Returns the number of [`Event::Lose`] that the driver has sent.
    pub(super) fn losses(&self) -> u64 {
        self.losses.load(Ordering::SeqCst)
    }

    /// Marks the end of a call.
    pub(super) fn end(&self) {
        let calls = self.calls.load(Ordering::Relaxed);
        self.calls.store((calls + 1) & !1, Ordering::SeqCst);
    }
}

/// The last observed call counter, and since when it has been unchanged.
struct ActivitySample {
    calls: u64,
    since: Instant,
}

/// The task that runs the membership state machine and performs its I/O.
pub(super) struct Driver {
    pub(super) client: Client,
    pub(super) membership: Membership,
    pub(super) commands: flume::Receiver<Command>,
    pub(super) events: flume::Sender<Event>,
    /// The epoch for commits.
    pub(super) epoch: watch::Sender<Option<i32>>,
    pub(super) activity: Arc<Activity>,
    /// Maximum time between two calls by the application.
    pub(super) processing_timeout: Duration,
}

type CallResult = Pin<Box<dyn Future<Output = Result<GroupAssignment, ClientError>> + Send>>;

impl Driver {
    /// Runs until the member has left or has failed permanently.
    pub(super) async fn run(mut self) {
        let mut effects = Vec::new();
        let mut response: Option<CallResult> = None;
        let mut is_disconnected = false;
        let mut sample = ActivitySample {
            calls: 0,
            since: self.now(),
        };
        let mut input = Input::Tick;
        loop {
            self.membership.handle(self.now(), input, &mut effects);
            let epoch = self.membership.epoch();
            self.epoch
                .send_if_modified(|current| std::mem::replace(current, epoch) != epoch);
            for effect in effects.drain(..) {
                let event = match effect {
                    Effect::Heartbeat(heartbeat) => {
                        assert!(
                            response.is_none(),
                            "only one heartbeat is in flight at a time"
                        );
                        response = Some(Box::pin(send(self.client.clone(), heartbeat)));
                        continue;
                    }
                    Effect::Start(partitions) => Event::Start(partitions),
                    Effect::Release(partitions) => Event::Release(partitions),
                    Effect::Lose(partitions) => {
                        self.activity.losses.fetch_add(1, Ordering::SeqCst);
                        Event::Lose(partitions)
                    }
                    Effect::Joined => Event::Joined,
                    Effect::Failed(error) => {
                        // A send fails only if the consumer was dropped.
                        let _ = self.events.send(Event::Failed(error));
                        return;
                    }
                    Effect::Left => {
                        let _ = self.events.send(Event::Left);
                        return;
                    }
                };
                let _ = self.events.send(event);
            }
            input = self
                .next_input(&mut response, &mut is_disconnected, &mut sample)
                .await;
        }
    }

    async fn next_input(
        &self,
        response: &mut Option<CallResult>,
        is_disconnected: &mut bool,
        sample: &mut ActivitySample,
    ) -> Input {
        let next_response = async {
            match response.as_mut() {
                Some(response) => response.await,
                None => pending().await,
            }
        };
        let was_disconnected = *is_disconnected;
        let command = async {
            match was_disconnected {
                true => pending().await,
                false => self.commands.recv_async().await,
            }
        };
        let until = self.wake_at(sample);
        let time = async {
            match until {
                Some(at) => self.client.shared().runtime.sleep_until(at).await,
                None => pending().await,
            }
        };
        match race(race(next_response, command), time).await {
            Either::Left(Either::Left(result)) => {
                *response = None;
                Input::Response(result)
            }
            Either::Left(Either::Right(Ok(command))) => match command {
                Command::Released(partitions) => Input::Released(partitions),
                Command::Resumed => Input::Resumed,
                Command::Leave => Input::Leave,
            },
            Either::Left(Either::Right(Err(_))) => {
                *is_disconnected = true;
                Input::Leave
            }
            Either::Right(()) if self.has_stalled(sample) => Input::Stalled,
            Either::Right(()) => Input::Tick,
        }
    }

    /// Returns the earlier of the next heartbeat and the next stall check.
    fn wake_at(&self, sample: &mut ActivitySample) -> Option<Instant> {
        let now = self.now();
        let calls = self.activity.calls.load(Ordering::SeqCst);
        let is_stalled = self.activity.stalled.load(Ordering::SeqCst);
        if calls != sample.calls || !calls.is_multiple_of(2) || is_stalled {
            *sample = ActivitySample { calls, since: now };
        }
        let due = self.membership.wake_at();
        let check = (!is_stalled).then(|| sample.since + self.processing_timeout);
        due.into_iter().chain(check).min()
    }

    fn has_stalled(&self, sample: &ActivitySample) -> bool {
        if self.now() < sample.since + self.processing_timeout {
            return false;
        }
        let is_idle = || {
            let calls = self.activity.calls.load(Ordering::SeqCst);
            calls == sample.calls && calls.is_multiple_of(2)
        };
        if !is_idle() {
            return false;
        }
        self.activity.stalled.store(true, Ordering::SeqCst);
        // A concurrent call either sees the stalled flag or is seen by this check.
        is_idle() || !self.activity.stalled.swap(false, Ordering::SeqCst)
    }

    fn now(&self) -> Instant {
        self.client.shared().runtime.now()
    }
}

async fn send(client: Client, heartbeat: GroupHeartbeat) -> Result<GroupAssignment, ClientError> {
    match call(&client, GroupRequest::Heartbeat(heartbeat)).await? {
        GroupResponse::Heartbeat(assignment) => Ok(assignment),
        other => Err(super::admin::unexpected(&other)),
    }
}
