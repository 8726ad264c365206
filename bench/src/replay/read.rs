//! Reads the file of a captured workload.

use std::num::NonZeroU32;
use std::time::Duration;

use super::{Captured, GroupShape, PartitionOrder, Protocol, RecordShape, Shares, TopicShape};
use crate::application::{Commits, FetchWait, MAX_VALUE_LEN, ProducerSettings};
use crate::options::{AcksOption, CompressionOption, Setting, bytes, duration};
use crate::yaml::{Entries, Node};

const KEYS: [&str; 5] = ["name", "protocol", "notes", "assumed", "topics"];

const TOPIC_KEYS: [&str; 23] = [
    "name",
    "partitions",
    "replicas",
    "config",
    "rate",
    "partitionShares",
    "keySize",
    "valueSize",
    "compression",
    "randomBytesRatio",
    "producers",
    "acks",
    "idempotent",
    "transaction",
    "linger",
    "batchSize",
    "burst",
    "stickyRecords",
    "partitionOrder",
    "requestPerBatch",
    "fetchMinBytes",
    "fetchMaxWait",
    "groups",
];

const GROUP_KEYS: [&str; 3] = ["name", "members", "commitInterval"];

const POSITIVE: &str = "a positive whole number";
const SIZE: &str = "a size of at most 64MiB";
const TIME: &str = "a time of at most 24h with its unit, such as 5ms";

/// The longest time in a file, so that sums of times cannot overflow.
const MAX_TIME: Duration = Duration::from_secs(24 * 3_600);

/// The highest rate of a topic, and the largest burst.
const MAX_RECORDS: f64 = 1e9;

impl Captured {
    /// Parses the document of a file.
    pub(crate) fn parse(document: &Node) -> Result<Self, String> {
        let file = Entries::new(document, &KEYS)?;
        let texts = |key| -> Result<Vec<String>, String> {
            let items = file.list(key)?.iter();
            items
                .map(|it| it.parse(key, "text in quotes", text))
                .collect()
        };
        let topics = file.list("topics")?.iter().enumerate();
        Ok(Self {
            name: file.get("name", "text")?,
            protocol: file.choice("protocol")?.unwrap_or(Protocol::Kafka),
            notes: texts("notes")?,
            assumed: texts("assumed")?,
            topics: topics
                .map(|(index, node)| topic(index, node))
                .collect::<Result<_, _>>()?,
        })
    }
}

fn topic(index: usize, node: &Node) -> Result<TopicShape, String> {
    let topic = Entries::new(node, &TOPIC_KEYS)?;
    let partitions: NonZeroU32 = topic.require("partitions", POSITIVE)?;
    let rate = topic.number("rate", MAX_RECORDS)?;
    let rate = rate.ok_or_else(|| topic.missing("rate"))?;
    let config = topic.pairs("config")?.iter().map(|(name, value)| {
        let name = name.parse("a setting", "a name", text)?;
        let value = value.parse(&name, "a single value", text)?;
        Ok::<_, String>(Setting { name, value })
    });
    let fetch = FetchWait::default();
    Ok(TopicShape {
        name: topic
            .get("name", "text")?
            .unwrap_or_else(|| format!("topic-{}", index + 1)),
        comment: None,
        partitions,
        replicas: topic.get("replicas", "a number from 1 to 255")?,
        config: config.collect::<Result<_, _>>()?,
        rate,
        producers: producers(&topic, rate)?,
        records: records(&topic, partitions, rate)?,
        fetch: FetchWait {
            min_bytes: topic
                .parse("fetchMinBytes", SIZE, size)?
                .unwrap_or(fetch.min_bytes),
            max_wait: topic
                .parse(
                    "fetchMaxWait",
                    "a time of at most 30s with its unit",
                    |text| time(text).filter(|time| *time <= FetchWait::MAX),
                )?
                .unwrap_or(fetch.max_wait),
        },
        groups: (topic.list("groups")?.iter().map(group)).collect::<Result<_, _>>()?,
    })
}

fn producers(topic: &Entries<'_>, rate: f64) -> Result<ProducerSettings, String> {
    let count = topic.get::<NonZeroU32>("producers", POSITIVE)?;
    let acks = topic.choice("acks")?.unwrap_or(AcksOption::All);
    let transaction = topic.parse("transaction", TIME, time)?;
    let idempotent = match topic.node("idempotent") {
        Some(_) => topic.flag("idempotent")?,
        None => acks == AcksOption::All,
    };
    if idempotent && acks != AcksOption::All {
        return Err(topic.invalid("idempotent", "false unless acks is all"));
    }
    if transaction.is_some_and(|length| !idempotent || length.is_zero()) {
        return Err(topic.invalid("transaction", "above zero, for idempotent producers"));
    }
    let defaults = ProducerSettings::default();
    let batch_bytes = topic.parse("batchSize", SIZE, size)?;
    let batch_bytes = batch_bytes.unwrap_or(defaults.batch_bytes).max(1);
    Ok(ProducerSettings {
        count: match rate > 0.0 {
            true => count.map_or(1, |count| count.get() as usize),
            false => 0,
        },
        acks,
        compression: topic
            .choice("compression")?
            .unwrap_or(CompressionOption::None),
        idempotent,
        transaction,
        linger: topic
            .parse("linger", TIME, time)?
            .unwrap_or(defaults.linger),
        batch_bytes,
        encoded_batch_bytes: Some(batch_bytes),
        request_per_batch: topic.flag("requestPerBatch")?,
    })
}

fn records(topic: &Entries<'_>, partitions: NonZeroU32, rate: f64) -> Result<RecordShape, String> {
    let at_least_one = |key| {
        let is_valid = |number: &f64| (1.0..=MAX_RECORDS).contains(number);
        let parse = |text: &str| text.parse().ok().filter(is_valid);
        let number = topic.parse(key, "a number of 1 or more", parse)?;
        Ok::<_, String>(number.unwrap_or(1.0))
    };
    let (value_sizes, value_shares) = match topic.node("valueSize") {
        None if rate > 0.0 => return Err(topic.missing("valueSize")),
        None => (vec![0], Shares::single()),
        Some(node) if node.is_mapping() => {
            let pairs = topic.pairs("valueSize")?;
            let sizes = pairs
                .iter()
                .map(|(it, _)| it.parse("valueSize", SIZE, size));
            let shares = shares(topic, "valueSize", pairs.iter().map(|(_, share)| share))?;
            (sizes.collect::<Result<_, _>>()?, shares)
        }
        Some(node) => (vec![node.parse("valueSize", SIZE, size)?], Shares::single()),
    };
    let listed = topic.list("partitionShares")?;
    if !listed.is_empty() && listed.len() != partitions.get() as usize {
        let expected = format!("left out, or have one share for each of {partitions} partitions");
        return Err(topic.invalid("partitionShares", &expected));
    }
    Ok(RecordShape {
        key_size: topic.parse("keySize", SIZE, size)?.unwrap_or(0),
        value_sizes,
        value_shares,
        random_ratio: topic.number("randomBytesRatio", 1.0)?.unwrap_or(1.0),
        burst: at_least_one("burst")?,
        sticky: at_least_one("stickyRecords")?,
        order: topic
            .choice("partitionOrder")?
            .unwrap_or(PartitionOrder::Random),
        partition_shares: (!listed.is_empty())
            .then(|| shares(topic, "partitionShares", listed.iter()))
            .transpose()?,
    })
}

fn shares<'a>(
    topic: &Entries<'_>,
    key: &str,
    nodes: impl Iterator<Item = &'a Node>,
) -> Result<Shares, String> {
    let weight = |text: &str| {
        let weight = text.trim_end_matches('%').trim_end().parse().ok();
        weight.filter(|weight| (0.0..1e18).contains(weight))
    };
    let name = format!("a share of {key}");
    let weights = nodes.map(|node| node.parse(&name, "a number of 0 or more", weight));
    Shares::new(&weights.collect::<Result<Vec<f64>, _>>()?)
        .ok_or_else(|| topic.invalid(key, "shares of which one is above zero"))
}

fn group(node: &Node) -> Result<GroupShape, String> {
    let group = Entries::new(node, &GROUP_KEYS)?;
    let commits = |text: &str| match text {
        "fetch" => Some(Commits::EachFetch),
        "never" => Some(Commits::Never),
        text => time(text).map(Commits::every),
    };
    let members = group.get::<NonZeroU32>("members", POSITIVE)?;
    Ok(GroupShape {
        name: group.get("name", "text")?.unwrap_or_default(),
        members: members.map_or(1, |members| members.get() as usize),
        commits: group
            .parse(
                "commitInterval",
                "fetch, never or a time such as 5s",
                commits,
            )?
            .unwrap_or_default(),
    })
}

fn text(text: &str) -> Option<String> {
    Some(text.to_owned())
}

fn size(text: &str) -> Option<usize> {
    let size = bytes(&text.replace(['_', ' '], "")).ok()?;
    usize::try_from(size).ok().filter(|it| *it <= MAX_VALUE_LEN)
}

/// A bare number is refused, because it means seconds in options and milliseconds in Kafka.
fn time(text: &str) -> Option<Duration> {
    let time = duration(&text.replace(' ', "").replace('\u{b5}', "u")).ok()?;
    let has_unit = time.is_zero() || text.ends_with(char::is_alphabetic);
    (has_unit && time <= MAX_TIME).then_some(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"name: "a \"quoted\" name: #1"
notes: ["broker 2 restarted"]
topics:
  - partitions: 3
    config: {min.insync.replicas: 2}
    rate: 2_500.5
    partitionShares: [50%, 25, 25]
    valueSize: {100: 75, 2 KiB: 25}
    compression: LZ4
    randomBytesRatio: 0.25
    transaction: 100 ms
    linger: 250us
    burst: 1.5
    fetchMinBytes: 1kB
    groups: &groups
      - {name: "<b>", members: 2, commitInterval: fetch}
  - {partitions: 1, rate: 0, groups: *groups}
"#;

    fn parse(text: &str) -> Result<Captured, String> {
        Captured::parse(&Node::from_text(text)?)
    }

    #[test]
    fn a_written_file_reads_back() {
        let captured = parse(FILE).unwrap();
        let [busy, idle] = &captured.topics[..] else {
            panic!("{captured:?}")
        };
        assert_eq!(
            (busy.records.mean_value_size(), busy.rate),
            (587.0, 2_500.5)
        );
        assert_eq!((busy.producers.count, idle.producers.count), (1, 0));
        assert_eq!(idle.groups[0].commits, Commits::EachFetch);
        assert_eq!(parse(&captured.to_string()), Ok(captured));
    }

    #[test]
    fn an_error_names_its_line() {
        for (from, to, expected) in [
            ("linger: 250us", "linger: 5", "line 12: linger"),
            ("linger:", "lingr:", "\"lingr\" (line 12)"),
            ("partitions: 3", "partitions: 4", "line 7: partitionShares"),
            ("50%", "-1", "line 7: a share"),
            ("burst: 1.5", "burst: 0", "line 13: burst"),
            ("burst: 1.5", "acks: 1", "line 11: transaction"),
            ("rate: 0,", "", "line 17: rate is missing"),
            ("rate: 0", "rate: 1", "line 17: valueSize is missing"),
            ("    burst", "\tburst", "line 13"),
        ] {
            let error = parse(&FILE.replace(from, to)).unwrap_err();
            assert!(error.contains(expected), "{to}: {error}");
        }
    }
}
