//! The loads of the suite, the limits that they are compared with, and the settings that it tries.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::limits::{Item, Limits, Probe};

/// The size of every value, which is the default of `--size`.
pub(super) const VALUE_BYTES: f64 = 1_024.0;

/// The rates of a curve, as fractions of the peak.
pub(super) const CURVE: [f64; 6] = [0.03, 0.1, 0.2, 0.4, 0.6, 0.8];

/// The broker settings that are compared with the defaults, and what each costs.
pub(super) const SETTINGS: [(&str, &str); 4] = [
    (
        "journal=off",
        "needs a disk write for each active partition",
    ),
    ("shard.spin=100us", "needs dedicated cores"),
    ("io=portable", "uses more threads"),
    (
        "log.write.caching=true",
        "acknowledges records before they are durable",
    ),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Protocol {
    Kafka,
    Quic,
}

impl Protocol {
    pub(super) const ALL: [Self; 2] = [Self::Kafka, Self::Quic];
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kafka => "Kafka",
            Self::Quic => "QUIC",
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum SuiteLoad {
    Keyed,
    Bulk,
    Single,
    Read,
}

/// What the hardware allows a load: the least latency for `single`, and otherwise the most MB/s.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Limit {
    /// The hardware that sets it.
    pub(super) name: String,
    pub(super) value: f64,
}

impl SuiteLoad {
    pub(super) const ALL: [Self; 4] = [Self::Keyed, Self::Bulk, Self::Single, Self::Read];

    /// The loads that have a curve and are scaled.
    pub(super) const SUSTAINED: [Self; 2] = [Self::Keyed, Self::Bulk];

    pub(super) fn description(self) -> &'static str {
        match self {
            Self::Keyed => {
                "keyed records from 10 producers to 100 partitions, read by a group of two"
            }
            Self::Bulk => "batches of 256 KiB from 64 producers to 64 partitions",
            Self::Single => "one record at a time, each after the acknowledgement of the last",
            Self::Read => "16 consumers that read recently written batches",
        }
    }

    /// Returns the command line, without the target and the length.
    pub(super) fn arguments(self, protocol: Protocol) -> String {
        let load = match self {
            Self::Keyed => {
                "e2e --keys uniform --partitions 100 --producers 10 --consumers 2 --linger 1ms"
            }
            Self::Bulk => {
                "produce --partitions 64 --producers 64 --batch-bytes 256KiB --in-flight 2"
            }
            Self::Single => "produce --client-threads 1",
            Self::Read => "consume --partitions 16 --batch-bytes 256KiB --in-flight 8",
        };
        match (self, protocol) {
            // Over the Kafka protocol, each partition has a connection.
            (Self::Bulk | Self::Read, Protocol::Quic) => format!("{load} --connections 8"),
            _ => load.to_owned(),
        }
    }

    /// Returns the lowest limit on the path of the records. Each shard can serve one probed stream.
    pub(super) fn limit(self, protocol: Protocol, shards: usize, limits: &Limits) -> Option<Limit> {
        let [up, down, round_trip] = match protocol {
            Protocol::Kafka => [Probe::TcpStream, Probe::TcpStream, Probe::TcpRoundTrip],
            Protocol::Quic => [Probe::StreamUp, Probe::StreamDown, Probe::RestedRoundTrip],
        };
        let rate = |name: &str, probe: Probe, count: usize| {
            let value = item(limits, probe)?.megabytes_per_second? * count as f64;
            let name = name.to_owned();
            Some(Limit { name, value })
        };
        let median = |probe: Probe| Some(item(limits, probe)?.latency?.p50_us);
        match self {
            Self::Single => Some(Limit {
                name: "network + disk".to_owned(),
                value: median(round_trip)? + median(Probe::RestedAppend)?,
            }),
            Self::Read => rate("network", down, shards),
            Self::Keyed | Self::Bulk => {
                [rate("network", up, shards)?, rate("disk", Probe::Write, 1)?]
                    .into_iter()
                    .min_by(|a, b| a.value.total_cmp(&b.value))
            }
        }
    }
}

impl fmt::Display for SuiteLoad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Keyed => "keyed",
            Self::Bulk => "bulk",
            Self::Single => "single",
            Self::Read => "read",
        })
    }
}

/// Returns the command line of each load by protocol, for the published comparisons and for scripts.
#[must_use]
pub fn load_arguments() -> serde_json::Value {
    let loads = SuiteLoad::ALL.map(|load| {
        let [kafka, quic] = Protocol::ALL.map(|protocol| load.arguments(protocol));
        let arguments = serde_json::json!({"kafka": kafka, "quic": quic});
        (load.to_string(), arguments)
    });
    loads.into_iter().collect()
}

pub(super) fn item(limits: &Limits, probe: Probe) -> Option<&Item> {
    limits.items.iter().find(|item| item.name == probe.name())
}
