//! Wakes several sleeping shards with one system call, by writing to their doorbells through the ring.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use io_uring::{opcode, types};

use super::{Ring, WAKE_UP};
use crate::doorbell::Doorbell;
use crate::shard_runtime::{Backend, existing};

static INCREMENT: [u8; 8] = 1u64.to_ne_bytes();

/// The doorbells that a shard signals through its ring.
#[derive(Default)]
pub(super) struct WakeUps {
    is_collecting: Cell<bool>,
    collected: RefCell<Vec<Arc<Doorbell>>>,
    /// Keeps the descriptors open until all writes have completed.
    submitted: RefCell<Vec<Arc<Doorbell>>>,
    in_flight: Cell<usize>,
}

/// Runs `wake`. On io_uring, the sleeping shards whose tasks it wakes through [`crate::across`] are
/// woken when it returns, with one system call. `wake` must not wait for them.
pub fn wake_batch(wake: impl FnOnce()) {
    let runtime = existing();
    match runtime.as_ref().map(|runtime| &runtime.backend) {
        Some(Backend::Uring(ring)) => {
            let was_collecting = ring.wake_ups.is_collecting.replace(true);
            wake();
            ring.wake_ups.is_collecting.set(was_collecting);
            ring.wake_ups.submit(ring);
        }
        _ => wake(),
    }
}

impl WakeUps {
    pub(super) fn signal(&self, doorbell: Arc<Doorbell>) {
        match self.is_collecting.get() {
            true => self.collected.borrow_mut().push(doorbell),
            false => doorbell.signal(),
        }
    }

    /// Records the result of a write. After a failure all doorbells are signalled directly, because a
    /// spurious signal is harmless.
    pub(super) fn complete(&self, result: i32) {
        let mut submitted = self.submitted.borrow_mut();
        if result < 0 {
            submitted.iter().for_each(|doorbell| doorbell.signal());
        }
        self.in_flight.set(self.in_flight.get() - 1);
        if self.in_flight.get() == 0 {
            submitted.clear();
        }
    }

    fn submit(&self, ring: &Ring) {
        let mut collected = self.collected.borrow_mut();
        if collected.len() < 2 {
            return collected.drain(..).for_each(|doorbell| doorbell.signal());
        }
        for doorbell in &*collected {
            let write = opcode::Write::new(types::Fd(doorbell.descriptor()), INCREMENT.as_ptr(), 8);
            ring.push(&write.build().user_data(WAKE_UP));
        }
        self.in_flight.set(self.in_flight.get() + collected.len());
        self.submitted.borrow_mut().append(&mut collected);
        ring.submit();
    }
}
