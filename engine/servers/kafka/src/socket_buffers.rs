//! Sizes the kernel's buffers of Kafka connections under a memory limit, because a control group is charged for them.
//!
//! Half of the shard's budget is divided evenly among the connections that it may have. The other half goes to those that are
//! open: each takes a fixed part of what is left, so a few connections have large buffers, and many do not exceed the budget.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The smallest buffer. `config::budgets` counts it for each of `max.connections`.
const MIN_LEN: usize = 32 << 10;

/// A connection whose buffer may be this large keeps the kernel's automatic tuning, which seldom goes further.
const AUTOMATIC_LEN: usize = 4 << 20;

/// The part of the remaining bytes that a new connection takes, as a divisor.
const DIVISOR: usize = 32;

/// The bytes that the connections accepted by one shard have taken.
#[derive(Default)]
pub(super) struct SocketBuffers(Arc<AtomicUsize>);

/// The share of one connection. It is released on drop, on any shard.
pub(super) struct BufferShare {
    pool: Arc<AtomicUsize>,
    reserved: usize,
    /// The size of the connection's buffers; `None` leaves it to the kernel.
    pub(super) len: Option<usize>,
}

impl SocketBuffers {
    /// Allocates the share of a new connection, on a shard with `budget` bytes for up to
    /// `connections`.
    pub(super) fn share(&self, budget: usize, connections: usize) -> BufferShare {
        let base_share = MIN_LEN + budget / 2 / connections.max(1);
        let available = (budget / 2).saturating_sub(self.0.load(Ordering::Relaxed));
        let reserved = (available / DIVISOR).min(AUTOMATIC_LEN.saturating_sub(base_share));
        self.0.fetch_add(reserved, Ordering::Relaxed);
        BufferShare {
            pool: Arc::clone(&self.0),
            reserved,
            len: Some(base_share + reserved).filter(|len| *len < AUTOMATIC_LEN),
        }
    }
}

impl Drop for BufferShare {
    fn drop(&mut self) {
        self.pool.fetch_sub(self.reserved, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_buffers_together_stay_within_the_budget_and_are_returned() {
        let (buffers, budget, connections) = (SocketBuffers::default(), 6 << 20, 500);
        let share = || buffers.share(budget, connections);
        let shares: Vec<_> = (0..connections).map(|_| share()).collect();
        let total: usize = shares.iter().filter_map(|share| share.len).sum();
        assert!(total <= budget + connections * MIN_LEN);
        let first = shares[0].len;
        assert!(first > Some(128 << 10));
        drop(shares);
        assert_eq!(share().len, first);
    }

    #[test]
    fn a_large_budget_leaves_buffers_to_the_kernel() {
        assert_eq!(SocketBuffers::default().share(1 << 30, 1000).len, None);
    }
}
