//! Response types of the HTTP API. `docs/api.md` documents each field; the names match
//! `millctl --json`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::query::SyntaxError;
use crate::record::{Long, Record};
use crate::verdict::Verdict;

/// Data that is missing from a response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Missing {
    /// The broker that holds the data.
    pub broker: Option<u32>,
    /// That broker's address.
    pub address: Option<String>,
    /// The number of omitted partitions, if applicable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u32>,
    /// The reason for the omission.
    pub why: String,
}

/// `{"error": ...}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ErrorResponse {
    /// The error.
    pub error: Problem,
}

/// The reason why a request was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// The Kafka error name.
    pub code: &'static str,
    /// A user-facing message.
    pub message: String,
    /// A suggested fix.
    pub hint: Option<&'static str>,
    /// Whether the same request may succeed later.
    pub again: bool,
}

/// `GET session`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Session {
    /// The authenticated user.
    pub user: Option<String>,
    /// Whether this client may make any changes.
    pub may_change: bool,
    /// The reason if it may not.
    pub why_not: Option<String>,
    /// Whether clients have to log in.
    pub logins: bool,
    /// Whether clients can log in with an OAuth token.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub tokens: bool,
    /// Whether the client may see the whole cluster. Otherwise, lists contain only what its user is
    /// authorized for.
    pub sees_all: bool,
}

/// `GET cluster`.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Cluster {
    pub cluster_id: String,
    pub version: &'static str,
    pub broker: u32,
    pub controller: Option<u32>,
    pub started_ms: i64,
    pub kafka: Option<String>,
    pub quic: Option<String>,
    pub topics: usize,
    pub partitions: u32,
    pub brokers: Vec<Broker>,
    pub rates: Option<Rates>,
    pub acknowledged: Option<AckLatency>,
    pub troubles: Vec<ClusterProblem>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    pub moving: usize,
    pub moves: Vec<Move>,
    pub console_ms: f64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
}

/// `GET changes`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Changes {
    pub changes: Vec<Change>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
}

/// A recorded change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Change {
    pub at_ms: i64,
    pub user: Option<String>,
    pub address: Option<String>,
    pub text: String,
    pub resource: String,
    pub operation: String,
    pub name: String,
    pub broker: u32,
}

/// A partition reassignment in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Move {
    pub topic: String,
    pub partition: u32,
    pub adding: Vec<u32>,
    pub removing: Vec<u32>,
}

/// A broker of the cluster.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Broker {
    pub id: u32,
    pub state: &'static str,
    pub cordoned: bool,
    pub address: Option<String>,
    pub kafka: Option<String>,
    pub listeners: Vec<Listener>,
    pub rack: Option<String>,
    pub shards: u8,
    pub leaders: u32,
    pub replicas: u32,
    pub voter: bool,
    pub answers: bool,
    pub version: Option<String>,
    pub console: Option<String>,
    pub console_tls: Option<bool>,
    pub rates: Option<Rates>,
}

/// A named listener for Kafka clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Listener {
    /// The name, in upper case.
    pub name: String,
    /// The advertised host and port.
    pub address: String,
    /// The security protocol, such as `SASL_SSL`, or `None` if the broker does not respond.
    pub protocol: Option<String>,
}

/// A broker's throughput per second.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Rates {
    pub seconds: f64,
    pub in_bytes: f64,
    pub in_records: f64,
    pub out_bytes: f64,
    pub out_records: f64,
}

/// The acknowledgement latency of producers.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct AckLatency {
    pub p50_us: f64,
    pub p99_us: f64,
}

/// The severity of a problem, most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Client requests are being rejected.
    Bad,
    /// Client requests will be rejected unless an operator acts.
    Warn,
}

/// A problem that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct ClusterProblem {
    pub severity: Severity,
    pub text: String,
    pub topic: Option<String>,
    pub group: Option<String>,
    pub broker: Option<u32>,
    pub command: Option<String>,
    /// The console page with the details, unless the topic, group or broker implies it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub page: Option<&'static str>,
}

/// `GET access`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Access {
    pub logins: bool,
    pub rules_hold: bool,
    pub total_users: usize,
    pub users: Vec<User>,
    pub total_rules: usize,
    pub rules: Vec<Rule>,
}

/// A user who can log in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct User {
    pub name: String,
    pub mechanisms: Vec<&'static str>,
    pub is_super_user: bool,
}

/// An access rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Rule {
    pub text: String,
    pub principal: String,
    pub permission: &'static str,
    pub operation: &'static str,
    pub resource_type: &'static str,
    pub resource_name: String,
    pub pattern_type: &'static str,
    pub host: String,
}

/// `GET topics`.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Topics {
    pub total: usize,
    pub next: Option<String>,
    pub topics: Vec<Topic>,
    pub near: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
}

/// A topic in a list.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Topic {
    pub name: String,
    pub id: String,
    pub partitions: u32,
    pub replication_factor: usize,
    pub internal: bool,
    pub state: &'static str,
    pub bytes: Option<u64>,
    pub in_bytes: Option<f64>,
    pub in_records: Option<f64>,
    pub retention_ms: Option<Long>,
    pub cleanup_policy: String,
}

/// `GET topics/NAME`.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct TopicDetails {
    #[serde(flatten)]
    pub topic: Topic,
    pub configs: Vec<Setting>,
    pub groups: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
}

/// A setting of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Setting {
    pub name: String,
    pub value: String,
    pub is_default: bool,
    pub default: String,
    #[serde(rename = "type")]
    pub kind: &'static str,
    pub documentation: String,
    pub read_only: bool,
}

/// `GET topics/NAME/partitions`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Partitions {
    pub total: u32,
    pub next: Option<u32>,
    pub partitions: Vec<Partition>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
}

/// A partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Partition {
    pub partition: u32,
    pub leader: Option<u32>,
    pub leader_epoch: u32,
    pub replicas: Vec<u32>,
    pub isr: Vec<u32>,
    pub state: &'static str,
    pub log_start: Option<Long>,
    pub high_watermark: Option<Long>,
    pub log_end: Option<Long>,
    pub bytes: Option<u64>,
    pub segments: Option<usize>,
    pub shard: Option<u8>,
}

/// `GET topics/NAME/records`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Records {
    pub records: Vec<Record>,
    pub next: Option<String>,
    pub looked_at: ScanTotals,
    pub ends: Vec<ReadableRange>,
    pub isolation: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
    pub held_back: u64,
    #[serde(flatten)]
    pub undecoded: Undecoded,
}

/// The amount of data scanned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct ScanTotals {
    pub records: u64,
    pub bytes: u64,
}

/// The readable offset range of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct ReadableRange {
    pub partition: u32,
    pub log_start: Long,
    pub high_watermark: Long,
    pub last_stable_offset: Option<Long>,
}

/// `GET topics/NAME/records/P/OFFSET`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct RecordDetails {
    #[serde(flatten)]
    pub record: Record,
    pub previous: Option<Long>,
    pub next: Option<Long>,
    pub read_by: Vec<ReadingGroup>,
}

/// A group that reads a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct ReadingGroup {
    pub group: String,
    pub committed: Long,
    pub has_read: bool,
}

/// `GET topics/NAME/timeline`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Timeline {
    pub from_ms: i64,
    pub step_ms: i64,
    pub records: Vec<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
}

/// `GET query`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct QueryResponse {
    pub terms: Vec<String>,
    pub error: Option<SyntaxError>,
}

/// `GET groups`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Groups {
    pub total: usize,
    pub next: Option<String>,
    pub groups: Vec<Group>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
}

/// A group in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Group {
    pub group: String,
    pub state: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub protocol: String,
    pub members: usize,
    pub lag: Option<u64>,
    pub behind_ms: Option<i64>,
    pub verdict: Verdict,
    pub unread_partitions: usize,
}

/// `GET group`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct GroupDetails {
    pub group: String,
    pub state: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub protocol: String,
    pub assignor: String,
    pub epoch: i32,
    pub sentence: String,
    pub members: Vec<Member>,
    pub offsets: Vec<GroupOffset>,
    pub coordinator: Option<u32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Member {
    pub member: String,
    pub client_id: String,
    pub host: String,
    pub instance_id: Option<String>,
    pub partitions: BTreeMap<String, Vec<u32>>,
}

/// A group's position in a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct GroupOffset {
    pub topic: String,
    pub partition: u32,
    pub committed: Option<Long>,
    pub high_watermark: Option<Long>,
    pub lag: Option<u64>,
    pub behind_ms: Option<i64>,
    pub verdict: Verdict,
    pub member: Option<String>,
    pub host: Option<String>,
}

/// `GET latency`.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Latency {
    pub window: String,
    pub seconds: f64,
    pub sentence: String,
    pub stages: Vec<StageLatency>,
    pub total_p50_us: Option<f64>,
    pub total: Option<StageLatency>,
    pub breakdown: Vec<millrace_latency::Band>,
    pub requests: BTreeMap<String, millrace_latency::Summary>,
    pub brokers: Vec<millrace_latency::CoveredBroker>,
    pub before: Option<LatencyBaseline>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
}

/// `GET history/lag`.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct LagHistory {
    pub groups: millrace_latency::history::LagSamples,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
}

/// The baseline that a window is compared with.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct LatencyBaseline {
    pub sentence: String,
    pub stages: Vec<StageLatency>,
}

/// The latencies of a stage.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct StageLatency {
    pub stage: String,
    pub words: &'static str,
    pub count: u64,
    pub p10_us: f64,
    pub p50_us: f64,
    pub p90_us: f64,
    pub p99_us: f64,
    pub max_us: f64,
    pub counts: Vec<(u64, u64)>,
}

/// `GET cores`.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct CoresResponse {
    pub seconds: f64,
    pub shards: Vec<Core>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
}

/// The activity of a shard.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Core {
    pub broker: u32,
    pub name: String,
    pub busy_percent: f64,
    pub spin_percent: f64,
    pub wait_percent: f64,
    pub sleep_percent: f64,
    pub pauses: u64,
    pub in_bytes: f64,
    pub out_bytes: f64,
    pub memory_percent: f64,
    pub device_writes: f64,
    pub connections: u64,
    pub stalls: u64,
}

/// The result of a change, or of its dry run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ChangeResponse {
    /// Whether the change was applied.
    pub done: bool,
    /// The equivalent command.
    pub command: Option<String>,
}

/// `POST topics/NAME/records`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct ProducedRecord {
    #[serde(flatten)]
    pub done: ChangeResponse,
    pub partition: Option<u32>,
    pub offset: Option<Long>,
}

/// `POST group/reset`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Reset {
    #[serde(flatten)]
    pub done: ChangeResponse,
    pub rows: Vec<ResetRow>,
    pub plan: String,
}

/// A group's offset in one partition before and after a reset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct ResetRow {
    pub topic: String,
    pub partition: u32,
    pub from: Option<Long>,
    pub to: Long,
    pub next: Option<Record>,
}

/// The `progress` message of a search.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct Progress {
    pub records: u64,
    pub bytes: u64,
    pub back_to_ms: Option<i64>,
    pub part: f64,
    pub hits: u64,
}

/// The `progress` message while following a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct FollowProgress {
    pub records: u64,
    pub shown: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
}

/// The last message of a search: `end`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[allow(missing_docs, reason = "docs/api.md describes the fields")]
pub struct SearchEnd {
    pub why: &'static str,
    pub cursor: Option<String>,
    pub records: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<Missing>,
    pub held_back: u64,
    #[serde(flatten)]
    pub undecoded: Undecoded,
}

/// The records that name a schema, but were searched as bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undecoded {
    /// The number of records.
    pub undecoded: u64,
    /// The reason for the first of them.
    pub undecoded_why: Option<String>,
}

impl Undecoded {
    /// Adds the records of another read.
    pub fn add(&mut self, other: &Self) {
        self.undecoded += other.undecoded;
        if self.undecoded_why.is_none() {
            self.undecoded_why.clone_from(&other.undecoded_why);
        }
    }
}
