//! Compares the brokers' work per batch with the ceilings in `costs.txt`. `MILLRACE_BLESS=1`
//! rewrites that file.

use std::fmt::Write as _;
use std::fs;

use millrace_runtime::simulated::counts::Cost;
use millrace_sim::brokers::costs::Exchange::{self, Channels, Fetch, Produce, Push};
use millrace_sim::brokers::costs::FetchMode::{Full, Session};
use millrace_sim::brokers::costs::Scenario;

const GOLDEN: &str = "tests/simulators/costs.txt";

/// The costs up to device writes. The sweep checks the others.
const COSTS: &[Cost] = Cost::ALL.split_at(Cost::DeviceWrite as usize + 1).0;

/// Brokers, shards of each, partitions and requests.
const SCENARIOS: [(u8, u8, i32, Exchange); 19] = [
    (1, 1, 1, Produce(1)),
    (3, 1, 1, Produce(1)),
    (3, 1, 1, Produce(16)),
    (1, 1, 64, Produce(1)),
    (1, 32, 64, Produce(1)),
    (1, 1, 1, Fetch(Session)),
    (1, 1, 1000, Fetch(Session)),
    (1, 1, 1, Fetch(Full)),
    (1, 1, 1000, Fetch(Full)),
    (1, 32, 2, Fetch(Session)),
    (1, 32, 1000, Fetch(Session)),
    (1, 32, 2, Fetch(Full)),
    (1, 32, 1000, Fetch(Full)),
    (1, 1, 1, Channels),
    (1, 1, 64, Channels),
    (1, 32, 64, Channels),
    (1, 1, 1, Push),
    (1, 1, 1000, Push),
    (1, 32, 64, Push),
];

#[test]
fn the_work_per_batch_is_within_its_ceilings() {
    let mut table = format!("brokers shards partitions {:14}", "requests");
    for cost in COSTS {
        write!(table, " {:>7}", format!("{cost:?}")).unwrap();
    }
    for (brokers, shards, partitions, exchange) in SCENARIOS {
        let (counts, batches) = Scenario {
            brokers,
            shards,
            partitions,
            exchange,
        }
        .measure();
        let requests = format!("{exchange:?}");
        write!(
            table,
            "\n{brokers:7} {shards:6} {partitions:10} {requests:14}"
        )
        .unwrap();
        for (cost, count) in COSTS.iter().zip(counts) {
            let width = format!("{cost:?}").len().max(7);
            write!(table, " {:width$.1}", count as f64 / batches as f64).unwrap();
        }
    }
    table.push('\n');
    if std::env::var_os("MILLRACE_BLESS").is_some() {
        fs::write(GOLDEN, &table).unwrap();
    }
    let recorded = fs::read_to_string(GOLDEN).unwrap();
    let [counts, ceilings] =
        [&table, &recorded].map(|text| text.split_whitespace().collect::<Vec<_>>());
    let mut cells = counts.iter().zip(&ceilings);
    assert!(
        counts.len() == ceilings.len() && cells.all(|(cell, ceiling)| is_within(cell, ceiling)),
        "counted:\n{table}recorded:\n{recorded}"
    );
}

/// A count may be up to a tenth below its ceiling. A larger gap would hide a later rise, or a broken
/// counter. Only counts have a decimal point, and other cells must be equal.
fn is_within(cell: &str, recorded: &str) -> bool {
    match (cell.parse::<f64>(), recorded.parse::<f64>()) {
        (Ok(count), Ok(ceiling)) if cell.contains('.') => {
            (0.9 * ceiling..=ceiling).contains(&count)
        }
        _ => cell == recorded,
    }
}
