//! The client's costs follow its broker shards and its records, not its partitions.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use bytes::Bytes;
use millrace_client::{ConsumerOptions, PartitionId, ProducerOptions, ProducerRecord};
use millrace_wire::StreamKind;
use tokio::runtime::{Builder, Handle};

use crate::fake::{FakeBroker, LACKS_CHANNELS, TOPIC};

/// The first rounds open the channels and size the buffers.
const WARM_UP_ROUNDS: usize = 2;
const ROUNDS: usize = 3;

thread_local! {
    static ALLOCATIONS: Cell<usize> = const { Cell::new(0) };
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: all calls are passed on to the system's allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.with(|it| it.update(|it| it + 1));
        // SAFETY: the caller has the same obligations.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller has the same obligations.
        unsafe { System.dealloc(pointer, layout) }
    }
}

/// The costs of a producer and a consumer. In each round, one record goes through each partition.
#[derive(Debug)]
struct Costs {
    partitions: usize,
    shards: usize,
    tasks: usize,
    data_streams: usize,
    control_streams: usize,
    writes_per_round: usize,
    allocations_per_round: usize,
}

impl Costs {
    fn measure(partitions: u32, shards: u8) -> Self {
        let mut other_thread = Builder::new_multi_thread();
        let other_thread = other_thread.worker_threads(1).enable_all().build().unwrap();
        let broker = other_thread.block_on(async { FakeBroker::start(partitions) });
        broker.state().shards = shards;
        let this_thread = Builder::new_current_thread().enable_all().build().unwrap();
        this_thread.block_on(Self::of(&broker, partitions, shards))
    }

    async fn of(broker: &FakeBroker, partitions: u32, shards: u8) -> Self {
        let client = broker.client().await;
        let producer = client.producer(ProducerOptions::new(TOPIC)).await.unwrap();
        let mut consumer = client.consumer(ConsumerOptions::new(TOPIC)).await.unwrap();
        let (mut deliveries, mut before) = (Vec::new(), (0, 0));
        let totals = || (client.statistics().produced.writes, ALLOCATIONS.get());
        for round in 0..WARM_UP_ROUNDS + ROUNDS {
            if round == WARM_UP_ROUNDS {
                before = totals();
            }
            let sending = async {
                for partition in (0..partitions).map(PartitionId) {
                    let record = ProducerRecord::new(Bytes::from_static(&[7; 100]));
                    deliveries.push(producer.send(record.to_partition(partition)).await.unwrap());
                }
            };
            tokio::task::unconstrained(sending).await;
            for delivery in deliveries.drain(..) {
                delivery.await.unwrap();
            }
            for _ in 0..partitions {
                assert_eq!(consumer.next().await.unwrap().offset.0, round as u64);
            }
        }
        let after = totals();
        let streams = broker.state().streams.clone();
        let control_streams = streams
            .iter()
            .filter(|it| **it == StreamKind::Control)
            .count();
        Self {
            partitions: partitions as usize,
            shards: shards.into(),
            tasks: Handle::current().metrics().num_alive_tasks(),
            data_streams: streams.len() - control_streams,
            control_streams,
            writes_per_round: (after.0 - before.0) as usize / ROUNDS,
            allocations_per_round: (after.1 - before.1) / ROUNDS,
        }
    }

    /// Returns the costs that are above their ceilings.
    fn excesses(&self) -> Vec<&'static str> {
        let shards = self.shards;
        // A consumed batch needs the list of its records, and a packet of six batches a few buffers.
        let allocations = 7 * self.partitions / 4 + 100 * shards;
        let ceilings = [
            ("tasks", self.tasks, 6 * shards + 4),
            ("data streams", self.data_streams, 2 * shards),
            ("control streams", self.control_streams, 2 * shards + 20),
            ("writes", self.writes_per_round, shards),
            ("allocations", self.allocations_per_round, allocations),
        ];
        let excesses = ceilings
            .into_iter()
            .filter(|(_, cost, ceiling)| cost > ceiling);
        excesses.map(|(name, ..)| name).collect()
    }
}

#[test]
fn costs_do_not_grow_with_partitions() {
    for (partitions, shards) in [(10, 2), (1_000, 1), (1_000, 64), (10_000, 2), (10_000, 64)] {
        let costs = Costs::measure(partitions, shards);
        eprintln!("{costs:?}");
        assert_eq!(costs.excesses(), [""; 0], "{costs:?}");
    }
}

#[test]
fn a_stream_for_each_partition_exceeds_the_ceilings() {
    LACKS_CHANNELS.set(true);
    let costs = Costs::measure(40, 1);
    LACKS_CHANNELS.set(false);
    let excesses = costs.excesses();
    for cost in ["tasks", "data streams", "allocations"] {
        assert!(excesses.contains(&cost), "{cost}: {costs:?}");
    }
}
