//! Writes the file of a captured workload. Keys that have their default are left out.

use std::fmt::{self, Write};
use std::time::Duration;

use super::{Captured, PartitionOrder, Shares, TopicShape};
use crate::application::{Commits, FetchWait};
use crate::options::{CompressionOption, value_name};

const SHARES_PER_LINE: usize = 16;

impl fmt::Display for Captured {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "# Replay with: millrace-bench run FILE --broker ADDRESS --ramp p99=20ms"
        )?;
        writeln!(
            f,
            "# Rates are records per second, and shares are percentages."
        )?;
        if let Some(name) = &self.name {
            writeln!(f, "name: {}", quoted(name))?;
        }
        writeln!(f, "protocol: {}", value_name(&self.protocol))?;
        for (key, texts) in [("notes", &self.notes), ("assumed", &self.assumed)] {
            if !texts.is_empty() {
                writeln!(f, "{key}:")?;
            }
            for text in texts {
                writeln!(f, "  - {}", quoted(text))?;
            }
        }
        writeln!(f, "topics:")?;
        self.topics
            .iter()
            .try_for_each(|topic| write_topic(f, topic))
    }
}

fn write_topic(f: &mut fmt::Formatter<'_>, topic: &TopicShape) -> fmt::Result {
    writeln!(f, "  - name: {}", quoted(&topic.name))?;
    if let Some(comment) = &topic.comment {
        writeln!(f, "    # {comment}")?;
    }
    let config = topic.config.iter();
    let config = config.map(|it| format!("\n      {}: {}", quoted(&it.name), quoted(&it.value)));
    let mut entries = vec![
        ("partitions", Some(topic.partitions.to_string())),
        ("replicas", topic.replicas.map(|it| it.to_string())),
        (
            "config",
            (!topic.config.is_empty()).then(|| config.collect()),
        ),
        ("rate", Some(topic.rate.to_string())),
    ];
    if topic.producers.count > 0 {
        entries.extend(producer_entries(topic));
    }
    if topic.fetch != FetchWait::default() {
        entries.push(("fetchMinBytes", Some(topic.fetch.min_bytes.to_string())));
        entries.push(("fetchMaxWait", Some(time(topic.fetch.max_wait))));
    }
    let groups = topic.groups.iter().map(|group| {
        let commits = match group.commits {
            Commits::Every(interval) => time(interval),
            Commits::EachFetch => "fetch".to_owned(),
            Commits::Never => "never".to_owned(),
        };
        let (name, members) = (quoted(&group.name), group.members);
        format!("\n      - {{name: {name}, members: {members}, commitInterval: {commits}}}")
    });
    entries.push((
        "groups",
        (!topic.groups.is_empty()).then(|| groups.collect()),
    ));
    for (key, value) in entries {
        match value {
            Some(block) if block.starts_with('\n') => writeln!(f, "    {key}:{block}")?,
            Some(value) => writeln!(f, "    {key}: {value}")?,
            None => {}
        }
    }
    Ok(())
}

fn producer_entries(topic: &TopicShape) -> [(&'static str, Option<String>); 15] {
    let (producers, records) = (&topic.producers, &topic.records);
    let value_size = match &records.value_sizes[..] {
        [size] => size.to_string(),
        sizes => {
            let pairs = sizes.iter().zip(percentages(&records.value_shares));
            let pairs: Vec<_> = pairs
                .map(|(size, share)| format!("{size}: {share}"))
                .collect();
            format!("{{{}}}", pairs.join(", "))
        }
    };
    let partition_shares = records.partition_shares.as_ref().map(|shares| {
        let shares = percentages(shares);
        let lines = shares.chunks(SHARES_PER_LINE).map(|line| line.join(", "));
        format!("[{}]", lines.collect::<Vec<_>>().join(",\n      "))
    });
    let is_compressed = producers.compression != CompressionOption::None;
    let unless_one = |number: f64| (number != 1.0).then(|| number.to_string());
    [
        ("partitionShares", partition_shares),
        (
            "keySize",
            (records.key_size > 0).then(|| records.key_size.to_string()),
        ),
        ("valueSize", Some(value_size)),
        (
            "compression",
            is_compressed.then(|| value_name(&producers.compression)),
        ),
        ("randomBytesRatio", unless_one(records.random_ratio)),
        ("producers", Some(producers.count.to_string())),
        ("acks", Some(value_name(&producers.acks))),
        ("idempotent", Some(producers.idempotent.to_string())),
        ("transaction", producers.transaction.map(time)),
        ("linger", Some(time(producers.linger))),
        ("batchSize", Some(producers.batch_bytes.to_string())),
        ("burst", unless_one(records.burst)),
        ("stickyRecords", unless_one(records.sticky)),
        (
            "partitionOrder",
            (records.order != PartitionOrder::Random).then(|| value_name(&records.order)),
        ),
        (
            "requestPerBatch",
            producers.request_per_batch.then(|| "true".to_owned()),
        ),
    ]
}

fn percentages(shares: &Shares) -> Vec<String> {
    let percentage = |fraction| super::rounded(100.0 * fraction, 3).to_string();
    shares.fractions().map(percentage).collect()
}

fn time(time: Duration) -> String {
    match time.as_micros() as f64 {
        micros @ 1e6.. => format!("{}s", micros / 1e6),
        micros => format!("{}ms", micros / 1e3),
    }
}

/// Quotes text, so that any name stays one YAML scalar and holds no control character.
fn quoted(text: &str) -> String {
    let mut out = String::from('"');
    for character in text.chars() {
        let _ = match character {
            '"' | '\\' => write!(out, "\\{character}"),
            ' '..='~' => out.write_char(character),
            _ if character.is_alphanumeric() => out.write_char(character),
            _ => write!(out, "\\U{:08x}", u32::from(character)),
        };
    }
    out + "\""
}
