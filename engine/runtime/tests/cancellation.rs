//! Futures and tasks that are dropped while another thread completes or wakes them.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::hint::spin_loop;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_lite::future::poll_once;
use millrace_runtime::{Kind, blocking, quiesce, run};

const KINDS: [Kind; 2] = [Kind::Uring, Kind::Portable];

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
        let rounds = async {
            for round in 0..10_000 {
                let flags = Arc::new([AtomicBool::new(false), AtomicBool::new(false)]);
                let (theirs, result) = (Arc::clone(&flags), Arc::clone(&result));
                let mut answer = Box::pin(blocking(move || {
                    theirs[0].store(true, Ordering::Release);
                    spin_until(&theirs[1]);
                    result
                }));
                poll_once(&mut answer).await;
                spin_until(&flags[0]);
                flags[1].store(true, Ordering::Release);
                // Moves the drop across the instructions of the send.
                (0..round % 64).for_each(|_| spin_loop());
                drop(answer);
            }
            quiesce().await;
        };
        run(kind, rounds).unwrap();
        assert_eq!(Arc::strong_count(&result), 1, "each result is dropped once");
    }
}
