//! Measures a round trip between two executors as shards make it: a bounded channel for the inbox
//! and a one-shot channel for the reply. For comparison, it also measures glommio's
//! single-producer, single-consumer channels.

use std::time::{Duration, Instant};

use glommio::channels::shared_channel::{self, SharedReceiver, SharedSender};
use glommio::{Latency, LocalExecutorBuilder, Placement, Shares, TaskQueueHandle};
use millrace_net::{PREEMPTION_TIMER, Spinner};
use millrace_runtime::across;
use millrace_runtime::uring::on_glommio;

use super::{Item, Probe};
use crate::BenchError;
use crate::measure::Latencies;

/// The capacity of a shard's inbox.
const INBOX_SLOTS: usize = 1024;

/// How long an executor spins after a message in the awake variant. Longer than a round trip.
const SPIN_DURATION: Duration = Duration::from_millis(1);

/// A request, which consists of its reply channel.
type ReplySender = flume::Sender<()>;

/// Runs one mesh probe.
pub(super) fn measure(probe: Probe, time: Duration) -> Result<Item, BenchError> {
    let spin = match probe {
        Probe::MeshAwake => SPIN_DURATION,
        Probe::MeshAsleep => Duration::ZERO,
        other => panic!("{} is not a mesh probe", other.name()),
    };
    let latencies = round_trips(spin, move |_, since| since >= time)?;
    Ok(Item::latency(probe, &latencies))
}

/// The kind of channel between the executors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MeshChannel {
    /// flume channels, as the broker's shards use.
    Flume,
    /// glommio's shared channels.
    SharedChannels,
}

/// Whether idle executors sleep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MeshIdleMode {
    /// The executors spin.
    Awake,
    /// The executors sleep in the kernel.
    Asleep,
}

/// Returns the total time of `count` round trips.
///
/// # Errors
/// An executor fails to start.
pub fn mesh_round_trips(
    channel_kind: MeshChannel,
    idle_mode: MeshIdleMode,
    count: u64,
) -> Result<Duration, BenchError> {
    let (sender, receiver) = flume::bounded(1);
    let done = move |calls: u64, since: Duration| {
        let done = calls == count;
        if done {
            let _ = sender.try_send(since);
        }
        done
    };
    let spin = match idle_mode {
        MeshIdleMode::Awake => SPIN_DURATION,
        MeshIdleMode::Asleep => Duration::ZERO,
    };
    match channel_kind {
        MeshChannel::Flume => round_trips(spin, done).map(drop)?,
        MeshChannel::SharedChannels => shared_round_trips(spin, done)?,
    }
    receiver
        .try_recv()
        .map_err(|_| BenchError::Limits("an executor of the mesh has ended".to_owned()))
}

/// Makes round trips until `done`, given the count and the elapsed time, returns true.
fn round_trips(
    spin: Duration,
    done: impl FnMut(u64, Duration) -> bool + Send + 'static,
) -> Result<Latencies, BenchError> {
    let (inbox, receiver) = flume::bounded::<ReplySender>(INBOX_SLOTS);
    let limits_error = |error: &dyn std::fmt::Display| BenchError::Limits(error.to_string());
    let responder = executor("answers").spawn(move || async move {
        let queue = foreground();
        let spinner = Spinner::new(spin);
        in_queue(queue, respond(receiver, spinner)).await;
    });
    let responder = responder.map_err(|error| limits_error(&error))?;
    let caller = executor("asks").spawn(move || async move {
        let queue = foreground();
        let spinner = Spinner::new(spin);
        in_queue(queue, measure_calls(inbox, spinner, done)).await
    });
    let latencies = caller
        .map_err(|error| limits_error(&error))?
        .join()
        .map_err(|error| limits_error(&error))?;
    responder.join().map_err(|error| limits_error(&error))?;
    Ok(latencies)
}

/// Returns an executor builder configured like a shard's.
pub(super) fn executor(name: &str) -> LocalExecutorBuilder {
    LocalExecutorBuilder::new(Placement::Unbound)
        .preempt_timer(PREEMPTION_TIMER)
        .io_memory(IO_MEMORY)
        .name(name)
}

/// Memory that an executor registers with its ring. It is small because no file is read here.
const IO_MEMORY: usize = 64 << 10;

/// Creates a task queue like the one in which a shard serves clients.
pub(super) fn foreground() -> TaskQueueHandle {
    let latency = Latency::Matters(PREEMPTION_TIMER);
    glommio::executor().create_task_queue(Shares::Static(1000), latency, "foreground")
}

/// Runs a task in the queue and waits for it.
pub(super) async fn in_queue<T: 'static>(
    queue: TaskQueueHandle,
    task: impl Future<Output = T> + 'static,
) -> T {
    glommio::spawn_local_into(task, queue)
        .expect("the queue was made on this executor")
        .await
}

async fn respond(requests: flume::Receiver<ReplySender>, spinner: Spinner) {
    while let Ok(reply) = across(requests.recv_async()).await {
        spinner.record_activity();
        let _ = reply.try_send(());
    }
}

async fn measure_calls(
    inbox: flume::Sender<ReplySender>,
    spinner: Spinner,
    mut done: impl FnMut(u64, Duration) -> bool,
) -> Latencies {
    let (mut latencies, started_at) = (Latencies::default(), Instant::now());
    let mut count = 0;
    while !done(count, started_at.elapsed()) {
        spinner.record_activity();
        let sent_at = Instant::now();
        let (reply, reply_receiver) = flume::bounded(1);
        if inbox.send_async(reply).await.is_err()
            || across(reply_receiver.recv_async()).await.is_err()
        {
            break; // The other executor has exited. Joining it returns the error.
        }
        latencies.record(sent_at.elapsed());
        count += 1;
    }
    latencies
}

/// Like [`round_trips`], but with one glommio channel in each direction.
fn shared_round_trips(
    spin: Duration,
    done: impl FnMut(u64, Duration) -> bool + Send + 'static,
) -> Result<(), BenchError> {
    let (to, receiver) = shared_channel::new_bounded(INBOX_SLOTS);
    let (responses, from) = shared_channel::new_bounded(INBOX_SLOTS);
    let limits_error = |error: &dyn std::fmt::Display| BenchError::Limits(error.to_string());
    let responder = executor("answers").spawn(move || async move {
        let queue = foreground();
        let spinner = Spinner::new(spin);
        in_queue(queue, respond_shared(receiver, responses, spinner)).await;
    });
    let responder = responder.map_err(|error| limits_error(&error))?;
    let caller = executor("asks").spawn(move || async move {
        let queue = foreground();
        let spinner = Spinner::new(spin);
        in_queue(queue, measure_shared_calls(to, from, spinner, done)).await;
    });
    caller
        .map_err(|error| limits_error(&error))?
        .join()
        .map_err(|error| limits_error(&error))?;
    responder.join().map_err(|error| limits_error(&error))
}

async fn respond_shared(
    requests: SharedReceiver<()>,
    responses: SharedSender<()>,
    spinner: Spinner,
) {
    let (requests, responses) = (requests.connect().await, responses.connect().await);
    while on_glommio(requests.recv()).await.is_some() {
        spinner.record_activity();
        if responses.send(()).await.is_err() {
            break;
        }
    }
}

async fn measure_shared_calls(
    to: SharedSender<()>,
    from: SharedReceiver<()>,
    spinner: Spinner,
    mut done: impl FnMut(u64, Duration) -> bool,
) {
    let (to, from) = (to.connect().await, from.connect().await);
    let (started_at, mut count) = (Instant::now(), 0);
    while !done(count, started_at.elapsed()) {
        spinner.record_activity();
        if to.send(()).await.is_err() || on_glommio(from.recv()).await.is_none() {
            break; // The other executor has exited. Joining it returns the error.
        }
        count += 1;
    }
}
