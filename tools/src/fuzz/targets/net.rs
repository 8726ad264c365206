//! The fuzz target for TLS records.

use millrace_net::fuzz::{self, Record, SUITE_COUNT};

use super::super::Target;

const PADDING: u8 = 0;
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const DATA: u8 = 23;

/// Returns the targets of `millrace-net`.
pub(super) fn targets() -> Vec<Target> {
    let record = |content_type, prefix| Record {
        content_type,
        prefix,
        ..Record::default()
    };
    let data = record(DATA, b"a request\0");
    let zeros = |zeros| Record {
        zeros,
        ..record(DATA, &[])
    };
    let connections: [&[Record<'_>]; 7] = [
        &[data, record(ALERT, &[1, 90]), data, record(ALERT, &[1, 0])],
        &[data, record(HANDSHAKE, &[24, 0, 0, 1, 1]), data],
        &[
            record(HANDSHAKE, &[24, 0]),
            record(HANDSHAKE, &[0, 1, 0]),
            data,
        ],
        &[record(PADDING, &[b'a', DATA, 0, 0]), data],
        &[record(HANDSHAKE, &[24]), data],
        &[zeros(16 << 10), zeros((16 << 10) + 1)],
        &[record(DATA, &[]); 33],
    ];
    let seeds = (0..SUITE_COUNT).flat_map(|suite| {
        connections.map(|records| {
            let records = records.iter().flat_map(Record::encode);
            std::iter::once(suite).chain(records).collect()
        })
    });
    let seeds = seeds.collect();
    vec![Target::new("net::tls_records", fuzz::tls_records, seeds)]
}
