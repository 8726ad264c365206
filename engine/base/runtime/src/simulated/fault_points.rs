//! The fault points ([`crate::fault_point`]) at which a simulation delays tasks, and the arrivals at
//! them.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::random_streams::RandomStreams;
use super::site::ProcessId;

/// A task's arrival at a fault point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FaultPointHit {
    /// The task's process.
    pub process: ProcessId,
    /// The name of the fault point.
    pub name: &'static str,
}

/// The enabled fault points, each with its maximum delay.
#[derive(Default)]
pub(super) struct FaultPoints {
    max_delay: RefCell<BTreeMap<&'static str, Duration>>,
    /// Arrivals that have not been taken yet.
    pending_hits: RefCell<VecDeque<FaultPointHit>>,
}

impl FaultPoints {
    pub(super) fn set(&self, name: &'static str, max_delay: Option<Duration>) {
        let mut delays = self.max_delay.borrow_mut();
        match max_delay {
            Some(max_delay) => delays.insert(name, max_delay),
            None => delays.remove(name),
        };
    }

    /// Records an arrival and returns its delay, or `None` if the fault point is disabled.
    pub(super) fn record_hit(
        &self,
        fault_point: FaultPointHit,
        random_streams: &RandomStreams,
    ) -> Option<Duration> {
        let max_delay = *self.max_delay.borrow().get(fault_point.name)?;
        self.pending_hits.borrow_mut().push_back(fault_point);
        Some(random_streams.delay(max_delay))
    }

    pub(super) fn take(&self) -> Option<FaultPointHit> {
        self.pending_hits.borrow_mut().pop_front()
    }

    pub(super) fn has_hits(&self) -> bool {
        !self.pending_hits.borrow().is_empty()
    }
}
