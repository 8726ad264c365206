//! Futures and tasks that are dropped while another thread completes or wakes them.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::future::{pending, poll_fn};
use std::hint::spin_loop;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_lite::future::poll_once;
use millrace_runtime::{Class, Kind, blocking, quiesce, run, spawn, yield_to_all};
use millrace_testkit::allocator::{CountingAllocator, live_allocations};

const KINDS: [Kind; 2] = [Kind::Uring, Kind::Portable];

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// As many rounds of a race as fit into a second.
fn rounds() -> impl Iterator<Item = u32> {
    let started_at = Instant::now();
    (0..).take_while(move |_| started_at.elapsed() < Duration::from_secs(1))
}

/// Spins until `flag` is set. The bound keeps a test fast when the other thread has no core.
fn spin_until(flag: &AtomicBool) {
    for _ in 0..2_000 {
        if flag.load(Ordering::Acquire) {
            return;
        }
        spin_loop();
    }
}

/// The `oneshot` crate freed its channel under the sender here (faern/oneshot#87).
#[test]
fn a_polled_receiver_can_be_dropped_while_another_thread_sends() {
    for kind in KINDS {
        let result = Arc::new(());
        let body = async {
            for round in rounds() {
                let flags = Arc::new([AtomicBool::new(false), AtomicBool::new(false)]);
                let (thread_flags, result) = (Arc::clone(&flags), Arc::clone(&result));
                let mut response = Box::pin(blocking(move || {
                    thread_flags[0].store(true, Ordering::Release);
                    spin_until(&thread_flags[1]);
                    result
                }));
                poll_once(&mut response).await;
                spin_until(&flags[0]);
                flags[1].store(true, Ordering::Release);
                // Moves the drop across the instructions of the send.
                (0..round % 64).for_each(|_| spin_loop());
                drop(response);
                // Lets the driver release the posted wakers.
                if round % 1024 == 0 {
                    yield_to_all().await;
                }
            }
            quiesce().await;
        };
        run(kind, body).unwrap();
        assert_eq!(Arc::strong_count(&result), 1, "each result is dropped once");
    }
}

#[test]
fn a_cancelled_task_is_freed() {
    for kind in KINDS {
        let body = async {
            let before = live_allocations();
            for _ in 0..1_000 {
                let task = spawn(Class::Foreground, pending::<()>());
                yield_to_all().await;
                drop(task);
            }
            yield_to_all().await;
            live_allocations() - before
        };
        let leaked = run(kind, body).unwrap();
        assert!(leaked < 100, "{leaked} allocations are left on {kind}");
    }
}

/// glommio frees the task under the other thread if that holds the last waker.
#[test]
fn a_finished_task_can_be_dropped_while_another_thread_drops_its_waker() {
    for kind in KINDS {
        let body = async {
            for round in rounds() {
                let mut task = spawn(
                    Class::Foreground,
                    poll_fn(|cx| Poll::Ready(cx.waker().clone())),
                );
                let waker = (&mut task).await;
                let flags = Arc::new([AtomicBool::new(false), AtomicBool::new(false)]);
                let thread_flags = Arc::clone(&flags);
                poll_once(blocking(move || {
                    thread_flags[0].store(true, Ordering::Release);
                    spin_until(&thread_flags[1]);
                    drop(waker);
                }))
                .await;
                spin_until(&flags[0]);
                flags[1].store(true, Ordering::Release);
                (0..round % 64).for_each(|_| spin_loop());
                drop(task);
            }
            quiesce().await;
        };
        run(kind, body).unwrap();
    }
}
