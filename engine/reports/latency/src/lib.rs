//! Batch latency by stage, and the documents in which a broker reports latencies, connections and
//! problems.
//!
//! | type | purpose |
//! | --- | --- |
//! | [`Stage`] | one step in the processing of a batch |
//! | [`Latency`] | the dense, fixed-size histogram that a shard records into |
//! | [`Counts`] | the same values in sparse form, for storage and transfer |
//! | [`Document`] | a broker's latencies in a time window, by stage and optionally by shard |
//! | [`Recording`], [`Comparison`] | a document with its variation over time, and two of them side by side |
//! | [`Breakdown`] | the stages of the median and of the slowest writes |
//! | [`Coverage`] | the brokers that a report covers |
//! | [`history::HistoryDocument`] | latency and traffic over the last hour |
//! | [`SlowDocument`] | the slowest batches of the last minutes |
//! | [`ConnectionsDocument`] | the connections and their activity |
//! | [`ClientsDocument`] | the metrics that clients report |
//! | [`ProblemsDocument`] | a broker's readiness and its partitions with problems |
//! | [`storage::StorageDocument`] | data directories, object stores and upload backlogs |
//! | [`HeldBackDocument`] | open transactions that block `read_committed` consumers |
//! | [`ReplicasDocument`], [`SingleReplicas`] | the replicas of all partitions, and the partitions that have only one |
//!
//! The broker creates the documents; `millctl` and `millrace-bench` read them. Counts can be added
//! across shards and subtracted between snapshots exactly, so percentiles are never averaged.
//!
//! [`chart`], [`page`] and [`display`] render them for the broker, `millctl` and benchmark reports.
//!
//! The crate is pure: it has no clock, socket or executor.

pub mod attribution;
pub mod balance;
mod breakdown;
pub mod chart;
mod clients;
mod comparison;
mod connections;
mod counts;
mod coverage;
pub mod display;
mod document;
mod held_back;
mod hgrm;
mod histogram;
pub mod history;
pub mod otlp;
mod packed;
pub mod page;
mod problems;
mod recording;
mod replicas;
pub mod sample;
mod scale;
mod shard_time;
mod slow;
mod stage;
mod stage_list;
pub mod storage;

pub use breakdown::{Band, Breakdown, BreakdownRecorder, StageNanos};
pub use clients::{ClientEntry, ClientsDocument};
pub use comparison::Comparison;
pub use connections::{ConnectionEntry, ConnectionsDocument};
pub use counts::{Counts, Summary};
pub use coverage::{Coverage, CoveredBroker, MissingBroker};
pub use document::{Document, ShardDocument, StageCounts, VERSION};
pub use held_back::{HeldBackDocument, HeldBackEntry};
pub use histogram::{Latency, MAX_NANOS, MIN_NANOS};
pub use packed::PackedLatency;
pub use problems::{CertificateExpiry, ProblemEntry, ProblemsDocument, RepairCounts};
pub use recording::Recording;
pub use replicas::{ReplicaEntry, ReplicasDocument, SingleReplicas, TopicReplicas};
pub use shard_time::ShardTime;
pub use slow::{SlowDocument, SlowEntry};
pub use stage::Stage;
