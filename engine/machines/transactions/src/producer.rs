//! Producer ids and epochs, and the allocation of new ids.

use millrace_model::{ProducerEpoch, ProducerId};

use crate::Effect;

/// The highest epoch given to a client. The one above is reserved, so that the id's last holder can
/// still be fenced.
const LAST_EPOCH: i16 = i16::MAX - 1;

/// More ids are requested when only this many remain. If they run out, clients must retry.
const REFILL_THRESHOLD: u32 = 100;

/// A producer id and epoch. For one id, a higher epoch fences the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Producer {
    /// The producer id.
    pub id: ProducerId,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
}

impl Producer {
    /// The value that means "no producer" in requests.
    pub const NONE: Self = Self {
        id: ProducerId::NONE,
        epoch: ProducerEpoch(-1),
    };

    /// Returns the producer with this id at epoch 0.
    pub(crate) const fn first(id: ProducerId) -> Self {
        let epoch = ProducerEpoch(0);
        Self { id, epoch }
    }

    /// Returns the same id with the next epoch. An epoch above [`LAST_EPOCH`] only fences and is
    /// never used to write.
    pub(crate) const fn next(self) -> Self {
        let epoch = ProducerEpoch(self.epoch.0.saturating_add(1));
        Self { id: self.id, epoch }
    }

    /// Returns whether no higher epoch of this id may be given to a client.
    pub(crate) const fn is_exhausted(self) -> bool {
        self.epoch.0 >= LAST_EPOCH
    }

    /// Returns whether the epoch may be given to a client.
    pub(crate) const fn is_assignable(self) -> bool {
        self.epoch.0 <= LAST_EPOCH
    }
}

/// The block of producer ids that this coordinator may issue, and the state of its refill.
#[derive(Debug, Default)]
pub(crate) struct ProducerIds {
    next: i64,
    remaining: u32,
    /// A transactional ID with a lower producer ID gets a new one when it is initialized.
    pub(crate) lowest: i64,
    needs_refill: bool,
    is_requested: bool,
}

impl ProducerIds {
    /// Returns an unused id, or `None` if the block is empty.
    pub(crate) fn take(&mut self) -> Option<ProducerId> {
        self.needs_refill |= self.remaining <= REFILL_THRESHOLD;
        self.remaining = self.remaining.checked_sub(1)?;
        let id = ProducerId(self.next);
        self.next += 1;
        Some(id)
    }

    /// Marks a refill as needed.
    pub(crate) const fn mark_refill_needed(&mut self) {
        self.needs_refill = true;
    }

    /// Installs a new block. The rest of the old block is discarded, because ids are plentiful.
    pub(crate) const fn refill(&mut self, first: ProducerId, count: u32) {
        self.is_requested = false;
        if count > 0 {
            (self.next, self.remaining) = (first.0, count);
        }
    }

    /// Discards the block if it starts below `lowest`.
    pub(crate) const fn skip_below(&mut self, lowest: ProducerId) {
        self.lowest = lowest.0;
        if self.next < lowest.0 {
            self.remaining = 0;
        }
    }

    /// Requests a refill if one is needed and none is pending.
    pub(crate) fn request_refill(&mut self, effects: &mut Vec<Effect>) {
        if self.needs_refill && !self.is_requested {
            (self.needs_refill, self.is_requested) = (false, true);
            effects.push(Effect::AllocateProducerIds);
        }
    }
}
