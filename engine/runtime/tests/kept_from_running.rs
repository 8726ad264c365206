//! A shard whose thread loses its core at the wrong moment must not sleep on work.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::time::{Duration, Instant};

use millrace_runtime::{Class, Kind, Start, across, spawn};

/// Questions asked of each runtime. Where a preemption timer of 1 ms fires, one in a thousand is lost.
const QUESTIONS: u64 = 3000;

/// Microseconds from a question to its answer, seldom more.
const LONGEST_WAY: u64 = 150;

/// For how long the thread is kept from running at a time: more than its tasks may go on
/// before others get their turn.
static HOLD: libc::timespec = libc::timespec {
    tv_sec: 0,
    tv_nsec: 1_500_000,
};

extern "C" fn hold(_: libc::c_int) {
    // SAFETY: `nanosleep` may be called in a signal handler, and only reads what it is given.
    unsafe { libc::nanosleep(&raw const HOLD, std::ptr::null_mut()) };
}

fn handle_signal() {
    let handler: extern "C" fn(libc::c_int) = hold;
    // SAFETY: the handler touches nothing of the process.
    let before = unsafe { libc::signal(libc::SIGUSR2, handler as libc::sighandler_t) };
    assert_ne!(before, libc::SIG_ERR);
}

/// Keeps a thread from running, from some point of its way from sleep to answer.
fn disturb(thread: libc::pid_t, question: u64) {
    // Every moment has its turn.
    let after = Duration::from_micros(question * 37 % LONGEST_WAY);
    let until = Instant::now() + after;
    while Instant::now() < until {
        std::hint::spin_loop();
    }
    // SAFETY: a system call with plain numbers; the thread lives as long as the test.
    unsafe { libc::syscall(libc::SYS_tgkill, std::process::id(), thread, libc::SIGUSR2) };
}

#[test]
fn a_thread_that_is_kept_from_running_still_answers() {
    handle_signal();
    for kind in [Kind::Uring, Kind::Portable] {
        let (ask, asked) = flume::unbounded::<flume::Sender<libc::pid_t>>();
        let how = Start {
            name: "shard".to_owned(),
            core: None,
            kind,
        };
        let shard = millrace_runtime::start(&how, || async move {
            let answering = async move {
                while let Ok(answer) = across(asked.recv_async()).await {
                    // SAFETY: a system call without arguments.
                    answer.send(unsafe { libc::gettid() }).ok();
                }
            };
            spawn(Class::Foreground, answering).await;
        });
        let question = |disturbed: Option<(libc::pid_t, u64)>| {
            let (answer, answered) = flume::bounded(1);
            ask.send(answer).unwrap();
            if let Some((thread, question)) = disturbed {
                disturb(thread, question);
            }
            // Nothing else wakes the shard.
            answered.recv_timeout(Duration::from_secs(10))
        };
        let thread = question(None).unwrap();
        let lost = (0..QUESTIONS).find(|number| question(Some((thread, *number))).is_err());
        assert_eq!(lost, None, "this question was never answered on {kind}");
        drop(ask);
        shard.unwrap().join().unwrap();
    }
}

/// A preemption timer that fires all the time stands for the seldom completion of one that was cancelled.
#[test]
fn an_executor_that_falls_asleep_on_work_wakes_by_itself() {
    let (tell, told) = flume::bounded(1);
    let executor = glommio::LocalExecutorBuilder::default()
        .preempt_timer(Duration::from_micros(20))
        .spawn(async move || {
            for _ in 0..QUESTIONS {
                millrace_runtime::sleep(Duration::from_micros(500)).await;
            }
            tell.send(()).unwrap();
        });
    // Nothing else wakes it.
    assert_eq!(told.recv_timeout(Duration::from_secs(120)), Ok(()));
    executor.unwrap().join().unwrap();
}
