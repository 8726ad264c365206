//! The clients, topics and groups to which a broker attributes events and traffic.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The origin of events or traffic. Its names are client-supplied and may contain any text.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct Source {
    /// The client ID.
    pub client_id: Option<String>,
    /// The client's IP address.
    pub address: Option<String>,
    /// The group.
    pub group: Option<String>,
    /// The topic name.
    pub topic: Option<String>,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let client = match (&self.client_id, &self.address) {
            (Some(id), Some(address)) => Some(format!("client {id:?} at {address}")),
            (Some(id), None) => Some(format!("client {id:?}")),
            (None, Some(address)) => Some(format!("a client at {address}")),
            (None, None) => None,
        };
        let group = self.group.as_ref().map(|it| format!("group {it:?}"));
        let topic = self.topic.as_ref().map(|it| format!("topic {it}"));
        let mut parts = [("", client), (" in ", group), (" on ", topic)]
            .into_iter()
            .filter_map(|(separator, part)| Some((separator, part?)));
        f.write_str(&parts.next().unwrap_or_default().1)?;
        parts.try_for_each(|(separator, part)| write!(f, "{separator}{part}"))
    }
}

/// The kinds of event that a broker counts by source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// A client opened a connection.
    Connection,
    /// A client sent a Kafka request other than Produce. The detail is the API, and the count is an
    /// estimate.
    Request,
    /// A member joined a group.
    Join,
    /// A quota delayed a client.
    Throttle,
    /// A client was rejected. The detail is a key of [`crate::sample::ShardSample::errors`].
    Rejection,
    /// A partition rejected a batch, with the same detail, or found it to be [`DUPLICATES`].
    PartitionError,
    /// The lock of a share group's record expired.
    LockTimeout,
    /// Compaction rewrote a byte.
    Compaction,
    /// An event of a later release.
    #[serde(other)]
    Unknown,
}

/// The detail of batches that were already stored.
pub const DUPLICATES: &str = "batches sent again after a timeout or a lost connection";

/// The events of one kind and source. The count restarts if a shard has forgotten the source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventCount {
    /// The kind of event.
    pub event: Event,
    /// Distinguishes events of one kind.
    pub detail: String,
    /// The origin.
    pub source: Source,
    /// The number of events.
    pub count: u64,
}

/// The traffic of a connection since the previous sample. A Kafka producer has one for each topic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientTraffic {
    /// The client, with the topic if it is known to produce to it.
    pub source: Source,
    /// Bytes received.
    pub bytes_in_per_second: f64,
    /// Bytes sent.
    pub bytes_out_per_second: f64,
    /// Batches produced to the topic.
    pub batches_per_second: f64,
    /// Whether those batches are compressed.
    pub is_compressed: bool,
    /// Whether the producer keeps one request in flight.
    pub is_lockstep: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_names_its_known_parts() {
        let name = |text: &str| Some(text.to_owned());
        let mut source = Source {
            client_id: name("a\"\n"),
            address: name("::1"),
            group: name("g"),
            topic: name("t"),
        };
        let full = r#"client "a\"\n" at ::1 in group "g" on topic t"#;
        assert_eq!(source.to_string(), full);
        (source.client_id, source.address) = (None, None);
        assert_eq!(source.to_string(), r#"group "g" on topic t"#);
    }
}
