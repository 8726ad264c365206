//! User-facing summaries of problems, consumer lag and batch latency.

use millrace_latency::display::{grouped, micros, visible};
use millrace_latency::{Document, Stage, StageCounts};
use millrace_model::sort;

use crate::verdict::Verdict;

/// Maximum characters shown of a user-supplied name.
const MAX_NAME_LEN: usize = 200;

/// A latency is unusual if it is more than twice its baseline and exceeds it by more than this.
const UNUSUAL_US: f64 = 100.0;

/// Describes what happens to a batch in a stage.
#[must_use]
pub const fn describe_stage(stage: Stage) -> &'static str {
    match stage {
        Stage::Socket => "waiting in the socket",
        Stage::Receive => "from its first byte to its last",
        Stage::Queue => "waiting in the queue",
        Stage::Append => "copied and checked",
        Stage::Device => "until it is on the device",
        Stage::Replicate => "until all replicas in sync have it",
        Stage::Ack => "until its acknowledgement leaves",
        Stage::Deliver => "until a waiting consumer gets it",
        Stage::Total => "the whole write, from socket to ack",
        Stage::Remote => "loading records from remote storage",
    }
}

/// A problem with a topic's partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartitionProblem {
    /// The partitions have no leader.
    Leaderless,
    /// Fewer replicas are in sync than `min.insync.replicas` requires.
    UnderMinInSync,
    /// A replica is not in sync.
    UnderReplicated,
}

/// Describes a problem that affects `count` of a topic's partitions.
#[must_use]
pub fn partition_problem(
    topic: &str,
    problem: PartitionProblem,
    count: u32,
    partitions: u32,
) -> String {
    let (have, are, them) = match count {
        1 => ("has", "is", "it"),
        _ => ("have", "are", "them"),
    };
    let subject = format!("{topic}: {count} of {partitions} partitions");
    match problem {
        PartitionProblem::Leaderless => {
            format!("{subject} {have} no leader. Clients cannot read or write {them}.")
        }
        PartitionProblem::UnderMinInSync => {
            format!(
                "{subject} {have} too few replicas in sync. Producers with acks=all are refused."
            )
        }
        PartitionProblem::UnderReplicated => {
            format!("{subject} {are} under-replicated. Another failure may leave no leader.")
        }
    }
}

/// Formats a number with a noun in the singular or plural.
#[must_use]
pub fn pluralize(count: u64, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{} {noun}{plural}", grouped(count as f64))
}

/// The partition in which a group has the worst verdict.
#[derive(Clone, Copy, Debug)]
pub struct WorstPartition<'a> {
    /// The topic.
    pub topic: &'a str,
    /// The partition number.
    pub partition: u32,
    /// The group's verdict for the partition.
    pub verdict: Verdict,
    /// The age of the next record to be read.
    pub lag_ms: Option<i64>,
    /// Records per second produced and consumed.
    pub rates: Option<(f64, f64)>,
    /// The transactional ID that blocks the partition, if it is known.
    pub transaction: Option<&'a str>,
}

/// Describes whether a group keeps up and, if not, where and why.
#[must_use]
pub fn group(members: usize, worst: Option<WorstPartition<'_>>) -> String {
    let Some(worst) = worst else {
        return match members {
            0 => "The group has no members and no committed offsets.".to_owned(),
            _ => "The group has no committed offsets.".to_owned(),
        };
    };
    let location = format!(
        "partition {} of {}",
        worst.partition,
        visible(worst.topic, MAX_NAME_LEN)
    );
    let lag_text = worst.lag_ms.map_or_else(
        || "Behind".to_owned(),
        |ms| format!("{} behind", format_duration(ms)),
    );
    let rates = worst.rates.map(|(produced, read)| {
        format!(
            "{location} gets {} records/s, and {} are read",
            grouped(produced),
            grouped(read)
        )
    });
    match worst.verdict {
        Verdict::Idle => "The group has no members and no lag.".to_owned(),
        Verdict::KeepsUp => "It keeps up.".to_owned(),
        Verdict::NeverRead => format!("It has never read {location}."),
        Verdict::Blocked => match worst.transaction {
            Some(id) => format!(
                "The group waits for transaction {} in {location}.",
                visible(id, MAX_NAME_LEN)
            ),
            None => format!("The group waits for an open transaction in {location}."),
        },
        Verdict::Stuck => format!("{lag_text}, and not advancing in {location}."),
        Verdict::FallingBack => match rates {
            Some(rates) => format!("{lag_text} and falling further: {rates}."),
            None => format!("{lag_text} and falling further in {location}."),
        },
        Verdict::Behind if members == 0 => {
            format!("{lag_text} in {location}, and the group has no members.")
        }
        Verdict::Behind => match worst.rates {
            Some((produced, read)) if read > produced => {
                format!("{lag_text} in {location}, and catching up.")
            }
            _ => format!("{lag_text} in {location}."),
        },
    }
}

/// An access rule.
#[derive(Clone, Copy, Debug)]
pub struct Rule<'a> {
    /// The principal, such as `User:alice`.
    pub principal: &'a str,
    /// Whether the rule allows or denies.
    pub is_allowed: bool,
    /// The Kafka name of the operation.
    pub operation: &'a str,
    /// The resource type.
    pub resource: &'a str,
    /// The resource name.
    pub name: &'a str,
    /// Whether `name` is a prefix.
    pub is_prefix: bool,
    /// The client host, or `*`.
    pub host: &'a str,
}

/// Describes an access rule in a sentence.
#[must_use]
pub fn rule(rule: Rule<'_>) -> String {
    let subject = match rule.principal.strip_prefix("User:") {
        Some("*") => "All users".to_owned(),
        Some(user) => visible(user, MAX_NAME_LEN),
        None => visible(rule.principal, MAX_NAME_LEN),
    };
    let (subject, verb) = match (rule.is_allowed, rule.principal) {
        (true, _) => (subject, "may"),
        (false, "User:*") => ("No user".to_owned(), "may"),
        (false, _) => (subject, "may never"),
    };
    let action = match rule.operation {
        "All" => "do everything with".to_owned(),
        "AlterConfigs" => "change the settings of".to_owned(),
        "DescribeConfigs" => "see the settings of".to_owned(),
        operation => split_camel_case(operation),
    };
    let resource = match (rule.resource, rule.name, rule.is_prefix) {
        ("cluster", ..) => "the cluster".to_owned(),
        (kind, "*", false) => format!("every {kind}"),
        (kind, name, true) => format!(
            "each {kind} that begins with {}",
            visible(name, MAX_NAME_LEN)
        ),
        (kind, name, false) => format!("{kind} {}", visible(name, MAX_NAME_LEN)),
    };
    let from = match rule.host {
        "*" => String::new(),
        host => format!(", from {}", visible(host, MAX_NAME_LEN)),
    };
    format!("{subject} {verb} {action} {resource}{from}")
}

/// Splits a name into lowercase words: `ClusterAction` becomes `cluster action`.
fn split_camel_case(name: &str) -> String {
    let mut words = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !words.is_empty() {
            words.push(' ');
        }
        words.push(letter.to_ascii_lowercase());
    }
    words
}

/// Formats milliseconds in the most readable unit.
#[must_use]
pub fn format_duration(ms: i64) -> String {
    let ms = ms.max(0);
    let count = |count: i64, unit: &str| match count {
        1 => format!("1 {unit}"),
        _ => format!("{count} {unit}s"),
    };
    match ms {
        ..1_000 => format!("{ms} ms"),
        1_000..120_000 => count(ms / 1_000, "second"),
        120_000..7_200_000 => count(ms / 60_000, "minute"),
        7_200_000..172_800_000 => count(ms / 3_600_000, "hour"),
        _ => count(ms / 86_400_000, "day"),
    }
}

fn medians(stages: &[StageCounts]) -> Vec<(Stage, f64)> {
    let measured = stages.iter().filter(|stage| !stage.latency.is_empty());
    let measured = measured.filter_map(|counts| {
        let stage = Stage::from_name(&counts.stage)?;
        let is_produce = Stage::PRODUCE.contains(&stage);
        is_produce.then(|| (stage, counts.latency.quantile(0.5) as f64 / 1e3))
    });
    measured.collect()
}

/// Describes producer latency and its largest stages, compared with a named baseline period.
#[must_use]
pub fn latency(document: &Document, before: Option<(&str, &Document)>) -> String {
    let Some(total) = document.median_us() else {
        return "Nothing was produced in this time.".to_owned();
    };
    let mut largest = match document.breakdown.median() {
        Some(band) => band.stages().collect(),
        None => medians(&document.stages),
    };
    sort::by(&mut largest, |(_, left), (_, other)| other.total_cmp(left));
    let sum: f64 = largest.iter().map(|(_, us)| us).sum();
    let percent = |part: f64| format!("{:.0} %", 100.0 * part / sum.max(f64::MIN_POSITIVE));
    let stage_summary = match largest.as_slice() {
        [(stage, median), ..] if *median * 2.0 > sum => {
            format!(
                "The {} stage takes {} of that.",
                stage.name(),
                percent(*median)
            )
        }
        [(left, first), (other, second), ..] => format!(
            "The {} stage takes {} of that, and {} {}.",
            left.name(),
            percent(*first),
            other.name(),
            percent(*second)
        ),
        _ => String::new(),
    };
    let sentence = format!(
        "A batch is acknowledged after {} in the median. {stage_summary}",
        micros(total)
    );
    let compared = before.and_then(|(period, before)| Some((period, before.median_us()?)));
    match compared {
        Some((period, baseline)) if total > 2.0 * baseline && total - baseline > UNUSUAL_US => {
            format!(
                "{sentence} That is unusual: {period} it was {}.",
                micros(baseline)
            )
        }
        Some((period, baseline)) => format!(
            "{sentence} {} it was {}.",
            capitalize(period),
            micros(baseline)
        ),
        None => sentence,
    }
}

fn capitalize(text: &str) -> String {
    let mut letters = text.chars();
    let first = letters
        .next()
        .map(|letter| letter.to_uppercase().to_string());
    first.unwrap_or_default() + letters.as_str()
}

#[cfg(test)]
mod tests {
    use millrace_latency::{Counts, Latency};

    use super::*;

    fn stages(medians: &[(Stage, u64)]) -> Document {
        let stage = |(stage, us): &(Stage, u64)| {
            let mut latency = Latency::fine();
            latency.record(us * 1_000, 10);
            StageCounts::new(*stage, Counts::from(&latency))
        };
        Document {
            stages: medians.iter().map(stage).collect(),
            ..Document::default()
        }
    }

    #[test]
    fn the_slowest_stage_is_reported() {
        let now = stages(&[
            (Stage::Append, 11),
            (Stage::Device, 1_052),
            (Stage::Deliver, 99_000),
        ]);
        let sentence = latency(&now, None);
        assert_eq!(
            sentence,
            "A batch is acknowledged after 1.06 ms in the median. The device stage takes 99 % of that."
        );
        let baseline = stages(&[(Stage::Device, 900)]);
        assert!(
            latency(&now, Some(("since the start", &baseline)))
                .ends_with(" Since the start it was 900 \u{b5}s.")
        );
        let quick = stages(&[(Stage::Device, 200)]);
        let sentence = latency(&now, Some(("since the start", &quick)));
        assert!(
            sentence.contains("That is unusual: since the start it was 200"),
            "{sentence}"
        );
        let even = stages(&[
            (Stage::Receive, 40),
            (Stage::Queue, 35),
            (Stage::Device, 25),
        ]);
        let sentence = latency(&even, None);
        assert!(
            sentence.ends_with("The receive stage takes 40 % of that, and queue 35 %."),
            "{sentence}"
        );
        assert_eq!(
            latency(&stages(&[]), None),
            "Nothing was produced in this time."
        );
    }

    #[test]
    fn a_group_is_described_by_its_worst_partition() {
        let worst = |verdict, rates| WorstPartition {
            topic: "orders",
            partition: 3,
            verdict,
            lag_ms: Some(720_000),
            rates,
            transaction: None,
        };
        assert_eq!(
            group(5, Some(worst(Verdict::FallingBack, Some((5_700.0, 400.0))))),
            "12 minutes behind and falling further: partition 3 of orders gets 5\u{202f}700 records/s, and 400 are read."
        );
        assert_eq!(
            group(5, Some(worst(Verdict::KeepsUp, None))),
            "It keeps up."
        );
        assert_eq!(
            group(0, Some(worst(Verdict::Behind, None))),
            "12 minutes behind in partition 3 of orders, and the group has no members."
        );
        assert_eq!(
            group(0, None),
            "The group has no members and no committed offsets."
        );
    }

    #[test]
    fn an_acl_is_described_as_a_sentence() {
        let read = Rule {
            principal: "User:alice",
            is_allowed: true,
            operation: "Read",
            resource: "topic",
            name: "orders",
            is_prefix: false,
            host: "*",
        };
        assert_eq!(rule(read), "alice may read topic orders");
        let deny_rule = Rule {
            principal: "User:*",
            is_allowed: false,
            operation: "AlterConfigs",
            name: "pay",
            is_prefix: true,
            host: "10.0.0.0/8",
            ..read
        };
        assert_eq!(
            rule(deny_rule),
            "No user may change the settings of each topic that begins with pay, from 10.0.0.0/8"
        );
    }

    #[test]
    fn problems_describe_their_effect_on_clients() {
        assert_eq!(
            partition_problem("payments", PartitionProblem::UnderMinInSync, 2, 12),
            "payments: 2 of 12 partitions have too few replicas in sync. Producers with acks=all are refused."
        );
        assert!(
            partition_problem("t", PartitionProblem::Leaderless, 1, 1)
                .contains("has no leader. Clients cannot read or write it.")
        );
    }
}
