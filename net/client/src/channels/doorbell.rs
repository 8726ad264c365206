//! Tells a session which of its members need attention, with one wake-up for many of them.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Instant;

use millrace_wire::ChannelId;

/// The channels that other tasks have reported to a session. [`ChannelId::STREAM`] stands for the
/// session itself. A channel may be reported twice, or after its member has left.
#[derive(Debug, Default)]
pub(crate) struct Doorbell(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    rings: Rings,
    waker: Option<Waker>,
    /// The session's next round, before which it need not hear of lingering batches.
    round_at: Option<Instant>,
}

/// Reported channels.
#[derive(Debug, Default)]
pub(crate) struct Rings {
    pub(crate) urgent: Vec<ChannelId>,
    /// Channels with a batch that may wait for the next round.
    pub(crate) lingering: Vec<ChannelId>,
}

/// The place of a member in its session.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub(crate) doorbell: Arc<Doorbell>,
    pub(crate) channel: ChannelId,
}

impl Doorbell {
    pub(crate) fn ring(&self, channel: ChannelId) {
        let mut state = self.state();
        state.rings.urgent.push(channel);
        wake(state);
    }

    /// Moves the reported channels to the end of `rings`.
    pub(crate) fn take(&self, rings: &mut Rings) {
        let mut state = self.state();
        rings.urgent.append(&mut state.rings.urgent);
        rings.lingering.append(&mut state.rings.lingering);
    }

    /// Registers the session for the next report. Returns false if there already is one.
    pub(crate) fn park(&self, waker: &Waker, round_at: Option<Instant>) -> bool {
        let mut state = self.state();
        state.round_at = round_at;
        match &mut state.waker {
            Some(parked) => parked.clone_from(waker),
            empty => *empty = Some(waker.clone()),
        }
        state.rings.urgent.is_empty() && (round_at.is_some() || state.rings.lingering.is_empty())
    }

    /// No code can panic while holding this lock.
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Route {
    pub(crate) fn ring(&self) {
        self.doorbell.ring(self.channel);
    }

    /// Reports a batch that may wait for the next round. That round may be due before its timer
    /// fires, because timers round up to a millisecond.
    pub(crate) fn ring_lingering(&self, now: Instant) {
        let mut state = self.doorbell.state();
        state.rings.lingering.push(self.channel);
        if state.round_at.is_none_or(|at| at <= now) {
            wake(state);
        }
    }
}

fn wake(mut state: MutexGuard<'_, State>) {
    let waker = state.waker.take();
    drop(state);
    waker.into_iter().for_each(Waker::wake);
}
