//! Tests replication between brokers whose core counts have no common divisor.

use millrace_testkit::client::{batch, produce_request, records, single_result};
use millrace_testkit::poll::{eventually, eventually_within};

use super::{ISR_TIMEOUT, Node, connect, nodes, properties, voters};
use crate::outside::properties::launcher;

const CORES: [u8; 3] = [3, 4, 5];
const PARTITIONS: usize = 60;

/// The larger count of each pair, in both directions. Failed attempts can double that.
const MAX_CONNECTIONS: u64 = 2 * 2 * (4 + 5 + 5);

fn await_in_sync(node: &Node, replicas: usize) {
    eventually_within(ISR_TIMEOUT, "the in-sync replicas", || {
        let partitions = connect(node).topic("t").partitions;
        let in_sync = partitions
            .iter()
            .filter(|it| it.isr_nodes.len() == replicas);
        in_sync.count() == PARTITIONS
    });
}

/// Writes `value` to every partition, and returns its offsets.
fn produce(nodes: &[&Node], value: &str) -> Vec<i64> {
    let offset = |partition| {
        nodes.iter().find_map(|node| {
            let request = produce_request(-1, "t", [(partition, Some(batch(&[value])))]);
            let response = single_result(connect(node).call(9, request));
            (response.error_code == 0).then_some(response.base_offset)
        })
    };
    let partitions = (0..).take(PARTITIONS);
    partitions
        .map(|it| eventually("the acknowledgement", || offset(it)))
        .collect()
}

fn assert_stored(nodes: &[&Node], value: &str, offsets: &[i64]) {
    for (partition, &offset) in (0..).zip(offsets) {
        let read = |node: &&Node| {
            let fetched = connect(node).fetch("t", partition, offset);
            let fetched = Some(fetched).filter(|it| it.error_code == 0)?;
            records(&fetched).into_iter().next()
        };
        let (_, found) = eventually("the record", || nodes.iter().find_map(read));
        assert!(found == value, "partition {partition}, offset {offset}");
    }
}

#[test]
fn few_connections_replicate_through_kills() {
    let nodes = nodes();
    let start = |at: usize| {
        let extra_properties = format!("num.partitions={PARTITIONS}\nmin.insync.replicas=2\n");
        let properties = properties(&nodes[at], &voters(&nodes), &extra_properties);
        launcher(CORES[at], nodes[at].directory.path(), &properties).spawn()
    };
    let mut brokers = [0, 1, 2].map(start);
    for broker in &mut brokers {
        broker.wait_for_ready();
    }
    await_in_sync(&nodes[0], 3);
    let mut written = vec![("small", produce(&nodes.each_ref(), "small"))];
    eventually("few connections", || {
        let open: u64 = brokers
            .iter()
            .map(|it| it.metric("millrace_connections{"))
            .sum();
        (1..=MAX_CONNECTIONS).contains(&open)
    });

    // Pages of this size are lent between shards, not copied.
    let large = "x".repeat(70_000);
    for (killed, value) in [(2, large.as_str()), (0, "last")] {
        brokers[killed].kill();
        let survivors = [1, 2].map(|it| &nodes[(killed + it) % 3]);
        await_in_sync(survivors[0], 2);
        written.push((value, produce(&survivors, value)));
        for (value, offsets) in &written {
            assert_stored(&survivors, value, offsets);
        }
        brokers[killed] = start(killed);
        brokers[killed].wait_for_ready();
        await_in_sync(survivors[0], 3);
    }
}
