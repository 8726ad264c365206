//! Checks what the consumers of one group observe. It tracks each record separately, and shares no
//! code with the state machine.
//!
//! - (a) Within a leader epoch, no record has two holders.
//! - (b) After a confirmed ACCEPT or REJECT, no leader of that or a later epoch delivers the record.
//! - (c) In the end, each record is accepted, has a dead letter, or was deleted.
//! - (d) Within a leader epoch, delivery counts rise by one.
//! - (e) The confirmed start offset never decreases, except through a reset or a lost log.
//! - A released record is not delivered before its backoff has ended.
//!
//! Delayed delivery is checked in `millrace-delays`, and together with these rules in `millrace-sim`.

use std::collections::BTreeMap;

use millrace_queues::{AcknowledgeType, Holder, Settings};

/// The violated rule.
pub(crate) type CheckResult = Result<(), &'static str>;

pub(crate) fn require(condition: bool, rule: &'static str) -> CheckResult {
    condition.then_some(()).ok_or(rule)
}

#[derive(Default)]
struct Record {
    /// The latest delivery in each leader epoch.
    deliveries: BTreeMap<u32, Delivery>,
    /// From which leader epoch on, and until when, confirmations forbid a delivery.
    guarantees: Vec<(u32, i64)>,
    is_accepted: bool,
    may_be_dead: bool,
    has_dead_letter: bool,
}

struct Delivery {
    holder: Holder,
    locked_until: i64,
    count: u16,
}

/// The leader epoch and the time of an observation.
#[derive(Clone, Copy)]
pub(crate) struct ObservationTime {
    pub(crate) epoch: u32,
    pub(crate) now: i64,
}

/// The observations of one state epoch. Records are identified by a number that is never reused.
pub(crate) struct Checker {
    settings: Settings,
    records: BTreeMap<u64, Record>,
    confirmed_start: u64,
}

impl Checker {
    pub(crate) fn new(settings: Settings) -> Self {
        Self {
            settings,
            records: BTreeMap::new(),
            confirmed_start: 0,
        }
    }

    pub(crate) fn record_delivery(
        &mut self,
        at: ObservationTime,
        id: u64,
        holder: &Holder,
        count: u16,
    ) -> CheckResult {
        let record = self.records.entry(id).or_default();
        for &(_, until) in record.guarantees.iter().filter(|it| it.0 <= at.epoch) {
            require(until < i64::MAX, "(b) delivered after a confirmed verdict")?;
            require(until <= at.now, "delivered during its backoff")?;
        }
        record.may_be_dead |= count == self.settings.delivery_limit;
        let locked_until = at.now + i64::from(self.settings.lock_ms);
        let delivery = Delivery {
            holder: holder.clone(),
            locked_until,
            count,
        };
        if let Some(previous) = record.deliveries.insert(at.epoch, delivery) {
            require(previous.locked_until <= at.now, "(a) two holders")?;
            require(
                count == previous.count + 1,
                "(d) the count did not rise by one",
            )?;
        }
        require(
            count <= self.settings.delivery_limit,
            "(d) too many deliveries",
        )
    }

    pub(crate) fn holds_lock(&self, at: ObservationTime, id: u64, member: &str) -> bool {
        let delivery = self
            .records
            .get(&id)
            .and_then(|it| it.deliveries.get(&at.epoch));
        delivery.is_some_and(|it| *it.holder.member == *member && at.now < it.locked_until)
    }

    /// Records an acknowledgement. Returns until when its confirmation forbids a delivery.
    pub(crate) fn record_acknowledgement(
        &mut self,
        at: ObservationTime,
        id: u64,
        kind: AcknowledgeType,
    ) -> i64 {
        let record = self.records.get_mut(&id).unwrap();
        let delivery = record.deliveries.get_mut(&at.epoch).unwrap();
        delivery.locked_until = 0;
        match kind {
            AcknowledgeType::Accept | AcknowledgeType::Gap => record.is_accepted = true,
            AcknowledgeType::Reject => record.may_be_dead = true,
            AcknowledgeType::Release => {
                let wait = self.settings.backoff_ms << (delivery.count - 1);
                return at.now + wait.min(self.settings.backoff_max_ms) as i64;
            }
            AcknowledgeType::Renew => {
                delivery.locked_until = at.now + i64::from(self.settings.lock_ms);
                return 0;
            }
        }
        i64::MAX
    }

    pub(crate) fn record_confirmation(
        &mut self,
        epoch: u32,
        guarantees: &[(u64, i64)],
        start: u64,
    ) {
        for &(id, until) in guarantees {
            self.records
                .entry(id)
                .or_default()
                .guarantees
                .push((epoch, until));
        }
        self.confirmed_start = self.confirmed_start.max(start);
    }

    pub(crate) fn session_ended(&mut self, epoch: u32, holder: &Holder) {
        let deliveries = self
            .records
            .values_mut()
            .filter_map(|it| it.deliveries.get_mut(&epoch));
        deliveries
            .filter(|it| it.holder == *holder)
            .for_each(|it| it.locked_until = 0);
    }

    pub(crate) fn record_dead_letter(&mut self, id: u64) -> CheckResult {
        let record = self.records.entry(id).or_default();
        record.has_dead_letter = true;
        require(record.may_be_dead, "(c) a dead letter for a live record")
    }

    /// The partition has lost its records from `offset` on.
    pub(crate) fn records_lost(&mut self, offset: u64) {
        self.confirmed_start = self.confirmed_start.min(offset);
    }

    /// An unclean election has lost committed share state, which voids the confirmations.
    pub(crate) fn state_lost(&mut self) {
        self.confirmed_start = 0;
        self.records
            .values_mut()
            .for_each(|it| it.guarantees.clear());
    }

    pub(crate) fn check_start(&self, start: u64) -> CheckResult {
        require(
            start >= self.confirmed_start,
            "(e) the start offset went back",
        )
    }

    pub(crate) fn check_finished(&self, id: u64) -> CheckResult {
        let is_dead =
            |it: &Record| it.has_dead_letter || it.may_be_dead && !self.settings.has_dead_letters;
        let is_finished = self
            .records
            .get(&id)
            .is_some_and(|it| it.is_accepted || is_dead(it));
        require(is_finished, "(c) a record was lost")
    }
}
