//! Decides which background operation starts next, and when. Performs no I/O.
//!
//! An operation starts if it fits in the [window](super::window). One that is larger than the window
//! runs alone, and is followed by a pause that brings the mean down to the window. The class that
//! has had the least for its weight goes first.
//!
//! **Invariant:** every class gets its minimum rate regardless of the window, so neither producers
//! nor an operation that hangs can starve it.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use super::IoClass;
use super::window::{Window, WriteRates, WriteTotals};

const MIB: f64 = 1024.0 * 1024.0;

/// An operation counts as this many bytes more than it transfers. Cloud volumes have about this
/// much bandwidth for each operation of their budget.
pub(super) const OPERATION_BYTES: u64 = 32 << 10;

/// A class saves up this much of its minimum rate, so that occasional reads never wait.
const MAX_ALLOWANCE: f64 = MIB;

/// The factors by which background I/O may lengthen the producers' mean wait for the device.
/// `None` exempts that work from scheduling.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MaxSlowdowns {
    /// For [`IoClass::CatchUp`].
    pub catch_up: Option<NonZeroU32>,
    /// For all other classes.
    pub background: Option<NonZeroU32>,
}

impl MaxSlowdowns {
    pub(super) fn of(self, class: IoClass) -> Option<NonZeroU32> {
        match class {
            IoClass::Urgent => None,
            IoClass::CatchUp => self.catch_up,
            _ => self.background,
        }
    }
}

/// An operation that waits or runs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket {
    class: IoClass,
    number: u64,
    cost: u64,
}

/// The background operations of one device. `W` wakes one that waits.
#[derive(Debug)]
pub(super) struct Admission<W> {
    window: Window,
    classes: [ClassQueue<W>; IoClass::BACKGROUND.len()],
    next_number: u64,
    in_flight: u64,
    /// The end of the pause after an operation that was larger than the window.
    not_before: Instant,
    updated_at: Instant,
    /// The `served` of the class that started an operation last, from which an idle class resumes.
    served: u64,
}

#[derive(Debug)]
struct ClassQueue<W> {
    /// The cost of each waiting operation, by its number.
    waiting: BTreeMap<u64, (u64, Option<W>)>,
    /// The cost of its operations so far, divided by its weight.
    served: u64,
    /// The bytes that its minimum rate allows now. An operation may overdraw it.
    allowance: f64,
    max_slowdown: u32,
}

/// Returns a class's share when all classes wait. Those that clients notice get more.
const fn weight(class: IoClass) -> u64 {
    match class {
        IoClass::Read | IoClass::CatchUp | IoClass::Destage | IoClass::Urgent => 4,
        IoClass::Compaction | IoClass::Move | IoClass::Upload => 2,
        IoClass::Scrub => 1,
    }
}

/// Returns the bytes per second that a class gets in any case. Work that follows the end of a log
/// must be faster than the producers, or it would never finish.
fn min_rate(class: IoClass, written: WriteRates) -> f64 {
    match class {
        IoClass::CatchUp => 16.0 * MIB + 2.0 * written.all,
        IoClass::Destage => 8.0 * MIB + 2.0 * written.all,
        IoClass::Move | IoClass::Upload => 4.0 * MIB + 1.25 * written.all,
        // A pass reads each new byte twice, and writes it at most once.
        IoClass::Compaction => 4.0 * MIB + 3.0 * written.compactable,
        IoClass::Read => 8.0 * MIB,
        _ => 4.0 * MIB,
    }
}

impl<W: Clone> Admission<W> {
    pub(super) fn new(now: Instant, totals: WriteTotals) -> Self {
        Self {
            window: Window::new(now, totals),
            classes: IoClass::BACKGROUND.map(|_| ClassQueue {
                waiting: BTreeMap::new(),
                served: 0,
                allowance: MAX_ALLOWANCE,
                max_slowdown: u32::MAX,
            }),
            next_number: 0,
            in_flight: 0,
            not_before: now,
            updated_at: now,
            served: 0,
        }
    }

    /// Advances the clock. The shards' readings of it may arrive out of order.
    pub(super) fn advance(&mut self, now: Instant, totals: impl FnOnce() -> WriteTotals) {
        let now = now.max(self.updated_at);
        self.window.update(now, totals);
        let seconds = (now - std::mem::replace(&mut self.updated_at, now)).as_secs_f64();
        for (class, queue) in IoClass::BACKGROUND.into_iter().zip(&mut self.classes) {
            let earned = seconds * min_rate(class, self.window.write_rates());
            queue.allowance = (queue.allowance + earned).min(MAX_ALLOWANCE);
        }
    }

    /// Starts an operation of `cost` bytes if it may, and otherwise queues it.
    pub(super) fn request(&mut self, class: IoClass, cost: u64, max_slowdown: u32) -> Ticket {
        let number = self.next_number;
        self.next_number += 1;
        let queue = &mut self.classes[class as usize];
        queue.max_slowdown = max_slowdown;
        if queue.waiting.is_empty() {
            queue.served = queue.served.max(self.served);
        }
        let is_first = queue.waiting.is_empty() && queue.allowance >= 0.0;
        if is_first || self.heads().next().is_none() && self.fits(cost) {
            self.start(class, cost);
        } else {
            let waiting = &mut self.classes[class as usize].waiting;
            waiting.insert(number, (cost, None));
        }
        Ticket {
            class,
            number,
            cost,
        }
    }

    /// Starts the waiting operations that may start, and adds them to `woken`.
    pub(super) fn dispatch(&mut self, woken: &mut Vec<W>) {
        while let Some(class) = self.next_class() {
            let waiting = &mut self.classes[class as usize].waiting;
            let (_, (cost, waker)) = waiting.pop_first().expect("the class has an operation");
            woken.extend(waker);
            self.start(class, cost);
        }
        let has_waiters = self.heads().next().is_some();
        self.window.usage.has_waited |= has_waiters;
    }

    /// Returns `None` if the operation has started. Otherwise registers its waker, and returns the
    /// time at which it must call [`Admission::dispatch`], unless it is woken earlier.
    pub(super) fn wait(&mut self, ticket: Ticket, waker: &W) -> Option<Instant> {
        let queue = &mut self.classes[ticket.class as usize];
        queue.waiting.get_mut(&ticket.number)?.1 = Some(waker.clone());
        let is_head = queue.waiting.keys().next() == Some(&ticket.number);
        let mut until = self.window.check_at();
        if is_head {
            let rate = min_rate(ticket.class, self.window.write_rates());
            // One byte more makes up for rounding.
            let deficit = Duration::from_secs_f64((1.0 - queue.allowance).max(1.0) / rate);
            until = until.min(self.updated_at + deficit);
            if self.not_before > self.updated_at {
                until = until.min(self.not_before);
            }
        }
        Some(until)
    }

    /// Ends an operation that took `duration`, or withdraws one that has not started.
    pub(super) fn finish(&mut self, ticket: Ticket, duration: Duration, woken: &mut Vec<W>) {
        let waiting = &mut self.classes[ticket.class as usize].waiting;
        if waiting.remove(&ticket.number).is_none() {
            // No minimum rate has started this much.
            self.window.usage.exceeds_minimum |= self.in_flight as f64 > 4.0 * MAX_ALLOWANCE;
            self.in_flight -= ticket.cost;
            let pauses = ticket.cost as f64 / self.window.bytes() - 1.0;
            if pauses > 0.0 && pauses.is_finite() {
                // The minimum rates end a longer pause anyway.
                let pause = (duration.as_secs_f64() * pauses).min(1.0);
                self.not_before = self.updated_at + Duration::from_secs_f64(pause);
            }
        }
        self.dispatch(woken);
        if self.in_flight == 0 {
            // No further completion will call `dispatch`, so the next operations need timers.
            let heads = self.classes.iter().map(|it| it.waiting.values().next());
            woken.extend(heads.filter_map(|head| head?.1.clone()));
        }
    }

    /// Returns the class and the cost of each class's first waiting operation.
    fn heads(&self) -> impl Iterator<Item = (IoClass, u64)> {
        let classes = IoClass::BACKGROUND.into_iter().zip(&self.classes);
        classes.filter_map(|(class, queue)| Some((class, queue.waiting.values().next()?.0)))
    }

    fn next_class(&self) -> Option<IoClass> {
        let queue = |class: IoClass| &self.classes[class as usize];
        let allowed = self.heads().find(|it| queue(it.0).allowance >= 0.0);
        let fairest = self.heads().min_by_key(|it| queue(it.0).served);
        let next = allowed.or(fairest.filter(|(_, cost)| self.fits(*cost)));
        next.map(|(class, _)| class)
    }

    fn fits(&self, cost: u64) -> bool {
        let window = self.window.bytes();
        let is_alone = self.in_flight == 0 && window > 0.0;
        let is_paused = self.updated_at < self.not_before && window.is_finite();
        !is_paused && (is_alone || (self.in_flight + cost) as f64 <= window)
    }

    fn start(&mut self, class: IoClass, cost: u64) {
        let (queue, usage) = (&mut self.classes[class as usize], &mut self.window.usage);
        self.in_flight += cost;
        usage.exceeds_minimum |= queue.allowance < 0.0;
        usage.peak_bytes = usage.peak_bytes.max(self.in_flight);
        usage.max_slowdown = Some(
            queue
                .max_slowdown
                .min(usage.max_slowdown.unwrap_or(u32::MAX)),
        );
        // Work beyond the minimum rate is not owed later.
        queue.allowance = queue.allowance.max(0.0) - cost as f64;
        self.served = queue.served;
        queue.served += cost / weight(class);
    }
}
