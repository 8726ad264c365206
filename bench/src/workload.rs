//! Workload files in the format of the OpenMessaging Benchmark, which is one YAML mapping of
//! scalars. A file whose `topics` is a list is a [captured workload](crate::replay) instead.

use std::num::{NonZeroU32, NonZeroUsize};
use std::path::Path;
use std::time::Duration;

use crate::options::{
    CompressionOption, Keys, Kind, Load, MAX_TOTAL_PARTITIONS, Payload, Rate, SizeRange,
};
use crate::payload::MAX_FILE_LEN;
use crate::replay::Captured;
use crate::yaml::{Entries, Node};
use crate::{BenchError, protocols};

const KEYS: [&str; 17] = [
    "name",
    "topics",
    "partitionsPerTopic",
    "keyDistributor",
    "messageSize",
    "useRandomizedPayloads",
    "randomBytesRatio",
    "randomizedPayloadPoolSize",
    "payloadFile",
    "subscriptionsPerTopic",
    "producersPerTopic",
    "consumerPerSubscription",
    "producerRate",
    "consumerBacklogSizeGB",
    "backlogDrainRatio",
    "testDurationMinutes",
    "warmupDurationMinutes",
];

const POSITIVE: &str = "a positive whole number";
const NON_NEGATIVE: &str = "a whole number of 0 or more";

/// A load that a file describes.
#[derive(Debug)]
pub struct Workload {
    /// `e2e`, or `produce` without subscriptions.
    pub kind: Kind,
    /// The load.
    pub load: Load,
    /// The keys that are not honoured exactly, and what is done instead.
    pub notes: Vec<String>,
}

impl Workload {
    /// Reads a file. The options in `load` override it; `is_explicit` reports for those with a default
    /// whether the command line has them.
    ///
    /// # Errors
    /// A message that names the file and the invalid key.
    pub fn read(
        path: &Path,
        load: &Load,
        is_explicit: &dyn Fn(&str) -> bool,
    ) -> Result<Self, String> {
        let mut workload = Self {
            kind: Kind::E2e,
            load: load.clone(),
            notes: Vec::new(),
        };
        let applied = Node::read(path).and_then(|document| {
            if document.has_collection("topics") {
                let captured = Captured::parse(&document)?;
                workload.kind = captured.apply(&mut workload.load, is_explicit)?;
                // The options are checked when the protocol is known.
                return Ok(());
            }
            let file = Entries::new(&document, &KEYS)?;
            workload.set_clients(&file, is_explicit)?;
            workload.set_time(&file)?;
            workload.set_keys(&file)?;
            if !is_explicit("payload") {
                workload.set_payload(&file, path)?;
            }
            workload.load.check(workload.kind)
        });
        applied.map_err(|reason| format!("{}: {reason}", path.display()))?;
        Ok(workload)
    }

    /// Selects the protocol of a captured workload, unless the run is dry, and checks its options.
    ///
    /// # Errors
    /// The cluster has no suitable listener, or the options conflict.
    pub async fn prepare_replay(&mut self, is_dry_run: bool) -> Result<(), BenchError> {
        let Some(captured) = self.load.application.captured.clone() else {
            return Ok(());
        };
        if !is_dry_run {
            protocols::select_for_replay(&mut self.load).await?;
            self.notes.extend(captured.caveats(&self.load));
        }
        self.load.check(self.kind).map_err(BenchError::Options)
    }

    fn set_clients(
        &mut self,
        file: &Entries<'_>,
        is_explicit: &dyn Fn(&str) -> bool,
    ) -> Result<(), String> {
        let load = &mut self.load;
        load.application.selected = true;
        load.label = load.label.take().or(file.get("name", "text")?);
        if !is_explicit("topics") {
            let existing = NonZeroU32::new(load.application.topic.len() as u32);
            load.topics = existing.unwrap_or(file.require("topics", POSITIVE)?);
        }
        if !is_explicit("partitions") {
            load.partitions = file.require("partitionsPerTopic", POSITIVE)?;
        }
        if !is_explicit("producers") {
            let producers_per_topic: NonZeroUsize = file.require("producersPerTopic", POSITIVE)?;
            load.producers = producers_per_topic
                .saturating_mul(load.topics.try_into().unwrap_or(NonZeroUsize::MAX));
        }
        if !is_explicit("record_size") {
            let size = file.require::<NonZeroU32>("messageSize", POSITIVE)?.get() as usize;
            load.record_size = SizeRange {
                from: size,
                to: size,
            };
        }
        let count = |key| {
            file.get(key, NON_NEGATIVE)
                .map(|count| count.and_then(NonZeroUsize::new))
        };
        let groups = load.application.groups.or(count("subscriptionsPerTopic")?);
        let members = load.consumers.or(count("consumerPerSubscription")?);
        match groups.and(members) {
            Some(_) => (load.application.groups, load.consumers) = (groups, members),
            None => self.kind = Kind::Produce,
        }
        // As in Kafka, a driver's `batch.size` admits one larger record, and its consumers may be unused.
        if !is_explicit("batch_bytes") {
            load.batch_bytes = load
                .batch_bytes
                .map(|bytes| bytes.max(load.record_size.to as u64));
        }
        if !is_explicit("fetch") && self.kind == Kind::Produce {
            load.fetch = None;
        }
        if !is_explicit("commit_interval") && self.kind == Kind::Produce {
            load.application.commit_interval = None;
        }
        if self.kind == Kind::E2e && load.kafka.is_some() {
            // That benchmark's Kafka consumers commit after each poll.
            let interval = &mut load.application.commit_interval;
            interval.get_or_insert(Duration::ZERO);
        }
        if load.total_partitions() > MAX_TOTAL_PARTITIONS {
            return Err(format!(
                "topics and partitionsPerTopic amount to {} partitions, and the limit is {MAX_TOTAL_PARTITIONS}: lower --topics or --partitions",
                load.total_partitions()
            ));
        }
        Ok(())
    }

    fn set_time(&mut self, file: &Entries<'_>) -> Result<(), String> {
        let load = &mut self.load;
        let minutes = |key| {
            file.number(key, 1e6)
                .map(|minutes| minutes.map(|minutes| Duration::from_secs_f64(minutes * 60.0)))
        };
        load.warm_up = load
            .warm_up
            .or(minutes("warmupDurationMinutes")?)
            .or(Some(Duration::from_secs(60)));
        let duration = minutes("testDurationMinutes")?.filter(|time| !time.is_zero());
        if load.count.is_none() {
            load.duration = Some(
                load.duration
                    .or(duration)
                    .ok_or("testDurationMinutes is 0 or missing: set it or --duration")?,
            );
        }
        let rate = file
            .get("producerRate", NON_NEGATIVE)?
            .and_then(NonZeroU32::new);
        if !load.is_open_loop() {
            load.rate = rate.map(Rate::Records);
        }
        let backlog = file
            .number("consumerBacklogSizeGB", 1e9)?
            .filter(|size| *size > 0.0);
        let options = &mut load.application;
        options.backlog = options
            .backlog
            .or(backlog.map(|size| (size * f64::from(1 << 30)) as u64));
        options.drain_ratio = file.number("backlogDrainRatio", 1.0)?;
        if options.backlog.is_some_and(|bytes| bytes > 0)
            && (!load.is_open_loop() || load.count.is_some() || self.kind == Kind::Produce)
        {
            return Err(
                "consumerBacklogSizeGB requires a producerRate and consumers, and excludes --count"
                    .to_owned(),
            );
        }
        if !load.is_open_loop() {
            self.notes.push("producerRate 0 runs as a closed loop, whose latencies include the producers' full buffers; --ramp finds the highest rate within a latency bound".to_owned());
        }
        Ok(())
    }

    fn set_keys(&mut self, file: &Entries<'_>) -> Result<(), String> {
        let keys = match file.get::<String>("keyDistributor", "text")?.as_deref() {
            None | Some("NO_KEY") => None,
            Some("KEY_ROUND_ROBIN") => Some(Keys::RoundRobin),
            Some("RANDOM_NANO") => Some(Keys::Uniform),
            Some(_) => {
                return Err(
                    file.invalid("keyDistributor", "NO_KEY, KEY_ROUND_ROBIN or RANDOM_NANO")
                );
            }
        };
        self.load.application.keys = self.load.application.keys.or(keys);
        Ok(())
    }

    fn set_payload(&mut self, file: &Entries<'_>, path: &Path) -> Result<(), String> {
        let size = self.load.record_size.to;
        if file.flag("useRandomizedPayloads")? {
            let values = file
                .require::<NonZeroUsize>("randomizedPayloadPoolSize", POSITIVE)?
                .get();
            if values.saturating_mul(size) as u64 > MAX_FILE_LEN {
                return Err(
                    "randomizedPayloadPoolSize times messageSize is more than 256 MiB".to_owned(),
                );
            }
            let random =
                (file.number("randomBytesRatio", 1.0)?.unwrap_or(0.0) * size as f64) as usize;
            self.load.payload = Payload::PartlyRandom { random, values };
            return Ok(());
        }
        let Some(name) = file.get::<String>("payloadFile", "text")? else {
            return Ok(());
        };
        // The path is relative to the root of the benchmark's checkout, above the workload file.
        let path = std::path::absolute(path).map_err(|error| error.to_string())?;
        let directories = std::iter::once(Path::new("")).chain(path.ancestors().skip(1));
        match directories
            .map(|directory| directory.join(&name))
            .find(|payload| payload.is_file())
        {
            Some(payload) => {
                if payload
                    .metadata()
                    .is_ok_and(|metadata| metadata.len() != size as u64)
                {
                    self.notes.push(format!(
                        "payloadFile {name:?} does not have {size} bytes: it is cut or repeated"
                    ));
                }
                self.load.payload = Payload::File(payload);
            }
            None if matches!(self.load.compression, CompressionOption::None) => {
                self.notes.push(format!(
                    "payloadFile {name:?} was not found: random bytes are sent instead"
                ));
            }
            None => {
                return Err(format!(
                    "payloadFile {name:?} was not found, and compression depends on it: set --payload"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::load;

    const FILE: &str = "topics: 2\npartitionsPerTopic: 3\nmessageSize: 100\nproducersPerTopic: 4\nproducerRate: 5_000\n\
        subscriptionsPerTopic: 6\nconsumerPerSubscription: '7'\ntestDurationMinutes: 2 # comment\n";

    fn read(text: &str, line: &[&str]) -> Result<Workload, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        Workload::read(file.path(), &load(line), &|_| false)
    }

    #[test]
    fn clients_are_per_topic_and_the_rate_is_the_total() {
        let windows = format!("\u{feff}{FILE}consumerBacklogSizeGB: 1\n").replace('\n', "\r\n");
        let load = read(&windows, &["e2e"]).unwrap().load;
        assert_eq!(
            [
                load.total_partitions(),
                load.producers.get(),
                load.groups(Kind::E2e),
                load.consumers()
            ],
            [6, 8, 6, 7]
        );
        assert_eq!(
            (load.warm_up().as_secs(), load.duration().as_secs()),
            (60, 120)
        );
        assert_eq!(
            (load.rate().unwrap().get(), load.application.backlog),
            (5_000, Some(1 << 30))
        );
        let load = read(FILE, &["e2e", "--rate", "1MB", "--duration", "3s"])
            .unwrap()
            .load;
        assert_eq!(
            (load.rate().unwrap().get(), load.duration().as_secs()),
            (10_000, 3)
        );
    }

    #[test]
    fn unsupported_keys_are_reported() {
        for line in [
            "colour: red",
            "topics: 3",
            "keyDistributor: HOT",
            "name: [a]",
            "backlogDrainRatio: 2",
        ] {
            let error = read(&format!("{FILE}{line}"), &["e2e"]).unwrap_err();
            assert!(
                error.contains("line 9") && error.contains(line.split(':').next().unwrap()),
                "{error}"
            );
        }
        let absent = format!("{FILE}payloadFile: absent.data");
        assert!(read(&absent, &["e2e"]).unwrap().notes[0].contains("payloadFile"));
        assert!(read(&absent, &["e2e", "--compression", "lz4"]).is_err());
    }

    #[test]
    fn the_shipped_workloads_are_valid() {
        for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/workloads")).unwrap() {
            let workload = Workload::read(&file.unwrap().path(), &load(&["e2e"]), &|_| false);
            assert_eq!(workload.unwrap().notes, [""; 0]);
        }
    }
}
