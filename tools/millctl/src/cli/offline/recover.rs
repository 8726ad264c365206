//! `millctl cluster recover`: makes a stopped broker the only voter of a new metadata quorum.
//!
//! The new metadata is written beside the old, which is kept. No partition log is changed.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use millrace_controller::{DiskMetadataLog, MetadataLog as _, QUORUM_DIR, random_incarnation};
use millrace_model::{BrokerId, ClusterId, LeaderEpoch, LogId, TopicId};
use millrace_replication::Override;
use millrace_replication::cluster::{
    Cluster, Command, FEATURE_LEVELS, FOUNDING_LEVEL, FoundingId, NewTopic, Registration,
};
use millrace_replication::quorum::{
    HardState, LogTail, Membership, Snapshot, SnapshotMeta, SnapshotWrite, Term, Write, WriteId,
};
use millrace_storage::read_only::Finding;
use millrace_storage::{FrameSummary, Item, LOGS_DIR};
use serde::Serialize;

use super::super::exit::{Exit, Failure};
use super::super::output::Output;
use super::directories::{
    LogDirectory, lock, logs_of_data_directory, metadata_directory, other_directories,
};
use super::files::Files;
use super::names::{METADATA_DIR, read_metadata};
use super::repair::now;
use super::{block_on, inspect, inspect_journals};

/// The first layout version in which logs may depend on an object store.
const TIERED_LAYOUT: u32 = 6;

/// The first bytes of the `log-start` file of a log that has never been tiered.
const UNTIERED_MAGIC: &[u8] = b"MRS1";

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Options {
    /// The data directory of the stopped broker.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// The name for logs that the metadata does not list. Without metadata, the default is
    /// `recovered-ID`. Can be repeated.
    #[arg(long, value_name = "ID=NAME", value_parser = topic_name)]
    topic: Vec<(TopicId, String)>,
    /// Carry out the recovery instead of reporting what may be lost.
    #[arg(long)]
    yes: bool,
}

#[derive(Default, Serialize)]
struct Report {
    broker: u32,
    has_metadata: bool,
    /// The number of partitions in which the broker was in sync or eligible.
    complete: usize,
    /// The partitions in which it was out of sync.
    behind: Vec<String>,
    /// The partitions of which it has no replica.
    absent: Vec<String>,
    /// The topics that are created for existing logs.
    adopted: Vec<String>,
    /// The IDs of the topics that are not created, because they have evicted records.
    skipped: Vec<String>,
    done: bool,
}

/// What the logs of one topic contain.
#[derive(Default)]
struct TopicSummary {
    /// The logs that have a folder, until their files have been read.
    logs: Vec<LogDirectory>,
    partitions: usize,
    /// The highest leader epoch.
    epoch: LeaderEpoch,
    /// The highest producer ID.
    producer: i64,
    /// Whether a log lacks records after its log start offset, as eviction leaves it.
    has_missing_prefix: bool,
}

/// The content of `meta.properties`.
pub(super) struct Identity {
    pub(super) broker: BrokerId,
    cluster: ClusterId,
    layout: u32,
}

pub(in crate::cli) fn run(options: &Options, output: &Output) -> Result<(), Failure> {
    let dir = &options.data_dir;
    if let Some(other) =
        metadata_directory(dir).filter(|it| it.canonicalize().ok() != dir.canonicalize().ok())
    {
        return Err(Failure::usage(format!(
            "this broker keeps its metadata in {}; name that directory",
            other.display()
        )));
    }
    let identity = identity(dir).ok_or_else(|| {
        Failure::not_found(format!("{} has no readable meta.properties", dir.display()))
    })?;
    let _lock = lock(dir)?;
    let report = recover(options, &identity, read_metadata(dir)?);
    let report =
        report.map_err(|error| Failure::new(Exit::Other, format!("cannot recover: {error}")))?;
    output.result(&report, text)
}

fn recover(
    options: &Options,
    identity: &Identity,
    mut cluster: Cluster,
) -> Result<Report, Box<dyn Error>> {
    let broker = identity.broker;
    let mut report = Report {
        broker: broker.0,
        has_metadata: cluster.id().is_some(),
        done: options.yes,
        ..Report::default()
    };
    for topic in cluster.topics() {
        for (log, it) in topic.logs() {
            let name = || format!("{}-{}", topic.name, log.partition);
            match it.in_sync.contains(&broker) || it.eligible.contains(&broker) {
                true => report.complete += 1,
                false if it.replicas.contains(&broker) => report.behind.push(name()),
                false => report.absent.push(name()),
            }
        }
    }
    let mut unknown = unknown_logs(&options.data_dir, &cluster)?;
    let mut names: BTreeMap<_, _> = options.topic.iter().cloned().collect();
    if !report.has_metadata {
        if unknown.is_empty() {
            return Err("the directory has neither metadata nor logs".into());
        }
        for id in unknown.keys() {
            names
                .entry(*id)
                .or_insert_with(|| format!("recovered-{id}"));
        }
    }
    for (id, name) in names {
        let found = unknown
            .remove(&id)
            .ok_or(format!("there are no logs of an unknown topic {id}"))?;
        let summary = summarize(found)?;
        if summary.has_missing_prefix && identity.layout >= TIERED_LAYOUT {
            report.skipped.push(id.to_string());
            continue;
        }
        activate(&mut cluster, identity)?;
        adopt(&mut cluster, broker, name.clone(), id, &summary)?;
        report.adopted.push(name);
    }
    if !report.has_metadata && report.adopted.is_empty() {
        return Err("all topics have evicted records; restore the cluster from the object store into another directory".into());
    }
    cluster.refound(broker, FoundingId::from_incarnation(random_incarnation()?))?;
    if options.yes {
        install(&options.data_dir, broker, &cluster)?;
    }
    Ok(report)
}

pub(super) fn identity(dir: &Path) -> Option<Identity> {
    let text = fs::read_to_string(dir.join("meta.properties")).ok()?;
    let value = |key| text.lines().find_map(|line| line.strip_prefix(key));
    Some(Identity {
        broker: BrokerId(value("node.id=")?.parse().ok()?),
        cluster: value("cluster.id=")?.parse().ok()?,
        layout: value("version=")?.parse().ok()?,
    })
}

/// Returns the partition logs in all of the broker's directories whose topics the metadata lacks.
fn unknown_logs(
    dir: &Path,
    cluster: &Cluster,
) -> Result<BTreeMap<TopicId, TopicSummary>, Box<dyn Error>> {
    let others = other_directories(&dir.canonicalize()?, dir)
        .into_iter()
        .map(PathBuf::from);
    let mut unknown = BTreeMap::<_, TopicSummary>::new();
    let is_unknown =
        |log: LogId| log.companion_kind().is_none() && cluster.topic(log.topic).is_none();
    for dir in others
        .chain([dir.to_owned()])
        .filter(|it| it.join(LOGS_DIR).is_dir())
    {
        for log in logs_of_data_directory(&dir).map_err(|it| it.message)? {
            if is_unknown(log.id) {
                unknown.entry(log.id.topic).or_default().logs.push(log);
            }
        }
        let journaled = inspect_journals(&dir, |log, frame| {
            if is_unknown(log) {
                let summary = unknown.entry(log.topic).or_default();
                summary.partitions = summary.partitions.max(log.partition.0 as usize + 1);
                summary.add_frame(&frame);
            }
        });
        journaled.map_err(|it| it.message)?;
    }
    Ok(unknown)
}

/// Makes the broker active, so that it can be assigned a new topic.
fn activate(cluster: &mut Cluster, identity: &Identity) -> Result<(), Box<dyn Error>> {
    let apply = |cluster: &mut Cluster, command| cluster.apply(cluster.applied().next(), &command);
    let broker = identity.broker;
    apply(
        cluster,
        Command::CreateCluster {
            cluster: identity.cluster,
            level: FOUNDING_LEVEL,
        },
    )?;
    if cluster.broker(broker).is_none() {
        let registration = Registration {
            cluster: identity.cluster,
            id: broker,
            incarnation: random_incarnation()?,
            clean_from: None,
            rack: None,
            endpoints: Vec::new(),
            shards: 1,
            features: FEATURE_LEVELS,
        };
        apply(cluster, Command::Register(registration))?;
    }
    if !cluster.is_active(broker) {
        let epoch = cluster
            .broker(broker)
            .expect("the broker is registered")
            .epoch;
        apply(cluster, Command::Fence { broker, epoch })?;
        apply(cluster, Command::Unfence { broker, epoch })?;
    }
    Ok(())
}

impl TopicSummary {
    fn add_frame(&mut self, frame: &FrameSummary) {
        self.epoch = self.epoch.max(frame.epoch);
        self.producer = self.producer.max(frame.producer.map_or(0, |it| it.id.0));
    }
}

/// Adds what the files of the topic's logs contain.
fn summarize(mut summary: TopicSummary) -> Result<TopicSummary, Box<dyn Error>> {
    for log in &std::mem::take(&mut summary.logs) {
        summary.partitions = summary.partitions.max(log.id.partition.0 as usize + 1);
        let (mut start, mut first) = (None, None);
        let scanned = inspect(log, |_, finding| match finding {
            Finding::Start { log_start, .. } => start = Some(log_start),
            Finding::Segment { base, .. } => first = first.or(Some(base)),
            Finding::Item {
                item: Item::Frame(frame),
                ..
            } => summary.add_frame(&frame),
            _ => {}
        });
        scanned.map_err(|it| it.message)?;
        summary.has_missing_prefix |= match (start, first) {
            (Some(start), Some(first)) => start < first,
            // Retention and eviction can both remove the last segment.
            (Some(_), None) => !fs::read(log.path.join("log-start"))?.starts_with(UNTIERED_MAGIC),
            (None, _) => false,
        };
    }
    Ok(summary)
}

/// Creates a topic for existing logs. Its former settings are unknown, so it deletes nothing.
fn adopt(
    cluster: &mut Cluster,
    broker: BrokerId,
    name: String,
    id: TopicId,
    summary: &TopicSummary,
) -> Result<(), Box<dyn Error>> {
    let settings = [
        ("cleanup.policy", "delete"),
        ("retention.bytes", "-1"),
        ("retention.ms", "-1"),
    ];
    let setting = |(name, value): (&str, &str)| Override {
        name: name.to_owned(),
        value: value.to_owned(),
    };
    let topic = NewTopic {
        name,
        id,
        overrides: settings.map(setting).into(),
        assignments: vec![vec![broker]; summary.partitions],
    };
    // A client can choose any producer ID, which must not use up the rest.
    Ok(cluster.adopt_logs(topic, summary.epoch, summary.producer.min(i64::MAX / 2) + 1)?)
}

/// Replaces the metadata log with a snapshot of `cluster`.
fn install(dir: &Path, broker: BrokerId, cluster: &Cluster) -> Result<(), Box<dyn Error>> {
    let metadata = dir.join(METADATA_DIR);
    let (current, time) = (metadata.join(QUORUM_DIR), now().0);
    let new = metadata.join(format!("{QUORUM_DIR}.new-{time}"));
    // The former quorum's terms are far below its last index plus the skipped ones.
    let (index, term) = (cluster.applied(), Term(cluster.applied().0));
    let snapshot = Snapshot {
        meta: SnapshotMeta {
            index,
            term,
            membership: Membership::from_voters([broker]),
        },
        data: cluster.to_snapshot().into(),
    };
    let write = Write {
        id: WriteId::default(),
        hard_state: Some(HardState { term, vote: None }),
        snapshot: Some(SnapshotWrite {
            snapshot,
            tail: LogTail::Discard,
        }),
        entries: Vec::new(),
    };
    let written = block_on(async {
        let opening = DiskMetadataLog::open(Files::writable(), new.clone(), LeaderEpoch(0), now);
        opening.await?.0.persist(&[write]).await
    });
    written.map_err(|it| it.message)??;
    if current.exists() {
        fs::rename(
            &current,
            metadata.join(format!("{QUORUM_DIR}.replaced-{time}")),
        )?;
    }
    fs::rename(&new, &current)?;
    File::open(&metadata)?.sync_all()?;
    Ok(File::open(dir)?.sync_all()?)
}

fn topic_name(text: &str) -> Result<(TopicId, String), &'static str> {
    let parsed = text
        .split_once('=')
        .and_then(|(id, name)| Some((id.parse().ok()?, name.to_owned())));
    parsed.ok_or("expected ID=NAME, with the topic ID from the name of a log's directory")
}

fn text(report: &Report) -> String {
    let mut lines = vec![match report.has_metadata {
        true => format!(
            "broker {} was in sync in {} partitions; records and metadata changes that it never received are lost",
            report.broker, report.complete
        ),
        false => {
            "there is no metadata: topic names and settings, group offsets, users and ACLs are lost"
                .to_owned()
        }
    }];
    for (names, consequence) in [
        (
            &report.behind,
            "was out of sync and may lack acknowledged records",
        ),
        (&report.absent, "has no replica on this broker"),
        (
            &report.adopted,
            "is recovered from its logs, with one replica and unlimited retention",
        ),
        (
            &report.skipped,
            "is skipped because it has evicted records; restore it from the object store",
        ),
    ] {
        lines.extend(names.iter().map(|name| format!("{name} {consequence}")));
    }
    lines.push(match report.done {
        true => format!(
            "broker {} is now the only voter: start it first, and then the other brokers",
            report.broker
        ),
        false => "nothing was changed; add --yes to recover".to_owned(),
    });
    lines.join("\n")
}
