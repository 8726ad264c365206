//! Handles SIGINT and SIGTERM. The first signal ends the measurement early, and the shortened run
//! is reported. A second signal, or a signal outside a measurement, aborts. In both cases the
//! benchmark removes what it created.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::BenchError;

static SIGNAL_COUNT: LazyLock<watch::Sender<u32>> = LazyLock::new(|| watch::channel(0).0);

/// Whether a measurement is in progress, so that its report should still be completed.
static IS_MEASURING: AtomicBool = AtomicBool::new(false);

/// Waits for the first signal.
pub(crate) async fn signalled() {
    let mut signals = SIGNAL_COUNT.subscribe();
    // Cannot fail: the sender is a static.
    let _ = signals.wait_for(|signals| *signals > 0).await;
}

/// Returns whether a signal has been received.
#[must_use]
pub fn is_signalled() -> bool {
    *SIGNAL_COUNT.borrow() > 0
}

/// Marks the start or the end of a measurement.
pub(crate) fn set_measuring(is_measuring: bool) {
    IS_MEASURING.store(is_measuring, Ordering::Relaxed);
}

/// Runs `work` unless a signal aborts it.
///
/// # Errors
/// `work` fails, a signal aborts it, or the signal handlers cannot be installed.
pub async fn unless_interrupted<T>(
    work: impl Future<Output = Result<T, BenchError>>,
) -> Result<T, BenchError> {
    let mut signals = [
        signal(SignalKind::interrupt())?,
        signal(SignalKind::terminate())?,
    ];
    let aborted = async {
        loop {
            let [interrupt, terminate] = &mut signals;
            tokio::select! {
                _ = interrupt.recv() => {}
                _ = terminate.recv() => {}
            }
            let is_first = !is_signalled();
            SIGNAL_COUNT.send_modify(|signal_count| *signal_count += 1);
            if !is_first || !IS_MEASURING.load(Ordering::Relaxed) {
                return;
            }
            eprintln!(
                "millrace-bench: interrupted; finishing the report (a second signal exits immediately)"
            );
        }
    };
    tokio::select! {
        done = work => done,
        () = aborted => Err(BenchError::Interrupted),
    }
}
