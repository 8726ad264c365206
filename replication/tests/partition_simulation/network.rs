//! A network that delays, loses, duplicates and reorders messages, and has one-way partitions.

use std::collections::{BTreeMap, BTreeSet};

/// A broker's number, or [`CONTROLLER`].
pub(crate) type Address = u32;

/// The controller's address.
pub(crate) const CONTROLLER: Address = u32::MAX;

/// The current network conditions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NetworkConditions {
    pub(crate) max_delay_ms: i64,
    /// The loss rate per thousand messages.
    pub(crate) loss: u32,
    pub(crate) duplicate: u32,
    pub(crate) reorder: u32,
}

/// A quiet network.
pub(crate) const QUIET: NetworkConditions = NetworkConditions {
    max_delay_ms: 3,
    loss: 0,
    duplicate: 0,
    reorder: 0,
};

#[derive(Debug)]
pub(crate) struct Network {
    random: fastrand::Rng,
    pub(crate) conditions: NetworkConditions,
    /// The blocked directions.
    pub(crate) cut_links: BTreeSet<(Address, Address)>,
    /// The arrival time of the last message in each direction.
    last_arrivals: BTreeMap<(Address, Address), i64>,
    pub(crate) lost: u64,
    pub(crate) duplicated: u64,
    pub(crate) reordered: u64,
}

impl Network {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            random: fastrand::Rng::with_seed(seed),
            conditions: QUIET,
            cut_links: BTreeSet::new(),
            last_arrivals: BTreeMap::new(),
            lost: 0,
            duplicated: 0,
            reordered: 0,
        }
    }

    /// Returns zero, one or two arrival times for a message that is sent now.
    pub(crate) fn arrivals(&mut self, from: Address, to: Address, now: i64) -> Vec<i64> {
        let conditions = self.conditions;
        if self.cut_links.contains(&(from, to)) || self.roll(conditions.loss) {
            self.lost += 1;
            return Vec::new();
        }
        let delay = self.random.i64(1..=conditions.max_delay_ms);
        let last = self.last_arrivals.entry((from, to)).or_insert(0);
        let mut at = now + delay;
        if self.random.u32(0..1000) < conditions.reorder {
            self.reordered += 1;
        } else {
            at = at.max(*last);
            *last = at;
        }
        let mut arrivals = vec![at];
        if self.roll(conditions.duplicate) {
            self.duplicated += 1;
            arrivals.push(at + self.random.i64(0..=conditions.max_delay_ms * 3));
        }
        arrivals
    }

    fn roll(&mut self, per_mille: u32) -> bool {
        self.random.u32(0..1000) < per_mille
    }
}
