//! Compares a shard per core with a pool of threads that lock the partitions.
//!
//! All four variants append the same records to the same number of partitions in memory, with one
//! pinned thread per core, so only the coordination differs. Each client has one request in flight.
//! `docs/engine/shards.md` explains the results. They need an optimized build and idle cores.
//!
//! ```sh
//! cargo run --release -p millrace-shard --example shards_or_locks [RECORDS_PER_CORE]
//! ```

mod support;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;
use std::time::Instant;

use millrace_latency::Latency;
use millrace_model::ShardId;
use millrace_runtime::wake_batch;
use millrace_shard::partition::nanos;
use millrace_shard::shard::mailbox::{Mailbox, Outbox};
use support::{Result, Setup, VALUE_LEN, histogram};

const PARTITIONS_PER_CORE: usize = 4;
const CLIENTS_PER_CORE: usize = 16;

/// The records that partitions held when they were dropped.
static STORED: AtomicUsize = AtomicUsize::new(0);

/// An append buffer that is overwritten instead of written to a disk. The alignment keeps two
/// partitions off the same cache line.
#[derive(Default)]
#[repr(align(128))]
struct Partition {
    slots: [Vec<u8>; 16],
    end: usize,
}

impl Partition {
    fn append(&mut self) {
        let slot = &mut self.slots[self.end % 16];
        slot.clear();
        slot.resize(VALUE_LEN, self.end as u8);
        std::hint::black_box(crc32c::crc32c(slot));
        self.end += 1;
    }
}

impl Drop for Partition {
    fn drop(&mut self) {
        STORED.fetch_add(self.end, Ordering::Relaxed);
    }
}

fn main() -> Result {
    let mut setup = Setup::new(2_000_000)?;
    setup.cpus.truncate(u8::MAX.into());
    let cores = setup.cpus.len();
    for (title, queues) in [("locks, one queue", 1), ("locks, own queues", cores)] {
        let clients = VecDeque::from(vec![Instant::now(); CLIENTS_PER_CORE * cores / queues]);
        let queues: Arc<[_]> = (0..queues).map(|_| Queue(clients.clone().into())).collect();
        let partitions = (0..PARTITIONS_PER_CORE * cores).map(|_| Mutex::default());
        let partitions: Arc<[_]> = partitions.collect();
        run(&setup, title, move |records, own| async move {
            pool_thread(records, &queues[own % queues.len()], &partitions)
        })?;
    }
    for (title, is_routed) in [("shards, forwarded", false), ("shards, routed", true)] {
        let mailboxes: Arc<[_]> = (0..cores).map(|_| Mailbox::default()).collect();
        run(&setup, title, move |records, own| {
            shard(records, own, is_routed, mailboxes)
        })?;
    }
    Ok(())
}

/// Runs `thread` on every core, and prints the latencies of all.
fn run<F: Future<Output = Latency> + 'static>(
    setup: &Setup,
    title: &str,
    thread: impl FnOnce(u64, usize) -> F + Clone + Send + 'static,
) -> Result {
    let (mut threads, mut total, started_at) = (Vec::new(), Latency::coarse(), Instant::now());
    for (own, thread) in std::iter::repeat_n(thread, setup.cpus.len()).enumerate() {
        let main_task = move |setup: Setup| async move { Ok(thread(setup.records, own).await) };
        threads.push(setup.start_shard(own, main_task)?);
    }
    for thread in threads {
        total.merge(&thread.join()?);
    }
    histogram::print(title, &total, started_at);
    let (stored, acknowledged) = (STORED.swap(0, Ordering::Relaxed), total.histogram.len());
    assert_eq!(stored as u64, acknowledged, "each record is stored once");
    Ok(())
}

/// The send times of the requests that wait for a thread.
#[repr(align(128))]
struct Queue(Mutex<VecDeque<Instant>>);

/// Any thread appends to any partition, under that partition's lock.
fn pool_thread(records: u64, queue: &Queue, partitions: &[Mutex<Partition>]) -> Latency {
    let mut latency = Latency::coarse();
    for _ in 0..records {
        let sent_at = lock(&queue.0).pop_front();
        let sent_at = sent_at.expect("there are more clients than threads");
        lock(&partitions[fastrand::usize(..partitions.len())]).append();
        let now = Instant::now();
        latency.record(nanos(now - sent_at), 1);
        lock(&queue.0).push_back(now);
    }
    latency
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no thread panics")
}

/// A message between shards.
enum Item {
    /// A request, with its send time and its client's shard.
    Append(Instant, usize),
    Complete(Instant),
    ShardIsDone,
}

/// Only the owner appends to a partition. Routed clients send each request straight to the owner, as
/// native clients do. Otherwise a request arrives on any shard, as it can from a Kafka client.
async fn shard(records: u64, own: usize, is_routed: bool, mail: Arc<[Mailbox<Item>]>) -> Latency {
    let mut partitions: [Partition; PARTITIONS_PER_CORE] = Default::default();
    let (mut outbox, mut items, mut local) = (Outbox::new(mail.len()), Vec::new(), Vec::new());
    let (mut latency, mut sent, mut shards_done) = (Latency::coarse(), 0, 0);
    let (mut idle_clients, mut now) = (CLIENTS_PER_CORE, Instant::now());
    let owners = if is_routed {
        own..own + 1
    } else {
        0..mail.len()
    };
    while shards_done < mail.len() {
        let mut post = |to: usize, item| {
            if to == own {
                return local.push(item);
            }
            outbox.push(ShardId(to as u8), item);
        };
        for item in items.drain(..) {
            match item {
                Item::Append(sent_at, client) => {
                    partitions[fastrand::usize(..PARTITIONS_PER_CORE)].append();
                    post(client, Item::Complete(sent_at));
                }
                Item::Complete(sent_at) => {
                    now = Instant::now();
                    latency.record(nanos(now - sent_at), 1);
                    idle_clients += 1;
                    if latency.histogram.len() == records {
                        (0..mail.len()).for_each(|to| post(to, Item::ShardIsDone));
                    }
                }
                Item::ShardIsDone => shards_done += 1,
            }
        }
        while idle_clients > 0 && sent < records {
            post(fastrand::usize(owners.clone()), Item::Append(now, own));
            (idle_clients, sent) = (idle_clients - 1, sent + 1);
        }
        // The round ends: each other shard gets one delivery, and this one sleeps if it has no work.
        wake_batch(|| outbox.send(&mail));
        poll_fn(|cx| {
            mail[own].take(&mut items, Some(cx.waker()));
            items.append(&mut local);
            if items.is_empty() && shards_done < mail.len() {
                return Poll::Pending;
            }
            Poll::Ready(())
        })
        .await;
    }
    latency
}
