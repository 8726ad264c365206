//! Tests how the configuration file, the environment and flags combine.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
use std::path::Path;

use millrace_model::TopicSettings;

use super::keys::topic_default_keys;
use super::*;

fn toml(text: &str) -> Result<Layers, ConfigError> {
    Layers::default().toml(text, Path::new("test.toml"))
}

fn variables<'a>(pairs: &[(&'a str, &'a str)]) -> Vec<(String, String)> {
    pairs
        .iter()
        .map(|(name, text)| ((*name).to_owned(), (*text).to_owned()))
        .collect()
}

#[test]
fn defaults_are_valid_and_match_the_topic_defaults() {
    let config = Layers::default().build().unwrap().config;
    assert_eq!(config.topic_defaults(), TopicSettings::default());
}

#[test]
fn paths_expand_the_tilde_and_reject_variables() {
    let path = |text: &str| Layers::default().flag("data.dir", text).unwrap().build();
    let home = std::env::home_dir().unwrap();
    assert_eq!(path("~/data").unwrap().config.data_dir, home.join("data"));
    assert_eq!(path("./~x").unwrap().config.data_dir, Path::new("./~x"));
    let error = path("$HOME/data").unwrap_err().to_string();
    assert!(error.contains("without variables"), "{error}");
}

#[test]
fn an_export_interval_of_zero_is_rejected() {
    let layers = Layers::default().flag("otlp.interval.ms", "0").unwrap();
    let error = layers.build().unwrap_err().to_string();
    assert!(error.contains("greater than 0"), "{error}");
}

#[test]
fn errors_mention_the_unlimited_value() {
    let config = Layers::default().flag("log.retention.ms", "forever");
    let error = config.unwrap().build().unwrap_err().to_string();
    assert!(error.contains("-1 for no limit"), "{error}");
}

#[test]
fn every_topic_default_reaches_its_setting() {
    assert!(topic_default_keys().count() >= 18);
    for (key, setting) in topic_default_keys() {
        let key = key.name;
        let value = match setting {
            "message.timestamp.type" => "LogAppendTime",
            "write.caching" | "unclean.leader.election.enable" => "true",
            "cleanup.policy" => "compact",
            "min.cleanable.dirty.ratio" => "0.25",
            _ => "70000",
        };
        let value = if setting == "min.insync.replicas" {
            "3"
        } else {
            value
        };
        let config = Layers::default()
            .flag(key, value)
            .unwrap()
            .build()
            .unwrap()
            .config;
        let mut expected = TopicSettings::default();
        expected.set(setting, value).unwrap();
        assert_eq!(config.topic_defaults(), expected, "{key}");
    }
}

#[test]
fn dirty_ratio_and_compaction_lags_are_validated() {
    let config = toml("log.cleaner.min.cleanable.ratio = 0.25").unwrap();
    let defaults = config.build().unwrap().config.topic_defaults();
    assert_eq!(defaults.min_cleanable_dirty_ratio.to_string(), "0.25");
    let inverted = "log.cleaner.min.compaction.lag.ms = 2\nlog.cleaner.max.compaction.lag.ms = 1";
    let error = toml(inverted).unwrap().build().unwrap_err().to_string();
    assert!(error.contains("is above"), "{error}");
}

#[test]
fn flag_over_environment_over_file_over_default() {
    let layers = toml("num.partitions = 2\nnode.id = 2\ncores = 2").unwrap();
    let layers = layers.environment(variables(&[
        ("MILLRACE_NUM_PARTITIONS", "3"),
        ("MILLRACE_NODE_ID", "3"),
        ("HOME", "/root"),
    ]));
    let effective = layers.flag("num.partitions", "4").unwrap().build().unwrap();
    assert_eq!(effective.config.num_partitions.get(), 4);
    assert_eq!(effective.config.node_id, 3);
    assert_eq!(effective.config.cores.shards(1).get(), 2);
    let printed = effective.to_toml();
    for line in [
        "num.partitions = 4 # --num-partitions",
        "node.id = 3 # MILLRACE_NODE_ID",
        "cores = 2 # test.toml",
        "quic = \"0.0.0.0:9644\" # default",
    ] {
        assert!(
            printed.lines().any(|printed| printed == line),
            "{line} in\n{printed}"
        );
    }
}

#[test]
fn the_printed_configuration_is_a_configuration_file() {
    let text = "log.retention.ms = -1
        broker.rack = 'a # \"x\"'
        log.roll.hours = 12
        compression.type = 'gzip'
        num.io.threads = 8";
    let layers = toml(text).unwrap();
    let effective = layers.build().unwrap();
    let reloaded = toml(&effective.to_toml()).unwrap().build().unwrap();
    assert_eq!(reloaded.config, effective.config);
}

#[test]
fn an_unknown_key_suggests_the_closest() {
    for (text, closest) in [
        ("log.retention.mss = 1", "did you mean `log.retention.ms`?"),
        ("num_partitions = 1", "did you mean `num.partitions`?"),
        (
            "[log.segment]\nbites = 1",
            "did you mean `log.segment.bytes`?",
        ),
        ("colour = 1", "`millrace config` lists all keys"),
    ] {
        let error = toml(text).unwrap().build().unwrap_err().to_string();
        assert!(
            error.contains(closest) && error.contains("test.toml"),
            "{error}"
        );
    }
}

#[test]
fn unknown_variables_are_reported_except_tool_variables() {
    let layers = Layers::default().environment(variables(&[
        ("MILLRACE_PORT", "tcp://10.0.0.1:9644"),
        ("MILLRACE_BROKER", "localhost:9644"),
        ("MILLRACE_CONFIG", "x"),
    ]));
    let warnings = layers.build().unwrap().warnings;
    let [port] = &warnings[..] else {
        panic!("expected one warning: {warnings:?}")
    };
    assert!(
        port.contains("variable MILLRACE_PORT is not a setting"),
        "{port}"
    );
    let layers = Layers::default().environment(variables(&[("MILLRACE_DATADIR", "/data")]));
    let warnings = layers.build().unwrap().warnings;
    assert!(
        warnings[0].contains("did you mean MILLRACE_DATA_DIR?"),
        "{warnings:?}"
    );
}

#[test]
fn an_invalid_value_reports_key_source_and_valid_values() {
    let error = toml("log.segment.bytes = \"many\"")
        .unwrap()
        .build()
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        "log.segment.bytes = `many` (test.toml): expected a number of bytes, for example 1048576 or 64MiB"
    );
    let layers = Layers::default().environment(variables(&[("MILLRACE_LOG_SEGMENT_BYTES", "1")]));
    let error = layers.build().unwrap_err().to_string();
    assert!(
        error.contains("MILLRACE_LOG_SEGMENT_BYTES") && error.contains("14"),
        "{error}"
    );
    assert!(toml("cores = 1.5").unwrap().build().is_err());
    assert!(toml("cores = [1]").is_err());
    let error = |key: &str, text: &str| {
        let built = Layers::default().flag(key, text).unwrap().build();
        built.unwrap_err().to_string()
    };
    for (key, port) in [("kafka", "9092"), ("http", "9645"), ("quic", "9644")] {
        let error = error(key, "localhost");
        assert!(error.contains(&format!("localhost:{port}")), "{error}");
        assert!(!error.contains("{port}"), "{error}");
    }
    assert!(error("advertised.quic", "x").contains("example.com:9644"));
    let key_only = Layers::default()
        .flag("tls.key.file", "key.pem")
        .unwrap()
        .build();
    assert!(matches!(key_only, Err(ConfigError::Conflict(_))));
}

#[test]
fn no_key_is_a_prefix_of_another_or_shares_its_flag_or_variable() {
    for (at, a) in KEYS.iter().enumerate() {
        for b in &KEYS[at + 1..] {
            let (short, long) = (a.name.min(b.name), a.name.max(b.name));
            assert!(
                !long.starts_with(&format!("{short}.")),
                "{short} and {long}"
            );
            assert_ne!(a.flag(), b.flag());
            assert_ne!(a.variable(), b.variable());
        }
    }
}

#[test]
fn a_missing_or_huge_file_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let missing = Layers::default().file(&dir.path().join("none.toml"));
    assert!(matches!(missing, Err(ConfigError::Read { .. })));
    let huge = dir.path().join("huge.toml");
    std::fs::File::create(&huge)
        .unwrap()
        .set_len(2 << 20)
        .unwrap();
    assert!(matches!(
        Layers::default().file(&huge),
        Err(ConfigError::Syntax { .. })
    ));
}

#[test]
fn value_syntax_is_the_same_in_all_sources() {
    let spellings = [
        ("log.segment.bytes", "1GB", "1073741824"),
        ("shard.memory.bytes", " 512 m ", "536870912"),
        ("log.retention.ms", "7 days", "604800000"),
        ("log.retention.bytes", "-1", "-1"),
        ("log.message.timestamp.before.max.ms", "1w", "604800000"),
        (
            "log.flush.interval.ms",
            "9223372036854775807",
            "9223372036854775807",
        ),
        ("offsets.retention.minutes", "7 days", "10080"),
        ("auto.create.topics.enable", "False", "false"),
        ("kafka", ":9093", "0.0.0.0:9093"),
        (
            "advertised.listeners",
            "PLAINTEXT://broker:9092",
            "broker:9092",
        ),
        ("log.level", "warning", "warning"),
    ];
    for (key, text, value) in spellings {
        let quoted = format!("{key} = \"{text}\"");
        let bare = format!("{key}={text}");
        let variable = format!("MILLRACE_{}", key.to_uppercase().replace('.', "_"));
        let sources = [
            toml(&quoted),
            toml(&bare),
            Layers::default().toml(&bare, Path::new("server.properties")),
            Ok(Layers::default()
                .environment([(variable.replace("MILLRACE", "KAFKA"), text.to_owned())])),
            Ok(Layers::default().environment([(variable, text.to_owned())])),
            Layers::default().flag(key, text),
        ];
        for layers in sources {
            let config = layers.unwrap().build().unwrap().config;
            let entries = config.entries();
            let entry = entries.iter().find(|entry| entry.name == key).unwrap();
            assert_eq!(entry.value, value, "{key} = {text}");
        }
    }
}

/// A typical configuration of a Kafka broker that is also a controller.
const SERVER_PROPERTIES: &str = "# written for Kafka
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@localhost:9093
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
inter.broker.listener.name=PLAINTEXT
advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT
num.network.threads=3
socket.request.max.bytes=104857600
log.dirs=/var/lib/kafka
num.partitions=4
log.retention.hours=48
log.segment.bytes=1073741824
a.plugin.of.somebody=x
";

#[test]
fn a_kafka_properties_file_is_a_valid_configuration() {
    for name in ["server.properties", "kafka.conf"] {
        let layers = Layers::default()
            .toml(SERVER_PROPERTIES, Path::new(name))
            .unwrap();
        let effective = layers.build().unwrap();
        let config = &effective.config;
        assert_eq!(config.kafka.0, Some("0.0.0.0:9092".parse().unwrap()));
        assert_eq!(
            config.advertised_listeners.0,
            Some(("localhost".to_owned(), 9092))
        );
        assert_eq!(config.data_dir, Path::new("/var/lib/kafka"));
        assert_eq!((config.node_id, config.num_partitions.get()), (1, 4));
        assert!(config.cluster().is_none());
        assert_eq!(config.topic_defaults().retention_ms, Some(48 * 3_600_000));
        let warnings = effective.warnings.join("\n");
        assert!(warnings.contains("num.network.threads"), "{warnings}");
        assert!(!warnings.contains("log.dirs"), "{warnings}");
    }
}

#[test]
fn aliases_follow_kafka_precedence_and_the_last_source_wins() {
    let retention = |layers: Layers| layers.build().unwrap().config.log_retention;
    let all_units = "log.retention.hours = 1\nlog.retention.ms = 5\nlog.retention.minutes = 1";
    assert_eq!(
        retention(toml(all_units).unwrap()),
        Unlimited::Limit(Age(5))
    );
    let two = "log.retention.minutes = 1\nlog.retention.hours = 1";
    assert_eq!(retention(toml(two).unwrap()), Unlimited::Limit(Age(60_000)));
    let flags = toml(all_units)
        .unwrap()
        .flag("log.retention.hours", "2")
        .unwrap();
    assert_eq!(retention(flags), Unlimited::Limit(Age(7_200_000)));
}

#[test]
fn hints_are_relevant_and_errors_use_the_given_name() {
    let error = toml("log.retention.days = 7")
        .unwrap()
        .build()
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("unknown key") && !error.contains("did you mean"),
        "{error}"
    );
    let error = toml("log.retention.hours = \"many\"")
        .unwrap()
        .build()
        .unwrap_err()
        .to_string();
    assert!(error.starts_with("log.retention.hours = `many`"), "{error}");
    let properties = |text| {
        Layers::default()
            .toml(text, Path::new("server.properties"))
            .unwrap()
            .build()
    };
    let error = properties("num.partition=3").unwrap_err().to_string();
    assert!(error.contains("did you mean `num.partitions`?"), "{error}");
    let error = properties("log.dirs=/a,/a/b").unwrap_err().to_string();
    assert!(
        error.contains("log.dirs") && error.contains("none inside another"),
        "{error}"
    );
}

#[test]
fn an_empty_file_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("millrace.toml");
    for (text, warnings) in [("", 1), ("\n \n", 1), ("# nothing yet\n", 0)] {
        std::fs::write(&path, text).unwrap();
        let effective = Layers::default().file(&path).unwrap().build().unwrap();
        assert_eq!(
            effective.warnings.len(),
            warnings,
            "{text:?}: {:?}",
            effective.warnings
        );
    }
}

/// The additional settings in Kafka 3's `config/server.properties`.
const KAFKA_3_PROPERTIES: &str = "broker.id=1
socket.send.buffer.bytes=102400
num.recovery.threads.per.data.dir=1
offsets.topic.replication.factor=1
transaction.state.log.min.isr=1
log.retention.check.interval.ms=300000
zookeeper.connect=localhost:2181
zookeeper.connection.timeout.ms=6000
group.initial.rebalance.delay.ms=0
";

#[test]
fn a_kafka_properties_file_may_have_any_name_and_come_from_any_editor() {
    let dir = tempfile::tempdir().unwrap();
    let lines = SERVER_PROPERTIES.lines().chain(KAFKA_3_PROPERTIES.lines());
    let lines = lines.filter(|line| !line.starts_with("node.id"));
    let text: String = lines.map(|line| format!("{line} \t\r\n")).collect();
    for name in ["server.properties", "millrace.toml"] {
        let path = dir.path().join(name);
        std::fs::write(&path, format!("\u{feff}# wichtig: für alle\r\n{text}")).unwrap();
        let effective = Layers::default().file(&path).unwrap().build().unwrap();
        let config = &effective.config;
        assert_eq!(config.data_dir, Path::new("/var/lib/kafka"));
        assert_eq!((config.node_id, config.num_partitions.get()), (1, 4));
        let warnings = effective.warnings.join("\n");
        let part = "zookeeper.connect, zookeeper.connection.timeout.ms; there is no ZooKeeper";
        assert!(warnings.contains(part), "{warnings}");
    }
}

#[test]
fn a_password_in_a_url_is_not_printed() {
    let text = "schema.registry.url = \"https://app:s3cret@registry\"\notlp.endpoint = \"http://collector/a@b\"";
    let printed = toml(text).unwrap().build().unwrap().to_toml();
    assert!(!printed.contains("s3cret") && printed.contains("http://collector/a@b"));
}
