//! Fuzz targets for the console's record search queries and schemas.

use millrace_schema::fuzz::{avro, avro_seed, protobuf, protobuf_seed};

use super::super::Target;

/// Returns the targets of `millrace-console` and `millrace-schema`.
pub(super) fn targets() -> Vec<Target> {
    let seeds: [&[u8]; 3] = [
        b"key:user-17 -value.items[0].id>=42.50 \"any text\" size>1MB\0{\"items\":[{\"id\":1e3}]}",
        b"header.name~a partition!=3 -null\0a",
        b"value.\"odd key\".a=\"\\\"\"\0{\"odd key\":{\"a\":\"\\u0022\"}}",
    ];
    let seeds = seeds.map(<[u8]>::to_vec).to_vec();
    vec![
        Target::new("console::query", millrace_console::query::fuzz, seeds),
        Target::new("schema::avro", avro, vec![avro_seed()]),
        Target::new("schema::protobuf", protobuf, vec![protobuf_seed()]),
    ]
}
