//! Lets the executor go round while there is always more to do.
//!
//! No runtime interrupts a task. So what could keep a shard busy for ever works by the [`Stint`].

use futures_lite::ready;
use millrace_runtime::YieldToAll;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// How long work goes on before the executor looks at its rings and timers: a few datagrams'
/// worth, and long against the few microseconds of such a look.
const STINT: Duration = Duration::from_millis(1);

/// The time that one worker goes on without a pause.
#[derive(Debug, Default)]
pub struct Stint {
    /// When the worker went on after its last pause.
    begun: Option<Instant>,
    /// Set while the executor goes round.
    round: Option<YieldToAll>,
}

impl Stint {
    /// The worker pauses of itself, so that nothing is left of this stint.
    pub fn pause(&mut self) {
        self.begun = None;
    }

    /// Ready while the stint lasts; when it is over, once the executor has gone round.
    pub fn poll_go_on(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.round.is_none() {
            if !millrace_runtime::is_over(
                *self.begun.get_or_insert_with(millrace_runtime::now),
                STINT,
            ) {
                return Poll::Ready(());
            }
            self.round = Some(millrace_runtime::yield_to_all());
        }
        if let Some(round) = &mut self.round {
            ready!(Pin::new(round).poll(cx));
        }
        self.round = None;
        self.begun = Some(millrace_runtime::now());
        Poll::Ready(())
    }

    /// As [`Stint::poll_go_on`].
    pub async fn go_on(&mut self) {
        poll_fn(|cx| self.poll_go_on(cx)).await;
    }

    /// Awaits something, which is a pause unless it is there at once.
    pub async fn awaiting<T>(&mut self, something: impl Future<Output = T>) -> T {
        let mut something = pin!(something);
        poll_fn(|cx| {
            let outcome = something.as_mut().poll(cx);
            if outcome.is_pending() {
                self.pause();
            }
            outcome
        })
        .await
    }
}
