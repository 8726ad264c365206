//! Validates option combinations. It rejects only what would otherwise mislead: an option that the
//! mode does not use, or two options that conflict.

use super::{AcksOption, Keys, Kind, Load, QueueLoad, STAMP_LEN, StartFrom, TransactionsOptions};
use crate::application::{MARK_LEN, MAX_VALUE_LEN, MAX_ZIPF_KEYS};
use crate::queue::{MAX_RECORDS, NUMBER_LEN};

/// A check: whether it failed, and its error message.
type OptionCheck = (bool, &'static str);

impl TransactionsOptions {
    /// Checks that the options suit a single transactional producer.
    ///
    /// # Errors
    /// A message that names the unsupported options.
    pub fn check(&self) -> Result<(), String> {
        let load = &self.load;
        load.check(Kind::Produce)?;
        if load.application.is_used() || load.hlog.is_some() || !load.sweep.is_empty() {
            return Err("transactions has no application clients, --sweep or --hlog: use produce --transaction".to_owned());
        }
        if load.repeat.is_some() {
            return Err("transactions has no --repeat: use --pairs".to_owned());
        }
        let has_rate_or_count = load.is_open_loop() || load.count.is_some();
        let has_report_options = load.hgrm.is_some() || load.html.is_some() || load.limits.limits;
        let is_single_producer =
            load.producers.get() == 1 && load.topics.get() == 1 && load.batch.is_none();
        match has_rate_or_count || has_report_options || !is_single_producer || load.kafka.is_some() || load.acks != AcksOption::All
        {
            true => Err(
                "transactions measures one native producer at full speed: remove --kafka, --rate, --ramp, --count, --topics, \
                 --producers, --acks, --batch, --hgrm, --html and --limits"
                    .to_owned(),
            ),
            false => Ok(()),
        }
    }
}

impl QueueLoad {
    /// Checks that the mode uses all given options.
    ///
    /// # Errors
    /// A message that names an unsupported option.
    pub fn check(&self) -> Result<(), String> {
        let load = &self.load;
        let unsupported = [
            (
                load.kafka.is_some() || load.access.needs_kafka(),
                "the Kafka protocol",
            ),
            (load.repeat.is_some(), "--repeat"),
            (load.application.is_used(), "application clients"),
            (
                load.ramp.is_some() || !load.sweep.is_empty(),
                "--ramp or --sweep",
            ),
            (
                load.producers.get() > 1 || load.topics.get() > 1,
                "--producers or --topics",
            ),
            (
                load.acks != AcksOption::All || load.batch.is_some(),
                "--acks or --batch",
            ),
            (
                load.connections.is_some() || load.fetch.is_some(),
                "--connections or --fetch",
            ),
            (
                load.from.is_some() || load.fill.is_some() || load.cold,
                "--from, --fill or --cold",
            ),
            (
                load.hgrm.is_some() || load.hlog.is_some() || load.html.is_some(),
                "--hgrm, --hlog or --html",
            ),
            (
                load.warm_up.is_some() || load.limits.limits || load.label.is_some(),
                "--warm-up, --limits or --label",
            ),
            (
                load.duration.is_some() && load.rate.is_none(),
                "--duration without --rate; use --count",
            ),
            (
                load.record_size.from < NUMBER_LEN,
                "records of less than 8 bytes",
            ),
            (self.records() > MAX_RECORDS, "more than 2^30 records"),
        ];
        match unsupported.into_iter().find(|(is_set, _)| *is_set) {
            Some((_, option)) => Err(format!("queue does not support {option}")),
            None => Load {
                consumers: None,
                ..load.clone()
            }
            .check(Kind::Produce),
        }
    }
}

impl Load {
    /// Returns where consumers start in this mode.
    #[must_use]
    pub fn start(&self, kind: Kind) -> StartFrom {
        self.from.unwrap_or(match kind {
            Kind::Consume => StartFrom::Beginning,
            Kind::Produce | Kind::E2e | Kind::Mixed => StartFrom::Tail,
        })
    }

    /// Checks that the options are valid for this mode.
    ///
    /// # Errors
    /// A message that names the invalid options and suggests a fix.
    pub fn check(&self, kind: Kind) -> Result<(), String> {
        let failed = self
            .size_checks()
            .into_iter()
            .chain(self.client_checks(kind))
            .chain(self.time_checks(kind))
            .chain(
                self.application_checks(kind)
                    .into_iter()
                    .filter(|_| self.application.is_used()),
            )
            .find(|(failed, _)| *failed);
        match failed {
            Some((_, reason)) => Err(reason.to_owned()),
            None => Ok(()),
        }
    }

    fn size_checks(&self) -> [OptionCheck; 6] {
        let is_single_record = self.batch_records() == 1 && !self.application.is_used();
        let too_small = |bytes| bytes < self.record_size.to as u64;
        [
            (
                self.rate
                    .iter()
                    .chain(&self.sweep)
                    .any(|rate| rate.records(self.record_size).is_none()),
                "--rate and --sweep must amount to between 1 and 4,294,967,295 records per second",
            ),
            (
                self.batch_bytes.is_some_and(too_small),
                "--batch-bytes is less than the largest record of --size: no batch could hold it",
            ),
            (
                self.linger.is_some() && is_single_record,
                "--linger has no effect with one record per batch: also set --batch or \
                 --batch-bytes",
            ),
            (
                self.total_partitions() > MAX_TOTAL_PARTITIONS,
                "--topics times --partitions is more than 2,000,000 partitions",
            ),
            (
                self.producers
                    .get()
                    .div_ceil(self.application.workers.len().max(1))
                    > MAX_PRODUCERS,
                "there are more than 10,000 producers per process: lower --producers or add --workers",
            ),
            (
                self.consumers() > MAX_CONSUMERS && !self.application.is_used(),
                "--consumers is more than 100,000",
            ),
        ]
    }

    fn client_checks(&self, kind: Kind) -> [OptionCheck; 15] {
        let consumes = kind != Kind::Produce;
        let is_prefilled = self.is_prefilled(kind);
        let kafka = self.kafka.is_some();
        let has_no_acks = self.acks == AcksOption::None;
        [
            (
                self.access.needs_kafka() && !kafka,
                "--tls, --client-cert and --sasl-mechanism require --kafka",
            ),
            (
                self.hlog.is_some() && (kind == Kind::Consume || has_no_acks && kind != Kind::E2e),
                "this run measures no latency: --hlog would be empty",
            ),
            (
                self.access.ca.is_some() && self.running_broker().is_none() && !kafka,
                "--ca applies to a running broker: set its address with --broker",
            ),
            (
                !self.broker_pid.is_empty() && self.running_broker().is_none() && !kafka,
                "--broker-pid applies to a running broker: set its address with --broker or --kafka",
            ),
            (
                self.consumers.is_some() && !consumes,
                "produce has no consumers: remove --consumers, or run mixed or e2e",
            ),
            (
                self.fetch.is_some() && !(kafka && consumes),
                "--fetch sets the fetch size of Kafka consumers: it requires --kafka \
                 and consume, e2e or mixed",
            ),
            (
                self.connections.is_some() && kafka,
                "with --kafka every client has a connection for each of its partitions already: \
                 remove --connections",
            ),
            (
                self.from.is_some() && !matches!(kind, Kind::Consume | Kind::Mixed),
                "--from is for consume and mixed: produce reads nothing, and e2e reads everything",
            ),
            (
                self.fill.is_some() && !is_prefilled,
                "--fill is for consumers that read from the beginning: consume, or mixed --from \
                 beginning",
            ),
            (
                self.cold && !is_prefilled,
                "--cold is for consumers that read from the beginning: consume, or mixed --from \
                 beginning",
            ),
            (
                self.fill == Some(0),
                "--fill 0 leaves nothing to read from the beginning",
            ),
            (
                kind == Kind::E2e && self.record_size.from < STAMP_LEN,
                "e2e writes the time into each record: --size must be 8 bytes or more",
            ),
            (
                has_no_acks && kind != Kind::E2e && self.hgrm.is_some(),
                "--acks 0 has no acknowledgement to measure: --hgrm would be empty",
            ),
            (
                has_no_acks && kind != Kind::E2e && self.ramp.is_some(),
                "--acks 0 has no acknowledgement to measure: --ramp cannot check its bound",
            ),
            (
                self.hgrm.is_some() && kind == Kind::Consume,
                "consume measures no latency: --hgrm would be empty; run e2e for that",
            ),
        ]
    }

    fn time_checks(&self, kind: Kind) -> [OptionCheck; 8] {
        let reads = kind == Kind::Consume;
        let reads_from_beginning = reads && self.start(kind) == StartFrom::Beginning;
        let is_zero = |duration: Option<std::time::Duration>| {
            duration.is_some_and(|duration| duration.is_zero())
        };
        let is_paced = self.is_open_loop() || self.application.is_used();
        [
            (
                self.linger.is_some() && !is_paced && !reads_from_beginning,
                "--linger waits for records that are due later, but without --rate all records are \
                 due immediately: also set --rate",
            ),
            (
                is_zero(self.duration),
                "--duration 0 measures nothing: set a duration or --count",
            ),
            (
                reads_from_beginning && (self.rate.is_some() || self.linger.is_some()),
                "consume --from beginning reads as fast as it can: --rate is for producers; try \
                 --from tail",
            ),
            (
                reads_from_beginning && self.duration.is_some(),
                "consume --from beginning takes as long as it takes to read --fill bytes or \
                 --count records: remove --duration",
            ),
            (
                reads_from_beginning && self.warm_up.is_some(),
                "consume --from beginning reads the existing records once: remove --warm-up",
            ),
            (
                reads && !reads_from_beginning && self.count.is_some(),
                "consume --from tail runs for a fixed time: use --duration instead of --count",
            ),
            (
                reads && (self.ramp.is_some() || !self.sweep.is_empty()),
                "--ramp and --sweep set the rate of producers: run produce, e2e or mixed",
            ),
            (
                self.ramp.is_some() && self.count.is_some(),
                "each step of --ramp runs for a fixed time: use --duration instead of --count",
            ),
        ]
    }

    fn application_checks(&self, kind: Kind) -> [OptionCheck; 15] {
        let options = &self.application;
        let topics = options.topic.len().max(self.topics.get() as usize);
        let reads = kind == Kind::Consume;
        let times = [options.rebalance_every, options.transaction];
        let has_backlog = options.backlog.is_some_and(|bytes| bytes > 0);
        let sets_groups = options.groups.is_some()
            || options.commit_interval.is_some()
            || options.rebalance_every.is_some();
        let sets_producers =
            options.keys.is_some() || options.idempotent.is_some() || options.transaction.is_some();
        let members = self
            .groups(kind)
            .saturating_mul(self.consumers())
            .saturating_mul(topics);
        [
            (
                self.embedded_directory().is_some()
                    && !(options.topic.is_empty() && options.workers.is_empty()),
                "--topic and --workers require a running broker: set --broker or --kafka",
            ),
            (
                options
                    .topic
                    .iter()
                    .collect::<std::collections::BTreeSet<_>>()
                    .len()
                    < options.topic.len(),
                "--topic names a topic twice",
            ),
            (
                reads && (options.topic.is_empty() || sets_producers || self.count.is_some()),
                "consume with application clients reads all of an existing --topic and has no producers; run e2e for both",
            ),
            (
                self.from.is_some() && !self.is_prefilled(kind) && reads
                    || self.is_prefilled(kind) && !reads
                    || self.fill.is_some()
                    || self.cold,
                "application clients do not support --from, --fill or --cold: use e2e --backlog",
            ),
            (
                self.connections.is_some() || self.limits.limits,
                "application clients do not support --connections or --limits",
            ),
            (
                !reads && !self.producers.get().is_multiple_of(topics),
                "an application producer writes to one topic: --producers must be a multiple of the number of topics",
            ),
            (
                kind == Kind::Produce && (sets_groups || has_backlog),
                "produce has no consumers: --groups, --commit-interval, --rebalance-every and --backlog require e2e",
            ),
            (
                has_backlog && !self.is_open_loop(),
                "a backlog may never drain at full speed: set --rate",
            ),
            (
                kind != Kind::Produce && self.record_size.from < MARK_LEN,
                "each value carries its time and the run's id: --size must be 12 bytes or more",
            ),
            (
                self.record_size.to > MAX_VALUE_LEN,
                "--size is more than 64MiB",
            ),
            (
                (options.idempotent == Some(true) || options.transaction.is_some())
                    && !self.is_idempotent(),
                "--transaction requires idempotence, and --idempotent requires --acks all and --in-flight 5 or less",
            ),
            (
                times.iter().flatten().any(|time| time.is_zero()),
                "--rebalance-every and --transaction must be greater than zero",
            ),
            (
                options.commit_interval.is_some_and(|time| time.is_zero()) && self.kafka.is_none(),
                "--commit-interval 0 requires --kafka, because the Rust client waits for each commit",
            ),
            (
                matches!(options.keys, Some(Keys::Zipf(_))) && options.key_count() > MAX_ZIPF_KEYS,
                "--key-count is more than 10,000,000, the limit for Zipf keys",
            ),
            (
                members.div_ceil(options.workers.len().max(1)) > MAX_CONSUMERS,
                "--groups times --consumers times --topics is more than 100,000 members per process: lower them or add --workers",
            ),
        ]
    }

    /// Returns whether the topics are filled before they are read.
    #[must_use]
    pub fn is_prefilled(&self, kind: Kind) -> bool {
        let consumes = matches!(kind, Kind::Consume | Kind::Mixed);
        consumes && self.start(kind) == StartFrom::Beginning
    }
}

/// Maximum total partitions. It exceeds what a cluster can serve and only catches typos.
pub(crate) const MAX_TOTAL_PARTITIONS: usize = 2_000_000;

/// Maximum consumers of one process.
const MAX_CONSUMERS: usize = 100_000;

/// Maximum producers that one process can reasonably drive, since each has its own streams and
/// tasks.
const MAX_PRODUCERS: usize = 10_000;

#[cfg(test)]
mod tests {
    use crate::options::{Kind, Load, Mode, Options};
    use clap::Parser;

    fn parsed(line: &str) -> Result<(Kind, Load), String> {
        let arguments = std::iter::once("millrace-bench").chain(line.split_ascii_whitespace());
        let options = Options::try_parse_from(arguments).map_err(|error| error.to_string())?;
        Ok(match options.mode {
            Mode::Produce(load) => (Kind::Produce, load),
            Mode::Consume(load) => (Kind::Consume, load),
            Mode::E2e(load) => (Kind::E2e, load),
            Mode::Mixed(load) => (Kind::Mixed, load),
            _ => {
                return Err("not a load".to_owned());
            }
        })
    }

    fn checked(line: &str) -> Result<(), String> {
        let (kind, load) = parsed(line)?;
        load.check(kind)
    }

    #[test]
    fn the_producer_limit_applies_to_each_worker() {
        let line = "produce --kafka 127.0.0.1:9 --producers 20000 --secret-file s --workers a:1";
        assert!(checked(line).is_err_and(|reason| reason.contains("add --workers")));
        assert_eq!(checked(&format!("{line},b:1")), Ok(()));
    }

    /// An environment variable set for another command must not cause a conflict.
    #[test]
    fn embedded_broker_options_override_the_environment() {
        let environment_flag = "--broker-of-the-environment 127.0.0.1:9";
        let running = |line: &str| {
            let (_, load) = parsed(&format!("produce {environment_flag} {line}")).expect(line);
            load.running_broker().map(|broker| broker.0[0].port())
        };
        assert_eq!(running(""), Some(9));
        assert_eq!(running("--broker 127.0.0.1:8"), Some(8));
        for embedded in [
            "--embedded",
            "--shards 2",
            "--data-dir /tmp",
            "--embedded --cold",
        ] {
            assert_eq!(running(embedded), None, "{embedded}");
        }
        assert!(parsed("produce --broker 127.0.0.1:8 --embedded").is_err());
        assert!(checked("produce --ca x.pem --embedded").is_err());
    }

    #[test]
    fn valid_options_are_accepted() {
        for line in [
            "produce",
            "produce --topics 3 --partitions 5 --producers 1000 --connections each --rate 1000",
            "produce --size 100..2KiB --batch-bytes 64KiB --linger 5ms --rate 5000",
            "produce --count 1000 --warm-up 0s --acks 0",
            "produce --ramp p99=10ms --duration 2s --topic-config write.caching=true",
            "e2e --backlog 1MB --size 1KB --acks -1 --rate 50kB",
            "consume --fill 1GiB --cold --consumers 2",
            "consume --count 1000 --kafka 127.0.0.1:9092 --fetch 4MiB",
            "consume --from tail --rate 1000 --duration 3s",
            "e2e --rate 1000 --consumers 4 --acks 0 --hgrm out.hgrm",
            "mixed --from beginning --fill 1GiB --cold",
            "mixed --count 100000 --consumers 3 --connections 7",
        ] {
            assert_eq!(checked(line), Ok(()), "{line}");
        }
    }

    #[test]
    fn conflicting_options_are_rejected_by_name() {
        for (line, expected) in [
            ("produce --consumers 2", "--consumers"),
            ("produce --fetch 1MiB", "--fetch"),
            ("consume --fetch 1MiB", "--kafka"),
            ("produce --from tail", "--from"),
            ("e2e --from tail", "--from"),
            ("produce --fill 1MiB", "--fill"),
            ("mixed --fill 1MiB", "--fill"),
            ("mixed --cold", "--cold"),
            ("consume --cold --kafka 127.0.0.1:9092", "--cold"),
            ("consume --fill 0", "--fill"),
            ("consume --fill 1MiB --count 5", "--count"),
            (
                "produce --connections 2 --kafka 127.0.0.1:9092",
                "--connections",
            ),
            ("e2e --size 7", "--size"),
            ("e2e --size 4..100", "--size"),
            ("produce --acks 0 --hgrm x", "--acks 0"),
            ("produce --acks 0 --ramp p99=1ms", "--acks 0"),
            ("consume --hgrm x", "--hgrm"),
            ("produce --batch-bytes 100", "--batch-bytes"),
            ("produce --linger 5ms --batch 10", "--rate"),
            ("produce --linger 5ms --rate 10", "--linger"),
            ("produce --duration 0", "--duration"),
            ("produce --duration 1s --count 5", "--count"),
            ("produce --count 0", "--count"),
            ("produce --rate 1B", "--rate"),
            ("produce --tls", "--kafka"),
            ("produce --topic orders", "running broker"),
            ("produce --groups 2", "--groups"),
            ("produce --idempotent --acks 1", "--acks all"),
            ("e2e --backlog 1GiB", "--rate"),
            ("e2e --keys zipf --topics 2", "--producers"),
            ("produce --rate 0", "--rate"),
            ("consume --rate 5", "--rate"),
            ("consume --duration 5s", "--duration"),
            ("consume --warm-up 5s", "--warm-up"),
            ("consume --from tail --count 5", "--count"),
            ("consume --ramp p99=1ms", "--ramp"),
            ("produce --ramp p99=1ms --count 5", "--count"),
            ("produce --ramp fast", "--ramp"),
            ("produce --topics 3000 --partitions 1000", "--partitions"),
            ("produce --producers 100000", "--producers"),
            ("produce --topic-config nonsense", "--topic-config"),
            ("produce --embedded --broker 127.0.0.1:1", "--broker"),
        ] {
            let error = checked(line).expect_err(line);
            assert!(error.contains(expected), "{line}: {error}");
        }
    }
}
