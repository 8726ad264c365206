//! Tests replication between brokers whose core counts have no common divisor.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use millrace_testkit::client::{batch, only, produce_request, records};

use super::{Node, connect, nodes, properties, voters};
use crate::process::{Process, eventually};

const CORES: [u8; 3] = [3, 4, 5];
const PARTITIONS: usize = 60;

/// The larger count of each pair, in both directions. Failed attempts can double that.
const MAX_CONNECTIONS: u32 = 2 * 2 * (4 + 5 + 5);

fn connections(broker: &Process) -> u32 {
    let ready = broker.stdout();
    let address = ready
        .split_whitespace()
        .find_map(|it| it.strip_prefix("http="));
    let mut stream = TcpStream::connect(address.unwrap()).unwrap();
    let request = b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    stream.write_all(request).unwrap();
    let mut metrics = String::new();
    stream.read_to_string(&mut metrics).unwrap();
    let gauges = metrics
        .lines()
        .filter(|it| it.starts_with("millrace_connections{"));
    gauges
        .map(|it| it.rsplit(' ').next().unwrap().parse::<u32>().unwrap())
        .sum()
}

fn await_in_sync(node: &Node, replicas: usize) {
    eventually("the in-sync replicas", || {
        let partitions = connect(node).topic("t").partitions;
        let in_sync = partitions
            .iter()
            .filter(|it| it.isr_nodes.len() == replicas);
        (in_sync.count() == PARTITIONS).then_some(())
    });
}

/// Writes `value` to every partition, and returns its offsets.
fn produce(nodes: &[&Node], value: &str) -> Vec<i64> {
    let offset = |partition| {
        nodes.iter().find_map(|node| {
            let request = produce_request(-1, "t", [(partition, Some(batch(&[value])))]);
            let response = only(connect(node).call(9, request));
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
        let more = format!("num.partitions={PARTITIONS}\nmin.insync.replicas=2\n");
        let properties = properties(&nodes[at], &voters(&nodes), &more);
        Process::start_on(CORES[at], nodes[at].directory.path(), &properties, &[])
    };
    let mut brokers = [0, 1, 2].map(start);
    for broker in &mut brokers {
        broker.ready();
    }
    await_in_sync(&nodes[0], 3);
    let mut written = vec![("small", produce(&nodes.each_ref(), "small"))];
    eventually("few connections", || {
        let open: u32 = brokers.iter().map(connections).sum();
        (1..=MAX_CONNECTIONS).contains(&open).then_some(())
    });

    // Pages of this size are lent between shards, not copied.
    let large = "x".repeat(70_000);
    for (killed, value) in [(2, large.as_str()), (0, "last")] {
        brokers[killed].signal("KILL");
        assert_eq!(brokers[killed].exit_code(), None);
        let survivors = [1, 2].map(|it| &nodes[(killed + it) % 3]);
        await_in_sync(survivors[0], 2);
        written.push((value, produce(&survivors, value)));
        for (value, offsets) in &written {
            assert_stored(&survivors, value, offsets);
        }
        brokers[killed] = start(killed);
        brokers[killed].ready();
        await_in_sync(survivors[0], 3);
    }
}
