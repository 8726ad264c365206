//! Broker-wide metrics: the cluster according to the local metadata, the disk and the certificates.
//!
//! These values are computed at scrape time, so they cost an idle broker nothing.

use millrace_latency::storage::StorageDocument;
use millrace_replication::cluster::DiskFault;

use super::exposition::{Kind, Page};
use super::process::{self, ProcessReport};
use super::{Counter, Gauge, ShardSnapshot, Unit};

/// The broker-wide values for one scrape. Unknown values are omitted from the output, because a
/// zero would be misleading.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BrokerReport {
    /// The I/O backend of the shards.
    pub io: String,
    /// Whether the broker is ready, as reported by `/readyz`.
    pub is_ready: bool,
    /// The cluster state, or `None` before the broker has joined.
    pub cluster: Option<ClusterReport>,
    /// The state of the metadata quorum, or `None` during shutdown.
    pub metadata: Option<MetadataReport>,
    /// The file system of the data directory.
    pub file_system: Option<FileSystemReport>,
    /// The data directories and stores.
    pub storage: Option<StorageDocument>,
    /// The certificates in use.
    pub certificates: Vec<CertificateValidity>,
    /// Number of events missing from the audit file, or `None` if no file is configured.
    pub lost_audit_events: Option<u64>,
    /// Process metrics.
    pub process: ProcessReport,
}

/// Counts of a cluster's brokers and partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterReport {
    /// The registered brokers, by state.
    pub brokers: Vec<BrokersInState>,
    /// All partitions.
    pub partitions: u32,
    /// Partitions without a leader.
    pub leaderless: u32,
    /// Partitions with a replica that is out of sync.
    pub under_replicated: u32,
    /// Partitions with fewer in-sync replicas than `min.insync.replicas`.
    pub under_min_in_sync: u32,
    /// Partitions that are being reassigned.
    pub reassigning: u32,
    /// Partitions that this broker leads.
    pub led_locally: u32,
    /// The fault recorded in the metadata for this broker's disk, if any.
    pub disk_fault: Option<DiskFault>,
}

/// The number of brokers in one state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrokersInState {
    /// `active`, `fenced` or `shutting_down`.
    pub state: &'static str,
    /// The number of brokers.
    pub brokers: u32,
}

/// This broker's view of the metadata quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetadataReport {
    /// The quorum leader, if known.
    pub leader: Option<u32>,
    /// Whether this broker is the leader.
    pub is_leader: bool,
    /// The current term.
    pub term: u64,
    /// Number of entries known to be committed but not yet applied here.
    pub lag: u64,
    /// The lag of the other members. Reported only by the leader.
    pub members: Vec<MemberLag>,
    /// Whether the metadata log has failed, which excludes the broker from the quorum until it
    /// restarts.
    pub has_failed: bool,
}

/// The lag of a quorum member behind the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberLag {
    /// The broker ID.
    pub broker: u32,
    /// Number of entries that the member has not acknowledged.
    pub lag: u64,
}

/// The space on a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileSystemReport {
    /// The total size.
    pub size: u64,
    /// The space available to the broker.
    pub free: u64,
}

/// The remaining validity of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateValidity {
    /// The label, such as `server`, `authority`, `client_ca` or `listener:OUTSIDE`.
    pub certificate: String,
    /// Seconds until expiry. Negative if the certificate has expired.
    pub seconds: i64,
}

/// Writes the report.
pub(super) fn render(page: &mut Page, report: &BrokerReport, shards: &[ShardSnapshot]) {
    let help = "Whether the broker is ready (1) or not (0), as reported by /readyz.";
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
        let help = "Space on the data directory's file system that is available to the broker.";
        page.family("filesystem_free", Kind::Gauge, Unit::Bytes, help)
            .value(file_system.free);
    }
    if let Some(storage) = &report.storage {
        super::storage::render(page, storage);
    }
    let help = "Time until a certificate in use expires; below zero when it has.";
    let name = "certificate_remaining";
    let mut family = page.family(name, Kind::Gauge, Unit::Seconds, help);
    for validity in &report.certificates {
        let labels = format_args!("certificate=\"{}\"", validity.certificate);
        family.sample(labels, validity.seconds);
    }
    if let Some(lost) = report.lost_audit_events {
        let help = "Audit events dropped because the audit file was not written in time.";
        page.family("lost_audit_events", Kind::Counter, Unit::Count, help)
            .value(lost);
    }
    process::render(page, &report.process);
}

/// Writes the connection counts summed over all shards, labelled by protocol.
fn connections(page: &mut Page, shards: &[ShardSnapshot]) {
    let help = "Open connections of clients and other brokers, by protocol.";
    let mut open = page.family("open_connections", Kind::Gauge, Unit::Count, help);
    let gauges = [
        ("native", Gauge::Connections),
        ("kafka", Gauge::KafkaConnections),
    ];
    for (protocol, gauge) in gauges {
        let total: u64 = shards.iter().map(|shard| shard.gauge(gauge)).sum();
        open.sample(format_args!("protocol=\"{protocol}\""), total);
    }
    let help = "Connections that were refused, by protocol: at a limit, or for invalid data.";
    let mut rejected = page.family("refused_connections", Kind::Counter, Unit::Count, help);
    let counters = [
        ("native", Counter::ConnectionsRefused),
        ("kafka", Counter::KafkaConnectionsRefused),
    ];
    for (protocol, counter) in counters {
        let total: u64 = shards.iter().map(|shard| shard.counter(counter)).sum();
        rejected.sample(format_args!("protocol=\"{protocol}\""), total);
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
        let has_fault = u8::from(cluster.disk_fault == Some(fault));
        faults.sample(format_args!("fault=\"{fault}\""), has_fault);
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
            "Partitions of the cluster that have no leader and are unavailable.",
        ),
        (
            "cluster_under_replicated_partitions",
            cluster.under_replicated,
            "Partitions of the cluster with fewer in-sync replicas than replicas, without those that are being added.",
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
            cluster.led_locally,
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
            "The metadata quorum leader known to this broker, or -1 for none.",
        ),
        (
            "metadata_leads",
            i64::from(metadata.is_leader),
            "Whether this broker leads the metadata quorum (1) or not (0).",
        ),
        (
            "metadata_failed",
            i64::from(metadata.has_failed),
            "Whether the metadata log has failed (1), which excludes this broker from the quorum until it restarts.",
        ),
    ];
    for (name, value, help) in rows {
        page.family(name, Kind::Gauge, Unit::Count, help)
            .value(value);
    }
    let help = "The current term of the metadata quorum. Each election starts a new term.";
    page.family("metadata_term", Kind::Gauge, Unit::Count, help)
        .value(metadata.term);
    let help = "Committed metadata changes that this broker has not applied yet.";
    page.family("metadata_lag", Kind::Gauge, Unit::Count, help)
        .value(metadata.lag);
    let help =
        "Metadata changes that another broker has not acknowledged. Reported by the quorum leader.";
    let mut lags = page.family("metadata_member_lag", Kind::Gauge, Unit::Count, help);
    for MemberLag { broker, lag } in &metadata.members {
        lags.sample(format_args!("broker=\"{broker}\""), lag);
    }
}
