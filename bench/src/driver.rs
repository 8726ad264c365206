//! Kafka driver files of the OpenMessaging Benchmark: YAML with blocks of Java properties.
//!
//! **Invariant:** every property is applied, overridden by an option, or named in a note. Notes
//! contain no values, because those can be passwords.

use std::collections::BTreeMap;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;
use millrace_engine::config::properties;

use crate::options::{Load, Setting};
use crate::yaml::{Entries, Node};

const KEYS: [&str; 8] = [
    "name",
    "driverClass",
    "replicationFactor",
    "reset",
    "topicConfig",
    "commonConfig",
    "producerConfig",
    "consumerConfig",
];

/// The defaults of `batch.size` and `linger.ms` in Kafka 4.
const BATCH_SIZE: u64 = 16_384;
const LINGER_MS: u32 = 5;

/// The default of `auto.commit.interval.ms`.
const AUTO_COMMIT_MS: u32 = 5_000;

/// Sets the options of `load` that the command line does not have; `is_explicit` reports that for
/// those with a default. Returns a note if any key is not honoured.
///
/// # Errors
/// A message that names the file and the invalid key.
pub fn apply(
    path: &Path,
    load: &mut Load,
    is_explicit: &dyn Fn(&str) -> bool,
) -> Result<Option<String>, String> {
    let ignored = Node::read(path)
        .and_then(|document| configure(&Entries::new(&document, &KEYS)?, load, is_explicit))
        .map_err(|reason| format!("{}: {reason}", path.display()))?;
    Ok((!ignored.is_empty())
        .then(|| format!("driver keys that are NOT honoured: {}", ignored.join(", "))))
}

/// Returns the keys that are not honoured.
fn configure(
    file: &Entries<'_>,
    load: &mut Load,
    is_explicit: &dyn Fn(&str) -> bool,
) -> Result<Vec<String>, String> {
    let class = file.require::<String>("driverClass", "text")?;
    if !class.ends_with("KafkaBenchmarkDriver") && !class.ends_with("RedpandaBenchmarkDriver") {
        return Err(file.invalid("driverClass", "a KafkaBenchmarkDriver"));
    }
    let mut producer = Properties::read(file, &["commonConfig", "producerConfig"])?;
    let mut consumer = Properties::read(file, &["commonConfig", "consumerConfig"])?;
    // A property that both kinds of client have is honoured if either kind uses it.
    let common = Properties::read(file, &["commonConfig"])?;
    let shared: Vec<String> = consumer
        .0
        .iter()
        .filter(|&(name, value)| {
            [&common, &producer]
                .iter()
                .any(|other| other.0.get(name) == Some(value))
        })
        .map(|(name, _)| name.clone())
        .collect();
    set_connection(&mut producer, load)?;
    set_producer(&mut producer, load, is_explicit)?;
    set_consumer(&mut consumer, load)?;
    for name in shared {
        if consumer.0.remove(&name).is_none() {
            producer.0.remove(&name);
        }
    }
    producer.0.append(&mut consumer.0);
    let mut ignored: Vec<_> = producer.0.into_keys().collect();
    if load.application.topic.is_empty() {
        set_topics(file, load)?;
    } else {
        ignored.extend(["replicationFactor", "topicConfig"].map(str::to_owned));
    }
    // It would delete the topics of earlier runs.
    if file.flag("reset")? {
        ignored.push("reset".to_owned());
    }
    Ok(ignored)
}

fn set_topics(file: &Entries<'_>, load: &mut Load) -> Result<(), String> {
    load.replicas = load
        .replicas
        .or(file.get("replicationFactor", "a number from 1 to 255")?);
    for (name, value) in Properties::read(file, &["topicConfig"])?.0 {
        if load
            .topic_settings()
            .iter()
            .all(|(existing, _)| *existing != name)
        {
            load.topic_config.push(Setting { name, value });
        }
    }
    Ok(())
}

fn set_connection(client: &mut Properties, load: &mut Load) -> Result<(), String> {
    let servers = client.0.remove("bootstrap.servers");
    if load.kafka.is_none() {
        if load.broker.is_some() || load.selects_embedded() {
            return Ok(());
        }
        load.kafka = Some(servers.ok_or("bootstrap.servers is missing: set it or --kafka")?);
    }
    let protocol = client
        .take(
            "security.protocol",
            "PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL",
            |text| {
                ["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]
                    .into_iter()
                    .find(|name| name.eq_ignore_ascii_case(text))
            },
        )?
        .unwrap_or_default();
    let access = &mut load.access;
    access.tls |= protocol.ends_with("SSL");
    if access.sasl_mechanism.is_some() {
        client.0.remove("sasl.mechanism");
    } else if protocol.starts_with("SASL") {
        access.sasl_mechanism = Some(
            client
                .choice("sasl.mechanism")?
                .ok_or("sasl.mechanism is missing, and GSSAPI is not supported")?,
        );
    }
    Ok(())
}

fn set_producer(
    producer: &mut Properties,
    load: &mut Load,
    is_explicit: &dyn Fn(&str) -> bool,
) -> Result<(), String> {
    if let Some(acks) = producer.choice("acks")?.filter(|_| !is_explicit("acks")) {
        load.acks = acks;
    }
    if let Some(codec) = producer
        .choice("compression.type")?
        .filter(|_| !is_explicit("compression"))
    {
        load.compression = codec;
    }
    let linger = producer.number("linger.ms")?.unwrap_or(LINGER_MS);
    load.linger
        .get_or_insert(Duration::from_millis(linger.into()));
    load.batch_bytes
        .get_or_insert(producer.number("batch.size")?.unwrap_or(BATCH_SIZE));
    load.in_flight = load
        .in_flight
        .or(producer.number("max.in.flight.requests.per.connection")?);
    load.application.idempotent = load
        .application
        .idempotent
        .or(producer.flag("enable.idempotence")?);
    Ok(())
}

fn set_consumer(consumer: &mut Properties, load: &mut Load) -> Result<(), String> {
    if load.kafka.is_some() {
        load.fetch = load.fetch.or(consumer.number("max.partition.fetch.bytes")?);
    }
    // Groups join before the first record is sent, so every policy starts at that record.
    consumer.0.remove("auto.offset.reset");
    let auto_commit = consumer.0.get("enable.auto.commit");
    let is_automatic = auto_commit.is_some_and(|value| value.eq_ignore_ascii_case("true"));
    // Without automatic commits, that benchmark commits after each poll, as a workload does by
    // default over the Kafka protocol.
    if is_automatic || load.kafka.is_some() {
        consumer.flag("enable.auto.commit")?;
    }
    if is_automatic || load.kafka.is_none() {
        let interval = consumer.number("auto.commit.interval.ms")?;
        let interval = Duration::from_millis(interval.unwrap_or(AUTO_COMMIT_MS).max(1).into());
        load.application.commit_interval.get_or_insert(interval);
    }
    Ok(())
}

/// The properties that have not been applied yet.
struct Properties(BTreeMap<String, String>);

impl Properties {
    /// Reads blocks, of which the later override the earlier.
    fn read(file: &Entries<'_>, blocks: &[&str]) -> Result<Self, String> {
        let mut properties = BTreeMap::new();
        for block in blocks {
            let text: String = file.get(block, "text")?.unwrap_or_default();
            for (name, value) in properties::parse(&text) {
                // Without `|`, YAML joins the lines, and the first value would hide the other properties.
                let is_joined = value.split(' ').skip(1).any(|word| word.contains('='));
                if is_joined && !text.contains('\n') && name != "sasl.jaas.config" {
                    return Err(format!("write `{block}: |` with one property on each line"));
                }
                properties.insert(name, value.trim().to_owned());
            }
        }
        Ok(Self(properties))
    }

    fn number<T: FromStr>(&mut self, name: &str) -> Result<Option<T>, String> {
        self.take(name, "a whole number in its range", |text| {
            text.parse().ok()
        })
    }

    fn flag(&mut self, name: &str) -> Result<Option<bool>, String> {
        self.take(name, "true or false", |text| {
            text.to_lowercase().parse().ok()
        })
    }

    fn choice<T: ValueEnum>(&mut self, name: &str) -> Result<Option<T>, String> {
        let names: Vec<_> = T::value_variants()
            .iter()
            .map(crate::options::value_name)
            .collect();
        self.take(name, &format!("one of {}", names.join(", ")), |text| {
            T::from_str(text, true).ok()
        })
    }

    fn take<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, String> {
        self.0
            .remove(name)
            .map(|value| {
                parse(&value).ok_or_else(|| format!("{name} is {value:?}, but must be {expected}"))
            })
            .transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::{AcksOption, Mechanism};
    use crate::report::tests::load;

    const FILE: &str = "driverClass: KafkaBenchmarkDriver
replicationFactor: 3
topicConfig: |
  min.insync.replicas=2
consumerConfig: |
  max.partition.fetch.bytes: 4096
producerConfig: |
  # comment
  acks = 1
  batch.size=1048576
commonConfig: |
  bootstrap.servers=broker:9092
  acks=-1
";

    fn read(text: &str, load: &mut Load) -> Result<Option<String>, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        apply(file.path(), load, &|_| false)
    }

    #[test]
    fn properties_do_not_override_explicit_options() {
        let mut load = load(&["e2e", "--topic-config", "min.insync.replicas=1"]);
        let windows = format!("\u{feff}{FILE}").replace('\n', " \r\n");
        assert_eq!(read(&windows, &mut load), Ok(None));
        assert_eq!(load.kafka.as_deref(), Some("broker:9092"));
        assert_eq!(
            (load.acks, load.batch_bytes, load.fetch),
            (AcksOption::Leader, Some(1 << 20), Some(4096))
        );
        assert_eq!(load.replicas.unwrap().get(), 3);
        assert_eq!(load.topic_settings(), [("min.insync.replicas", "1")]);
    }

    #[test]
    fn security_is_applied_and_other_keys_are_reported_without_values() {
        let mut load = load(&["e2e"]);
        let extra_properties =
            "  security.protocol=sasl_ssl\n  sasl.mechanism=PLAIN\n  ssl.key.password=hidden";
        let note = read(&format!("{FILE}{extra_properties}"), &mut load)
            .unwrap()
            .unwrap();
        assert!(note.ends_with("honoured: ssl.key.password"), "{note}");
        assert_eq!(
            (load.access.tls, load.access.sasl_mechanism),
            (true, Some(Mechanism::Plain))
        );
    }

    #[test]
    fn only_automatic_commits_have_an_interval() {
        for (value, interval) in [("false", None), ("True", Some(Duration::from_secs(5)))] {
            let mut load = load(&["e2e"]);
            let text = format!("{FILE}  enable.auto.commit={value}");
            assert_eq!(read(&text, &mut load), Ok(None));
            assert_eq!(load.application.commit_interval, interval);
        }
    }

    #[test]
    fn invalid_keys_are_reported() {
        for (text, key) in [
            (format!("{FILE}  linger.ms=soon"), "linger.ms"),
            (
                format!("{FILE}  security.protocol=TLS"),
                "security.protocol",
            ),
            (
                format!("{FILE}  security.protocol=SASL_SSL"),
                "sasl.mechanism",
            ),
            (format!("{FILE}colour: red"), "colour"),
            (FILE.replace("Kafka", "Other"), "driverClass"),
            (
                FILE.replace("commonConfig: |", "commonConfig:"),
                "commonConfig",
            ),
        ] {
            let error = read(&text, &mut load(&["e2e"])).unwrap_err();
            assert!(error.contains(key), "{error}");
        }
    }
}
