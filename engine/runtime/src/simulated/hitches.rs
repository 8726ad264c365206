//! The places of [`crate::hitch`] at which a world lets time pass, and who has come to one.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::draws::Draws;
use super::site::ProcessId;

/// A task is held up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hitch {
    /// Whose task.
    pub process: ProcessId,
    /// Where.
    pub name: &'static str,
}

/// See the module's documentation.
#[derive(Default)]
pub(super) struct Hitches {
    longest: RefCell<BTreeMap<&'static str, Duration>>,
    /// Those that nobody has asked for yet.
    begun: RefCell<VecDeque<Hitch>>,
}

impl Hitches {
    pub(super) fn set(&self, name: &'static str, longest: Option<Duration>) {
        let mut all = self.longest.borrow_mut();
        match longest {
            Some(longest) => all.insert(name, longest),
            None => all.remove(name),
        };
    }

    /// For how long, if at all.
    pub(super) fn begin(&self, hitch: Hitch, draws: &Draws) -> Option<Duration> {
        let longest = *self.longest.borrow().get(hitch.name)?;
        self.begun.borrow_mut().push_back(hitch);
        Some(draws.delay(longest))
    }

    pub(super) fn take(&self) -> Option<Hitch> {
        self.begun.borrow_mut().pop_front()
    }

    pub(super) fn has_any(&self) -> bool {
        !self.begun.borrow().is_empty()
    }
}
