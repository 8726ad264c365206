//! Lends the host's free memory to the read caches, so that recently written and read data stays in
//! memory until other processes need it.
//!
//! A dedicated thread reads the free memory from the kernel ([`Kernel`]), divides it among the
//! shards ([`shares`]), and prefaults new memory so that no shard waits for page faults. It sleeps
//! until a shard evicts data for lack of room, and it has no timer while no shard has extra memory.
//!
//! A shard's base memory is `shard.tail.bytes` and `shard.cache.bytes`. A cache with an explicit
//! size does not grow.

mod shares;

use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use flume::RecvTimeoutError;
use millrace_config::checks::kernel::{Kernel, LimitSource};
use millrace_config::config::{Config, MemorySize};
use millrace_config::placement::ShardPlacement;
use millrace_net::TimeSlice;
use millrace_runtime::affinity;
use millrace_services::ShardServices;
use millrace_shard::metrics::{Counter, Gauge, thread_time};
use millrace_shard::shard::Shard;
use millrace_shard::shard::mesh::Message;
use millrace_storage::ReaderMemory as Limits;

use crate::device_memory::{self, PrefaultedChunk};
use shares::{Order, ReturnReason, STEP, Shares};

/// The share of the extra memory that the read cache may use, as a divisor. The tail uses whatever
/// the read cache does not.
const CACHE_DIVISOR: u64 = 4;

/// The assumed CPU cost of a [`STEP`] until one has been measured.
const INITIAL_COST: Duration = Duration::from_millis(20);

/// A handle to the thread that distributes memory. Dropping it stops the thread.
#[derive(Debug)]
pub(crate) struct ReaderMemory(flume::Sender<Event>);

enum Event {
    /// A shard has evicted pages for lack of room.
    Shortage {
        shard: usize,
        /// The shard's total number of cache misses.
        misses: u64,
        /// Whether the shard needs new chunks for its next large buffers.
        needs_chunks: bool,
    },
    Stop,
}

/// A shard's base cache sizes, and whether each may grow.
#[derive(Clone, Copy, Debug)]
struct BaseCacheSizes {
    tail: MemorySize,
    cache: MemorySize,
}

impl ReaderMemory {
    /// Starts distributing memory among the shards with these inboxes and placements. Returns
    /// `None` if the configuration allows no growth.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(crate) fn start(
        config: &Config,
        inboxes: &[flume::Sender<Message>],
        placements: Vec<ShardPlacement>,
    ) -> io::Result<Option<Self>> {
        let base = BaseCacheSizes {
            tail: config.shard_tail_bytes,
            cache: config.shard_cache_bytes,
        };
        let max = match config.reader_memory_bytes {
            MemorySize::Auto | MemorySize::AutoWithMinimum(_) => u64::MAX,
            MemorySize::Bytes(bytes) => bytes.0,
        };
        let may_grow = base.tail.is_auto() || base.cache.is_auto();
        if max < STEP || !may_grow {
            return Ok(None);
        }
        let (sender, events) = flume::unbounded();
        for (shard, inbox) in inboxes.iter().enumerate() {
            // Ignoring the error is safe: the broker stops if a shard has exited.
            let _ = inbox.send(listen(shard, sender.clone()));
        }
        let inboxes = inboxes.to_vec();
        let shares = Shares::new(inboxes.len(), max);
        let kernel = Kernel::current();
        let thread = std::thread::Builder::new().name("reader-memory".to_owned());
        // The thread is not joined: it exits promptly and borrows nothing from the broker.
        thread.spawn(move || distribute(shares, &kernel, base, &events, &inboxes, &placements))?;
        Ok(Some(Self(sender)))
    }
}

impl Drop for ReaderMemory {
    fn drop(&mut self) {
        // The send fails only if the thread has already exited.
        let _ = self.0.send(Event::Stop);
    }
}

/// Returns a message that makes a shard report when it lacks reader memory.
fn listen(shard: usize, sender: flume::Sender<Event>) -> Message {
    Message::Work(Box::new(move |owner: &Rc<Shard>| {
        let (metrics, weak) = (owner.metrics().clone(), Rc::downgrade(owner));
        owner
            .directories()
            .storage()
            .on_memory_pressure(Rc::new(move || {
                let remote_misses = weak
                    .upgrade()
                    .map_or(0, |it| it.tiering().remote_read_stats().misses);
                let shortage = Event::Shortage {
                    shard,
                    misses: metrics.counter(Counter::CacheMisses) + remote_misses,
                    needs_chunks: device_memory::needs_chunks(),
                };
                // The receiver is gone during shutdown.
                let _ = sender.send(shortage);
            }));
    }))
}

fn distribute(
    mut shares: Shares,
    kernel: &Kernel,
    base: BaseCacheSizes,
    events: &flume::Receiver<Event>,
    inboxes: &[flume::Sender<Message>],
    placements: &[ShardPlacement],
) {
    let mut lacks_chunks = vec![false; inboxes.len()];
    let mut cost = INITIAL_COST;
    loop {
        let event = match shares.poll_delay(Instant::now()) {
            Some(pause) => events.recv_timeout(pause),
            None => events.recv().map_err(|_| RecvTimeoutError::Disconnected),
        };
        match event {
            Ok(Event::Shortage {
                shard,
                misses,
                needs_chunks: shard_needs_chunks,
            }) => {
                shares.record_shortage(Instant::now(), shard, misses);
                lacks_chunks[shard] = shard_needs_chunks;
            }
            Err(RecvTimeoutError::Timeout) => {}
            Ok(Event::Stop) | Err(RecvTimeoutError::Disconnected) => return,
        }
        let notify = |order: Order, chunks| {
            tracing::debug!(?order, "memory for readers");
            // This blocks while the shard's inbox is full, when the shard could not apply a change
            // anyway. If the shard has exited, the broker stops.
            let _ = inboxes[order.shard].send(execute(order, chunks, base));
        };
        for order in shares.handle_sample(
            Instant::now(),
            kernel.available_memory(),
            kernel.memory_stall_time(),
        ) {
            notify(order, Vec::new());
        }
        if let Some(shard) = shares.next(Instant::now()) {
            let mut chunks = Vec::new();
            // A shard that uses only small buffers faults in its own memory. That costs as much, so
            // it grows no faster.
            if lacks_chunks[shard] {
                let before = thread_time();
                chunks = prefault_chunks(STEP, &placements[shard]);
                cost = thread_time().saturating_sub(before);
            }
            notify(shares.grow(Instant::now(), shard, cost), chunks);
        }
    }
}

/// Allocates prefaulted chunks on a shard's NUMA node, by moving this thread there.
fn prefault_chunks(bytes: u64, shard: &ShardPlacement) -> Vec<PrefaultedChunk> {
    // If that fails, the memory is only slower.
    let _ = affinity::restrict(shard.worker_cpus.as_slice());
    let chunks = bytes / PrefaultedChunk::LEN as u64;
    (0..chunks).map_while(|_| PrefaultedChunk::new()).collect()
}

/// Returns the message that applies an order on a shard.
fn execute(order: Order, chunks: Vec<PrefaultedChunk>, base: BaseCacheSizes) -> Message {
    Message::Work(Box::new(move |shard: &Rc<Shard>| {
        device_memory::add_prefaulted(chunks);
        shard.metrics().set(Gauge::ReaderMemory, order.bytes);
        let limits = base.limits_with(order.bytes);
        let Some((bytes, reason)) = order.returned else {
            return shard.directories().storage().set_reader_memory(limits);
        };
        shard.metrics().add(counter(reason), bytes);
        device_memory::release_prefaulted();
        // When all extra memory is returned, briefly drop the limits further so that idle logs
        // release their pages too.
        let returns_all = order.bytes == 0;
        let interim_limits = if returns_all {
            base.min_limits()
        } else {
            limits
        };
        shard
            .directories()
            .storage()
            .set_reader_memory(interim_limits);
        let trimming = Rc::clone(shard);
        shard.spawn(async move {
            let mut time_slice = TimeSlice::default();
            while trimming.directories().storage().trim() {
                time_slice.proceed().await;
            }
            if returns_all {
                trimming.directories().storage().set_reader_memory(limits);
            }
        });
    }))
}

impl BaseCacheSizes {
    /// Returns the smallest limits: the explicit sizes, and zero for `auto`.
    fn min_limits(self) -> Limits {
        let explicit_size = |size: MemorySize| match size {
            MemorySize::Auto | MemorySize::AutoWithMinimum(_) => 0,
            MemorySize::Bytes(bytes) => bytes.as_usize(),
        };
        Limits {
            tail_bytes: explicit_size(self.tail),
            read_cache_bytes: explicit_size(self.cache),
        }
    }

    /// Returns the limits of a shard that has `extra` extra bytes.
    fn limits_with(self, extra: u64) -> Limits {
        let sum = |size: MemorySize, extra: u64| {
            let extra = match size {
                MemorySize::Auto | MemorySize::AutoWithMinimum(_) => extra,
                MemorySize::Bytes(_) => 0,
            };
            usize::try_from(size.min_bytes().0.saturating_add(extra)).unwrap_or(usize::MAX)
        };
        let for_cache = match self.tail {
            MemorySize::Auto | MemorySize::AutoWithMinimum(_) => extra / CACHE_DIVISOR,
            MemorySize::Bytes(_) => extra,
        };
        Limits {
            tail_bytes: sum(self.tail, extra),
            read_cache_bytes: sum(self.cache, for_cache),
        }
    }
}

const fn counter(reason: ReturnReason) -> Counter {
    match reason {
        ReturnReason::LowMemory(LimitSource::Host) => Counter::ReaderMemoryForMachine,
        ReturnReason::LowMemory(LimitSource::Cgroup) => Counter::ReaderMemoryForGroup,
        ReturnReason::Pressure => Counter::ReaderMemoryForPressure,
        ReturnReason::Idle => Counter::ReaderMemoryIdle,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millrace_config::config::ByteSize;

    #[test]
    fn explicit_sizes_are_not_changed() {
        const MIB: usize = 1 << 20;
        let set = MemorySize::Bytes(ByteSize(5 << 20));
        let limits = |tail, cache| {
            let limits = BaseCacheSizes { tail, cache }.limits_with(400 << 20);
            (limits.tail_bytes / MIB, limits.read_cache_bytes / MIB)
        };
        assert_eq!(limits(MemorySize::Auto, MemorySize::Auto), (432, 132));
        assert_eq!(limits(MemorySize::Auto, set), (432, 5));
        assert_eq!(limits(set, MemorySize::Auto), (5, 432));
    }
}
