//! Divides the free space of a response among partitions before they are read. Does no I/O.
//!
//! **Invariant:** the grants of a round, read concurrently, return no more than the free space,
//! unless the response consists of one larger batch.

use millrace_storage::Backlog;

/// The free space of a response.
#[derive(Clone, Copy, Debug)]
pub(super) struct Space {
    pub(super) bytes: usize,
    /// Whether the first batch is returned even if it exceeds the limits.
    pub(super) at_least_one: bool,
    /// Whether the response has no records or less than `min_bytes`.
    pub(super) needs_more: bool,
}

/// A partition with records that the response does not have.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    /// Its slot in the subscription.
    pub(super) at: usize,
    /// What is left of its `partition_max_bytes`.
    pub(super) max_bytes: usize,
    pub(super) backlog: Backlog,
}

/// The limits for one read of a partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Grant {
    pub(super) at: usize,
    pub(super) max_bytes: usize,
    pub(super) at_least_one: bool,
}

impl Candidate {
    fn min_read(&self) -> usize {
        self.backlog.min_read.max(1)
    }

    /// Returns the bytes that it can use. A read from the device is short, so it gets more only out
    /// of its `equal_share` of the space.
    fn demand(&self, equal_share: usize) -> usize {
        let usable = self.backlog.max_read().max(equal_share);
        let len = self.backlog.len.min(usable);
        len.max(self.min_read()).min(self.max_bytes)
    }

    /// Returns whether this limit would leave part of a block from the device unused.
    fn splits_block(&self, limit: usize) -> bool {
        self.backlog.needs_device && self.backlog.max_first.is_none_or(|block| limit < block)
    }
}

/// Returns the reads of the next round. The candidates are in serving order.
pub(super) fn divide(space: Space, candidates: &[Candidate]) -> Vec<Grant> {
    let (mut grants, mut remaining) = (Vec::new(), space.bytes);
    for candidate in candidates {
        let demand = candidate.demand(space.bytes / candidates.len());
        let grant = Grant {
            at: candidate.at,
            max_bytes: demand.min(remaining),
            at_least_one: space.at_least_one && grants.is_empty(),
        };
        let is_needed = space.needs_more && grants.is_empty();
        let is_short = grant.max_bytes < demand;
        if grant.at_least_one {
            let first = candidate.backlog.max_first.unwrap_or(usize::MAX);
            remaining = remaining.saturating_sub(first.max(grant.max_bytes));
        } else if grant.max_bytes < candidate.min_read() {
            // With `at_least_one`, it becomes the first if the earlier reads return nothing.
            match space.at_least_one || is_short && !is_needed {
                true => break,
                false => continue,
            }
        } else if is_short && !is_needed && candidate.splits_block(remaining) {
            break;
        } else {
            remaining -= grant.max_bytes;
        }
        grants.push(grant);
    }
    grants
}
