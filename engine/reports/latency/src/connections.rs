//! A broker's report of its connections.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::display::{age, size, visible};

/// Maximum characters of a name in the table.
const MAX_NAME_CHARS: usize = 40;

/// The connections of a broker, busiest first. The JSON form has the same fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ConnectionsDocument {
    /// [`crate::VERSION`].
    pub version: u32,
    /// The total number of connections. The list may be truncated.
    pub total: u64,
    /// The connections.
    pub connections: Vec<ConnectionEntry>,
}

/// One connection. Its names are client-supplied and may contain any text.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConnectionEntry {
    /// `kafka` or `native`.
    pub protocol: String,
    /// The client's address and port.
    pub peer: String,
    /// The shard that serves it.
    pub shard: u8,
    /// The client's id.
    pub client_id: Option<String>,
    /// The name of the client library.
    pub software: Option<String>,
    /// The version of the client library.
    pub software_version: Option<String>,
    /// The consumer group of the member that uses the connection.
    pub group: Option<String>,
    /// The peer's broker id, if it is another broker of the cluster.
    pub broker: Option<u32>,
    /// When the connection was opened, in milliseconds since the Unix epoch.
    pub since_ms: i64,
    /// How long it has been open.
    pub age_seconds: f64,
    /// The time since the last request or response. For native connections the resolution is one
    /// minute.
    pub idle_seconds: f64,
    /// Requests received, or streams for a native connection.
    pub requests: u64,
    /// Requests that have been answered.
    pub answered: u64,
    /// Bytes received.
    pub bytes_in: u64,
    /// Bytes sent.
    pub bytes_out: u64,
    /// The shortest recent round trip in microseconds, or zero if it is unknown.
    #[serde(default)]
    pub round_trip_us: u64,
    /// Bytes that wait in the socket for the client or the network. Zero for native connections.
    #[serde(default)]
    pub unsent_bytes: u64,
    /// Bytes received in the last second.
    pub bytes_in_per_second: f64,
    /// Bytes sent in the last second.
    pub bytes_out_per_second: f64,
}

impl ConnectionEntry {
    /// Returns a short name for the peer.
    fn name(&self) -> String {
        match (self.broker, &self.client_id) {
            (Some(broker), _) => format!("(broker {broker})"),
            (None, Some(id)) => visible(id, MAX_NAME_CHARS),
            (None, None) => "-".to_owned(),
        }
    }

    fn software(&self) -> String {
        match (&self.software, &self.software_version) {
            (Some(name), Some(version)) => {
                format!(
                    "{} {}",
                    visible(name, MAX_NAME_CHARS),
                    visible(version, MAX_NAME_CHARS)
                )
            }
            (Some(name), None) => visible(name, MAX_NAME_CHARS),
            _ => "-".to_owned(),
        }
    }

    fn cells(&self) -> [String; COLUMNS.len()] {
        let group = self.group.as_ref();
        [
            self.peer.clone(),
            self.protocol.clone(),
            age(self.age_seconds),
            age(self.idle_seconds),
            self.requests.to_string(),
            size(self.bytes_in as f64),
            size(self.bytes_out as f64),
            size(self.bytes_in_per_second),
            size(self.bytes_out_per_second),
            self.name(),
            self.software(),
            group.map_or_else(|| "-".to_owned(), |group| visible(group, MAX_NAME_CHARS)),
        ]
    }
}

/// The column headings. Client-supplied names come last, so that they cannot shift the numbers.
const COLUMNS: [&str; 12] = [
    "FROM", "PROTOCOL", "OPEN", "IDLE", "REQUESTS", "IN", "OUT", "IN/S", "OUT/S", "CLIENT",
    "SOFTWARE", "GROUP",
];

/// The numeric columns, which are right-aligned.
const NUMERIC_COLUMNS: std::ops::Range<usize> = 2..9;

/// Formats the connections as a text table.
impl fmt::Display for ConnectionsDocument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rows = vec![COLUMNS.map(str::to_owned)];
        rows.extend(self.connections.iter().map(ConnectionEntry::cells));
        let mut widths = [0; COLUMNS.len()];
        for row in &rows {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = cell.chars().count().max(*width);
            }
        }
        for row in &rows {
            let mut line = String::new();
            for (column, (cell, width)) in row.iter().zip(widths).enumerate() {
                line += &match NUMERIC_COLUMNS.contains(&column) {
                    true => format!("{cell:>width$}  "),
                    false => format!("{cell:<width$}  "),
                };
            }
            writeln!(f, "{}", line.trim_end())?;
        }
        let unlisted = self.total.saturating_sub(self.connections.len() as u64);
        match unlisted {
            0 => Ok(()),
            omitted => writeln!(f, "and {omitted} more"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_one_line_with_any_client_id() {
        let connection = ConnectionEntry {
            protocol: "kafka".to_owned(),
            peer: "[::1]:5000".to_owned(),
            client_id: Some("one\nFROM two\x1b[2J".to_owned()),
            software: Some("librdkafka".to_owned()),
            software_version: Some("2.16.1".to_owned()),
            age_seconds: 65.0,
            requests: 12,
            bytes_in: 1_500,
            ..ConnectionEntry::default()
        };
        let broker = ConnectionEntry {
            broker: Some(2),
            ..ConnectionEntry::default()
        };
        let document = ConnectionsDocument {
            version: 1,
            total: 5,
            connections: vec![connection, broker],
        };
        let text = document.to_string();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 4, "{text}");
        assert!(lines[1].starts_with("[::1]:5000  kafka "), "{text}");
        assert!(
            lines[1].contains(r"one\nFROM two\u{1b}[2J  librdkafka 2.16.1  -"),
            "{text}"
        );
        assert!(
            lines[1].contains("1m05s") && lines[1].contains("1.5 kB"),
            "{text}"
        );
        assert!(lines[2].contains("(broker 2)"), "{text}");
        assert_eq!(lines[3], "and 3 more");
    }
}
