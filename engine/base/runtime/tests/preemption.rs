//! Tests that a shard does not sleep with pending work after its thread is preempted.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::time::{Duration, Instant};

use millrace_runtime::{Class, Kind, StartOptions, across, spawn};

/// Requests per runtime. With a 1 ms preemption timer, one in a thousand is lost.
const REQUESTS: u64 = 3000;

/// The usual upper bound on the response time, in microseconds.
const MAX_RESPONSE_US: u64 = 150;

/// The length of each pause. It exceeds the time slice of the shard's tasks.
static PAUSE_LENGTH: libc::timespec = libc::timespec {
    tv_sec: 0,
    tv_nsec: 1_500_000,
};

extern "C" fn pause_thread(_: libc::c_int) {
    // SAFETY: `nanosleep` may be called in a signal handler, and only reads what it is given.
    unsafe { libc::nanosleep(&raw const PAUSE_LENGTH, std::ptr::null_mut()) };
}

fn handle_signal() {
    let handler: extern "C" fn(libc::c_int) = pause_thread;
    // SAFETY: the handler touches nothing of the process.
    let before = unsafe { libc::signal(libc::SIGUSR2, handler as libc::sighandler_t) };
    assert_ne!(before, libc::SIG_ERR);
}

/// Pauses a thread at some point between its wake-up and its response.
fn preempt(thread: libc::pid_t, query: u64) {
    // Vary the delay to cover every point.
    let after = Duration::from_micros(query * 37 % MAX_RESPONSE_US);
    let until = Instant::now() + after;
    while Instant::now() < until {
        std::hint::spin_loop();
    }
    // SAFETY: a system call with plain numbers; the thread lives as long as the test.
    unsafe { libc::syscall(libc::SYS_tgkill, std::process::id(), thread, libc::SIGUSR2) };
}

#[test]
fn a_descheduled_thread_still_responds() {
    handle_signal();
    for kind in [Kind::Uring, Kind::Portable] {
        let (sender, receiver) = flume::unbounded::<flume::Sender<libc::pid_t>>();
        let options = StartOptions {
            name: "shard".to_owned(),
            core: None,
            kind,
        };
        let shard = millrace_runtime::start(&options, || async move {
            let responding = async move {
                while let Ok(response) = across(receiver.recv_async()).await {
                    // SAFETY: a system call without arguments.
                    response.send(unsafe { libc::gettid() }).ok();
                }
            };
            spawn(Class::Foreground, responding).await;
        });
        let query = |disturbed: Option<(libc::pid_t, u64)>| {
            let (response, response_receiver) = flume::bounded(1);
            sender.send(response).unwrap();
            if let Some((thread, query)) = disturbed {
                preempt(thread, query);
            }
            // Nothing else wakes the shard.
            response_receiver.recv_timeout(Duration::from_secs(10))
        };
        let thread = query(None).unwrap();
        let lost = (0..REQUESTS).find(|number| query(Some((thread, *number))).is_err());
        assert_eq!(lost, None, "this request got no response on {kind}");
        drop(sender);
        shard.unwrap().join().unwrap();
    }
}

/// Returns whether an executor completes its rounds with this preemption timer and no other
/// wake-up.
fn completes_rounds(timer: Duration) -> bool {
    const ROUNDS: usize = 500;
    const PAUSE: Duration = Duration::from_micros(100);
    let (sender, receiver) = flume::unbounded();
    let rounds = async move || {
        for _ in 0..ROUNDS {
            glommio::timer::sleep(PAUSE).await;
            millrace_runtime::sleep(PAUSE).await;
            sender.send(()).unwrap();
        }
    };
    let executor = glommio::LocalExecutorBuilder::default()
        .preempt_timer(millrace_runtime::PREEMPTION_TIMER)
        .spawn(async move || {
            millrace_runtime::sleep(PAUSE).await;
            let (shares, latency) = (glommio::Shares::default(), glommio::Latency::Matters(timer));
            let queue = glommio::executor().create_task_queue(shares, latency, "rounds");
            glommio::spawn_local_into(async move { rounds().await }, queue)
                .unwrap()
                .await;
        });
    let has_completed = (0..ROUNDS).all(|_| receiver.recv_timeout(Duration::from_secs(10)).is_ok());
    if has_completed {
        executor.unwrap().join().unwrap();
    }
    has_completed
}

/// A frequent preemption timer simulates the rare completion of a cancelled one. Without a
/// fallback timer, one round in a hundred hangs. On a slow machine, the shorter timers always fire before
/// any task runs.
#[test]
fn an_executor_that_sleeps_with_pending_work_wakes_itself() {
    let timers = [25, 50, 100].map(Duration::from_micros);
    assert!(timers.into_iter().any(completes_rounds));
}
