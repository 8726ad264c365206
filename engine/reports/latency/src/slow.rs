//! The slowest batches of one or more brokers.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Coverage, Stage};

/// The slowest batches of the last minutes, slowest first. The JSON form has the same fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SlowDocument {
    /// [`crate::VERSION`].
    pub version: u32,
    /// The batches.
    pub batches: Vec<SlowEntry>,
    /// The brokers that the report covers.
    #[serde(default)]
    pub brokers: Coverage,
}

/// A slow batch.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SlowEntry {
    /// When the acknowledgement was sent, in milliseconds since the Unix epoch.
    pub at_ms: i64,
    /// The broker that received the batch.
    #[serde(default)]
    pub broker: u32,
    /// The shard of the producer's connection.
    pub shard: u8,
    /// The topic's name, or its id if it was deleted.
    pub topic: String,
    /// Whether the topic was deleted.
    #[serde(default)]
    pub is_deleted: bool,
    /// The partition.
    pub partition: u32,
    /// The size of the batch.
    pub bytes: u32,
    /// The producer's address.
    pub peer: String,
    /// `native` or `kafka`.
    pub protocol: String,
    /// The time from the first byte to the acknowledgement, in microseconds.
    pub total_us: f64,
    /// The time in each stage of [`Stage::PRODUCE`], in order, in microseconds.
    #[serde(flatten, with = "crate::stage_list")]
    pub stages_us: Vec<f64>,
}

impl SlowDocument {
    /// Sorts the batches and keeps the slowest.
    pub fn keep_slowest(&mut self, limit: usize) {
        self.batches
            .sort_by(|a, b| b.total_us.total_cmp(&a.total_us));
        self.batches.truncate(limit);
    }
}

/// Formats the batches as a text table. In a cluster, it is followed by the covered brokers.
impl fmt::Display for SlowDocument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<12} {:>5} {:>11}", "time (UTC)", "shard", "total us")?;
        for stage in Stage::PRODUCE {
            write!(f, " {:>11}", stage.name())?;
        }
        writeln!(f, " {:>9}  from            to", "bytes")?;
        let Coverage {
            covered,
            missing,
            others,
        } = &self.brokers;
        let is_cluster = covered.len() + missing.len() + others.len() > 1;
        for batch in &self.batches {
            batch.row(f)?;
            match is_cluster {
                true => writeln!(f, " on broker {}", batch.broker)?,
                false => writeln!(f)?,
            }
        }
        if is_cluster {
            write!(f, "{}", self.brokers)?;
        }
        Ok(())
    }
}

impl SlowEntry {
    fn row(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = self.at_ms.rem_euclid(86_400_000);
        let (seconds, millis) = (millis / 1_000, millis % 1_000);
        let (hours, minutes, seconds) = (seconds / 3_600, seconds / 60 % 60, seconds % 60);
        write!(
            f,
            "{hours:02}:{minutes:02}:{seconds:02}.{millis:03} {:>5}",
            self.shard
        )?;
        write!(f, " {:>11.1}", self.total_us)?;
        for us in &self.stages_us {
            write!(f, " {us:>11.1}")?;
        }
        let topic = if self.is_deleted {
            "(deleted topic)"
        } else {
            &self.topic
        };
        let from = format!("{} {}", self.protocol, self.peer);
        write!(
            f,
            " {:>9}  {from:<15} {}/{}",
            self.bytes, topic, self.partition
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_batch_has_a_line_with_its_stages() {
        let batch = SlowEntry {
            at_ms: 86_400_000 + 3_723_004,
            broker: 0,
            shard: 1,
            topic: "orders".to_owned(),
            is_deleted: false,
            partition: 7,
            bytes: 1_100,
            peer: "127.0.0.1".to_owned(),
            protocol: "native".to_owned(),
            total_us: 1_234.5,
            stages_us: vec![0.0, 1.0, 2.0, 3.0, 1_200.0, 0.0, 28.5],
        };
        let document = SlowDocument {
            version: 1,
            batches: vec![batch],
            brokers: Coverage::default(),
        };
        let text = document.to_string();
        let line = text.lines().nth(1).expect("there is a batch");
        let words: Vec<&str> = line.split_whitespace().collect();
        let expected = [
            "01:02:03.004",
            "1",
            "1234.5",
            "0.0",
            "1.0",
            "2.0",
            "3.0",
            "1200.0",
            "0.0",
            "28.5",
            "1100",
            "native",
            "127.0.0.1",
            "orders/7",
        ];
        assert_eq!(words, expected);
    }
}
