//! Parses both metrics text formats with independent parsers that follow the specifications.

use std::collections::{BTreeMap, BTreeSet};

use millrace_engine::metrics::{
    BlockedPartition, BrokerReport, Counter, Exposition, Gauge, GroupProgress, GroupsInState,
    GroupsReport, Report, ShardMetrics, ShareLag, Stage, TransactionsReport,
};
use millrace_model::{ErrorCode, ShardId, TopicId};

use crate::broker_report::broker;

type Labels = BTreeMap<String, String>;

#[derive(Default)]
struct Family {
    kind: String,
    unit: String,
    help: String,
    samples: Vec<(String, Labels, f64)>,
}

/// Parses the text and validates it against the specification.
fn parse(text: &str) -> BTreeMap<String, Family> {
    let body = text
        .strip_suffix("# EOF\n")
        .expect("the text ends with # EOF");
    let mut families = BTreeMap::<String, Family>::new();
    let mut current = String::new();
    for line in body.lines() {
        if let Some(comment) = line.strip_prefix("# ") {
            let mut words = comment.splitn(3, ' ');
            let (keyword, name) = (words.next().unwrap(), words.next().unwrap());
            let rest = words.next().unwrap_or_default().to_owned();
            if keyword == "TYPE" {
                assert!(
                    !families.contains_key(name),
                    "the family {name} is contiguous"
                );
                current = name.to_owned();
            }
            assert_eq!(current, name, "the metadata of a family is contiguous");
            let family = families.entry(current.clone()).or_default();
            assert!(family.samples.is_empty(), "metadata come before samples");
            match keyword {
                "TYPE" => family.kind = rest,
                "UNIT" => family.unit = rest,
                "HELP" => family.help = rest,
                _ => panic!("unknown comment {line}"),
            }
        } else {
            let family = families.get_mut(&current).expect("a type comes first");
            family.samples.push(sample(line));
        }
    }
    families
}

fn sample(line: &str) -> (String, Labels, f64) {
    let Some((name, rest)) = line.split_once('{') else {
        let (name, value) = line.split_once(' ').unwrap();
        return (name.to_owned(), Labels::new(), value.parse().unwrap());
    };
    let (labels, value) = rest.split_once("} ").unwrap();
    let label = |text: &str| {
        let (name, value) = text.split_once('=').unwrap();
        let value = value.strip_prefix('"').unwrap().strip_suffix('"').unwrap();
        assert!(!value.contains(['"', '\\', '\n']));
        (name.to_owned(), value.to_owned())
    };
    let pairs: Vec<_> = labels.split(',').map(label).collect();
    let unique: Labels = pairs.iter().cloned().collect();
    assert_eq!(unique.len(), pairs.len(), "labels are named once: {line}");
    (name.to_owned(), unique, value.parse().unwrap())
}

/// Returns the sample suffixes of a metric type.
fn suffixes(kind: &str) -> &'static [&'static str] {
    match kind {
        "counter" => &["_total"],
        "gauge" => &[""],
        "info" => &["_info"],
        "histogram" => &["_bucket", "_count", "_sum"],
        _ => panic!("unknown kind {kind}"),
    }
}

fn example() -> String {
    example_in(Exposition::OpenMetrics)
}

fn example_in(format: Exposition) -> String {
    let metrics = [ShardMetrics::new(ShardId(0)), ShardMetrics::new(ShardId(1))];
    metrics[0].kafka_request("Produce", std::time::Duration::from_millis(1));
    metrics[0].add(Counter::BytesIn, 123);
    metrics[1].add(Counter::BytesIn, 7);
    metrics[1].set(Gauge::OpenFiles, 9);
    metrics[0].count_rejected_append(ErrorCode::CorruptMessage);
    for nanos in [900, 1_500, 83_000, 95_000, 1_900_000_000, 30_000_000_000] {
        metrics[0].record(Stage::Device, TopicId([1; 16]), nanos);
    }
    let snapshots = metrics.each_ref().map(ShardMetrics::snapshot);
    let groups = GroupsReport {
        states: vec![GroupsInState {
            group_type: "classic",
            state: "Stable",
            groups: 1,
            members: 3,
        }],
        share_lags: vec![ShareLag {
            group: "q".to_owned(),
            topic: "t".to_owned(),
            partition: 0,
            records: 2,
        }],
        progress: vec![GroupProgress {
            group: "g".to_owned(),
            topic: "t".to_owned(),
            partition: 0,
            committed: 5,
            high_watermark: Some(7),
        }],
        omitted: 0,
    };
    let transactions = TransactionsReport {
        held_back: vec![BlockedPartition {
            topic: "orders".to_owned(),
            partition: 7,
            lag: 12,
        }],
        omitted: 0,
        overdue: 1,
    };
    let report = Report {
        shards: &snapshots,
        broker: &broker(),
        groups: &groups,
        transactions: &transactions,
    };
    report.render(format)
}

/// The documented alerts and dashboard refer only to existing metrics.
#[test]
fn metrics_in_the_manual_are_exposed() {
    let families = parse(&example());
    let samples = families.values().flat_map(|family| &family.samples);
    let samples: BTreeSet<&str> = samples.map(|(name, ..)| name.as_str()).collect();
    for file in ["alerts.yml", "dashboard.json", "jmx.md"] {
        let path = format!("{}/../../docs/{file}", env!("CARGO_MANIFEST_DIR"));
        let text = std::fs::read_to_string(path).unwrap();
        let words = text.split(|character: char| character != '_' && !character.is_alphanumeric());
        let names = words.filter(|it| it.starts_with("millrace_") || it.starts_with("process_"));
        let names: BTreeSet<&str> = names.collect();
        assert!(names.len() > 10, "{file}");
        for name in names {
            // The table names a histogram without the suffix of a sample.
            let is_histogram = file == "jmx.md" && samples.contains(&*format!("{name}_bucket"));
            assert!(samples.contains(name) || is_histogram, "{name} in {file}");
        }
    }
}

#[test]
fn the_text_follows_the_specification() {
    let families = parse(&example());
    let mut names = BTreeSet::new();
    for (name, family) in &families {
        assert!(name.starts_with("millrace_") || name.starts_with("process_"));
        assert!(
            name.bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_')
        );
        assert!(
            !name.ends_with("_total"),
            "{name}: the suffix belongs to the sample name"
        );
        assert!(family.help.ends_with('.'), "{name} has help");
        let unit = &family.unit;
        assert!(
            unit.is_empty() || name.ends_with(&format!("_{unit}")),
            "{name} names its unit"
        );
        for (sample, labels, value) in &family.samples {
            let suffix = sample
                .strip_prefix(name.as_str())
                .expect("samples carry the name");
            assert!(suffixes(&family.kind).contains(&suffix), "{sample}");
            assert!(*value >= 0.0 || family.kind == "gauge");
            assert!(
                names.insert((sample.clone(), labels.clone())),
                "{sample} {labels:?} once"
            );
        }
    }
    assert!(families.len() > Counter::COUNT + Gauge::COUNT);
}

#[test]
fn values_are_labelled_with_their_shard() {
    let families = parse(&example());
    let value_of = |family: &str, shard: &str| {
        let samples = &families[family].samples;
        samples
            .iter()
            .find(|(_, labels, _)| labels["shard"] == shard)
            .unwrap()
            .2
    };
    assert_eq!(value_of("millrace_produced_bytes", "0"), 123.0);
    assert_eq!(value_of("millrace_produced_bytes", "1"), 7.0);
    assert_eq!(value_of("millrace_open_files", "1"), 9.0);
    let errors = &families["millrace_append_errors"].samples;
    assert_eq!(errors.len(), 1);
    assert_eq!(errors[0].1["error"], "CORRUPT_MESSAGE");
}

#[test]
fn histograms_are_cumulative_and_end_in_their_count() {
    let families = parse(&example());
    let family = &families["millrace_stage_duration_seconds"];
    assert_eq!(
        (family.kind.as_str(), family.unit.as_str()),
        ("histogram", "seconds")
    );
    let device = |suffix: &str| -> Vec<(Labels, f64)> {
        let expected = format!("millrace_stage_duration_seconds{suffix}");
        let samples = family.samples.iter().filter(|(name, labels, _)| {
            *name == expected && labels["shard"] == "0" && labels["stage"] == "device"
        });
        samples
            .map(|(_, labels, value)| (labels.clone(), *value))
            .collect()
    };
    let buckets = device("_bucket");
    let bucket_count = |le: &str| {
        buckets
            .iter()
            .find(|(labels, _)| labels["le"] == le)
            .unwrap()
            .1
    };
    assert_eq!(
        [
            bucket_count("0.000001"),
            bucket_count("0.000002"),
            bucket_count("0.0001")
        ],
        [1.0, 2.0, 4.0]
    );
    assert_eq!(
        [
            bucket_count("1.0"),
            bucket_count("2.0"),
            bucket_count("10.0"),
            bucket_count("+Inf")
        ],
        [4.0, 5.0, 5.0, 6.0]
    );
    let bounds: Vec<f64> = buckets
        .iter()
        .map(|(labels, _)| labels["le"].parse().unwrap())
        .collect();
    assert!(bounds.is_sorted() && buckets.iter().map(|(_, count)| count).is_sorted());
    assert_eq!(device("_count")[0].1, 6.0);
    assert!((device("_sum")[0].1 - 31.900_180_4).abs() < 1e-9);
}

#[test]
fn broker_wide_metrics_appear_once() {
    let families = parse(&example());
    let single_sample = |family: &str| {
        let samples = &families[family].samples;
        assert_eq!(samples.len(), 1, "{family}");
        samples[0].2
    };
    for (family, value) in [
        ("millrace_ready", 1.0),
        ("millrace_cluster_leaderless_partitions", 2.0),
        ("millrace_cluster_under_replicated_partitions", 5.0),
        ("millrace_cluster_under_min_isr_partitions", 3.0),
        ("millrace_cluster_brokers", 1.0),
        ("millrace_metadata_leader_id", -1.0),
        ("millrace_metadata_leads", 0.0),
        ("millrace_metadata_lag", 9.0),
        ("millrace_metadata_member_lag", 8.0),
        ("millrace_filesystem_free_bytes", 1_073_741_824.0),
        ("millrace_certificate_remaining_seconds", -5.0),
        ("process_cpu_seconds", 1.5),
        ("process_open_fds", 17.0),
        ("process_start_time_seconds", 1_766_292_000.25),
    ] {
        assert_eq!(single_sample(family), value, "{family}");
    }
}

#[test]
fn unknown_values_are_omitted() {
    let report = Report {
        shards: &[],
        broker: &BrokerReport::default(),
        groups: &GroupsReport::default(),
        transactions: &TransactionsReport::default(),
    };
    let families = parse(&report.render(Exposition::OpenMetrics));
    let is_exposed = |name: &str| families.keys().any(|family| family.starts_with(name));
    assert!(is_exposed("millrace_ready") && is_exposed("process_cpu"));
    for name in [
        "millrace_cluster",
        "millrace_metadata",
        "millrace_filesystem",
    ] {
        assert!(!is_exposed(name), "{name}");
    }
}

/// The older format has five types, and names a metric after its samples.
#[test]
fn the_older_format_omits_open_metrics_extensions() {
    let text = example_in(Exposition::Prometheus);
    let (mut types, mut with_help) = (BTreeMap::new(), BTreeSet::new());
    let mut samples = BTreeSet::new();
    for line in text.lines() {
        let words: Vec<&str> = line.splitn(4, ' ').collect();
        match words[..] {
            ["#", "TYPE", name, kind] => {
                assert!(["counter", "gauge", "histogram"].contains(&kind), "{line}");
                assert!(types.insert(name.to_owned(), kind).is_none(), "{line}");
            }
            ["#", "HELP", name, help] => {
                assert!(
                    !help.is_empty() && with_help.insert(name.to_owned()),
                    "{line}"
                );
            }
            ["#", ..] => panic!("only TYPE and HELP are known: {line}"),
            _ => {
                let (name, labels, _) = sample(line);
                let family = match types.get(&name) {
                    Some(_) => name.as_str(),
                    None => name.rsplit_once('_').unwrap().0,
                };
                let is_part = types[family] == "histogram";
                assert_eq!(is_part, family != name, "{line}");
                assert_eq!(
                    types[family] == "counter",
                    name.ends_with("_total"),
                    "{line}"
                );
                assert!(samples.insert((name, labels)), "{line} once");
            }
        }
    }
    assert!(types.keys().all(|name| with_help.contains(name)));
    // Both formats have the same samples.
    let families = parse(&example());
    let newer = families.into_values().flat_map(|family| family.samples);
    let newer: BTreeSet<_> = newer.map(|(name, labels, _)| (name, labels)).collect();
    assert_eq!(samples, newer);
}
