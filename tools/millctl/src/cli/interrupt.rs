//! Handles Ctrl-C and SIGTERM. The first signal requests a graceful exit, and the second exits
//! immediately.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;

use super::exit::Exit;

/// Timeout for a graceful exit. A command that is blocked on a full pipe would never finish.
const GRACEFUL_EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks whether Ctrl-C or SIGTERM was received. SIGTERM is included so that a group member
/// stopped by a service manager also releases its partitions.
#[derive(Clone, Debug, Default)]
pub(super) struct Interrupt {
    is_received: Arc<AtomicBool>,
    wake: Arc<Notify>,
}

impl Interrupt {
    /// Installs handlers for both signals, for the rest of the process's lifetime.
    pub(super) fn listen() -> Self {
        let interrupt = Self::default();
        let handle = interrupt.clone();
        // If the handlers cannot be installed, the default behavior remains.
        let Ok(mut signals) = Signals::listen() else {
            return interrupt;
        };
        tokio::spawn(async move {
            signals.next().await;
            handle.is_received.store(true, Ordering::Relaxed);
            handle.wake.notify_one();
            let _ = tokio::time::timeout(GRACEFUL_EXIT_TIMEOUT, signals.next()).await;
            std::process::exit(Exit::Interrupted as i32);
        });
        interrupt
    }

    /// Returns whether a signal was received.
    pub(super) fn is_received(&self) -> bool {
        self.is_received.load(Ordering::Relaxed)
    }

    /// Waits until a signal has been received. Supports only one waiter.
    pub(super) async fn wait(&self) {
        while !self.is_received() {
            self.wake.notified().await;
        }
    }
}

/// The handled signals. SIGHUP is excluded so that `nohup` keeps working.
struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    fn listen() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
        })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}
