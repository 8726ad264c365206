//! The broker as a whole: its cluster as its own copy of the metadata has it, its disk, its certificates.
//!
//! Nobody counts any of this. It is looked up when somebody asks, so it costs an idle broker nothing.

use millrace_replication::cluster::DiskFault;

use super::exposition::{Kind, Page};
use super::process::{self, ProcessReport};
use super::{Counter, Gauge, ShardSnapshot, Unit};

/// See the module's documentation. What is not known is left out of the text: a missing series is the truth, a zero would
/// not be.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BrokerReport {
    /// What its shards run on.
    pub io: String,
    /// Whether it takes work, as `/readyz` says.
    pub is_ready: bool,
    /// The cluster; nothing before the broker has joined it.
    pub cluster: Option<ClusterReport>,
    /// The quorum that keeps the metadata; nothing while the broker stops.
    pub metadata: Option<MetadataReport>,
    /// Where the data directory lies.
    pub file_system: Option<FileSystemReport>,
    /// The certificates in use.
    pub certificates: Vec<CertificateEnd>,
    /// Events that the audit file lacks; nothing where there is no file.
    pub lost_audit_events: Option<u64>,
    /// The process.
    pub process: ProcessReport,
}

/// A cluster's brokers and partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterReport {
    /// The registered brokers.
    pub brokers: Vec<BrokersInState>,
    /// All partitions.
    pub partitions: u32,
    /// Those without a leader.
    pub leaderless: u32,
    /// Those with fewer replicas in sync than replicas.
    pub under_replicated: u32,
    /// Those with fewer replicas in sync than `min.insync.replicas`.
    pub under_min_in_sync: u32,
    /// Those whose replicas move.
    pub reassigning: u32,
    /// Those that this broker leads.
    pub led_here: u32,
    /// What the cluster has recorded about the disk of this broker.
    pub disk_fault: Option<DiskFault>,
}

/// Brokers of one state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrokersInState {
    /// `active`, `fenced` or `shutting_down`.
    pub state: &'static str,
    /// How many.
    pub brokers: u32,
}

/// The quorum as this broker sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetadataReport {
    /// Who leads, if that is known.
    pub leader: Option<u32>,
    /// Whether this broker does.
    pub is_leader: bool,
    /// How often the lead was open.
    pub term: u64,
    /// Entries that are committed and not applied here yet, as far as this broker knows.
    pub lag: u64,
    /// Of the broker that leads: how far the others are.
    pub members: Vec<MemberLag>,
    /// Its journal has failed, and it takes no part until the broker starts again.
    pub has_failed: bool,
}

/// How far a member of the quorum is behind its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberLag {
    /// Which broker.
    pub broker: u32,
    /// Entries that it has not confirmed.
    pub lag: u64,
}

/// Room on a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileSystemReport {
    /// All of it.
    pub size: u64,
    /// What the broker may still use.
    pub free: u64,
}

/// How long a certificate is still good.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CertificateEnd {
    /// `server`, `authority` or `client_authority`.
    pub certificate: &'static str,
    /// Seconds until its end; below zero when it has expired.
    pub seconds: i64,
}

/// Writes the report.
pub(super) fn render(page: &mut Page, report: &BrokerReport, shards: &[ShardSnapshot]) {
    let help = "Whether the broker takes work (1) or not (0), as /readyz says.";
    page.family("ready", Kind::Gauge, Unit::Count, help)
        .value(u8::from(report.is_ready));
    connections(page, shards);
    if let Some(cluster) = &report.cluster {
        render_cluster(page, cluster);
    }
    if let Some(metadata) = &report.metadata {
        render_metadata(page, metadata);
    }
    if let Some(file_system) = report.file_system {
        let help = "Size of the file system that the data directory is on.";
        page.family("filesystem_size", Kind::Gauge, Unit::Bytes, help)
            .value(file_system.size);
        let help = "Room on that file system that the broker may still use.";
        page.family("filesystem_free", Kind::Gauge, Unit::Bytes, help)
            .value(file_system.free);
    }
    let help = "Time until a certificate in use expires; below zero when it has.";
    let name = "certificate_remaining";
    let mut family = page.family(name, Kind::Gauge, Unit::Seconds, help);
    for end in &report.certificates {
        let labels = format_args!("certificate=\"{}\"", end.certificate);
        family.sample(labels, end.seconds);
    }
    if let Some(lost) = report.lost_audit_events {
        let help = "Events that the audit file lacks, for it did not take them in time.";
        page.family("lost_audit_events", Kind::Counter, Unit::Count, help)
            .value(lost);
    }
    process::render(page, &report.process);
}

/// The same that each shard counts, in one metric with a label, as one asks for it.
fn connections(page: &mut Page, shards: &[ShardSnapshot]) {
    let help = "Open connections of clients and other brokers, by protocol.";
    let mut open = page.family("open_connections", Kind::Gauge, Unit::Count, help);
    let gauges = [
        ("native", Gauge::Connections),
        ("kafka", Gauge::KafkaConnections),
    ];
    for (protocol, gauge) in gauges {
        let all: u64 = shards.iter().map(|shard| shard.gauge(gauge)).sum();
        open.sample(format_args!("protocol=\"{protocol}\""), all);
    }
    let help = "Connections that were refused, by protocol: at a limit, or for what they sent.";
    let mut refused = page.family("refused_connections", Kind::Counter, Unit::Count, help);
    let counters = [
        ("native", Counter::ConnectionsRefused),
        ("kafka", Counter::KafkaConnectionsRefused),
    ];
    for (protocol, counter) in counters {
        let all: u64 = shards.iter().map(|shard| shard.counter(counter)).sum();
        refused.sample(format_args!("protocol=\"{protocol}\""), all);
    }
}

fn render_cluster(page: &mut Page, cluster: &ClusterReport) {
    let help = "Registered brokers of the cluster, by state.";
    let mut brokers = page.family("cluster_brokers", Kind::Gauge, Unit::Count, help);
    for BrokersInState { state, brokers: n } in &cluster.brokers {
        brokers.sample(format_args!("state=\"{state}\""), n);
    }
    let help = "Whether the disk of this broker has this fault (1) or not (0).";
    let mut faults = page.family("disk_fault", Kind::Gauge, Unit::Count, help);
    for fault in DiskFault::ALL {
        let has_it = u8::from(cluster.disk_fault == Some(fault));
        faults.sample(format_args!("fault=\"{fault}\""), has_it);
    }
    let rows = [
        (
            "cluster_partitions",
            cluster.partitions,
            "Partitions of the cluster, as this broker knows it.",
        ),
        (
            "cluster_leaderless_partitions",
            cluster.leaderless,
            "Partitions of the cluster that have no leader: nobody can write or read them.",
        ),
        (
            "cluster_under_replicated_partitions",
            cluster.under_replicated,
            "Partitions of the cluster with a replica that is not in sync.",
        ),
        (
            "cluster_under_min_isr_partitions",
            cluster.under_min_in_sync,
            "Partitions of the cluster with fewer replicas in sync than min.insync.replicas: acks=all is refused.",
        ),
        (
            "cluster_reassigning_partitions",
            cluster.reassigning,
            "Partitions of the cluster whose replicas move to other brokers.",
        ),
        (
            "led_partitions",
            cluster.led_here,
            "Partitions that this broker leads.",
        ),
    ];
    for (name, value, help) in rows {
        page.family(name, Kind::Gauge, Unit::Count, help)
            .value(value);
    }
}

fn render_metadata(page: &mut Page, metadata: &MetadataReport) {
    let leader = metadata.leader.map_or(-1, i64::from);
    let rows = [
        (
            "metadata_leader_id",
            leader,
            "The broker that leads the metadata, as this one knows; -1 for none.",
        ),
        (
            "metadata_leads",
            i64::from(metadata.is_leader),
            "Whether this broker leads the metadata (1) or not (0).",
        ),
        (
            "metadata_failed",
            i64::from(metadata.has_failed),
            "Whether this broker cannot write the metadata (1): it takes no part in it until it is started again.",
        ),
    ];
    for (name, value, help) in rows {
        page.family(name, Kind::Gauge, Unit::Count, help)
            .value(value);
    }
    let help = "Terms of the metadata's quorum: each begins with an election.";
    page.family("metadata_term", Kind::Gauge, Unit::Count, help)
        .value(metadata.term);
    let help =
        "Committed changes of the metadata that this broker knows of and has not carried out.";
    page.family("metadata_lag", Kind::Gauge, Unit::Count, help)
        .value(metadata.lag);
    let help = "Changes of the metadata that another broker has not confirmed. Told by the broker that leads it.";
    let mut lags = page.family("metadata_member_lag", Kind::Gauge, Unit::Count, help);
    for MemberLag { broker, lag } in &metadata.members {
        lags.sample(format_args!("broker=\"{broker}\""), lag);
    }
}
