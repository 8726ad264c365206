//! The whole-broker simulator. It runs the production shards, with their sessions, replicas,
//! coordinators and controllers, as processes of one world in virtual time. Each history is
//! determined by its seed.
//!
//! There are seven kinds of history, which differ in their client workload; see [`Load`].
//!
//! A history starts with three brokers of one or more shards. Clients produce, consume and commit
//! over Kafka's wire protocol, while a [`nemesis`] kills, pauses and isolates brokers, cuts their
//! power, and disturbs the network and disks. All faults are then healed, and every client must
//! finish within a bounded virtual time.
//!
//! A [`cluster`] history adds more brokers, an [`operator`], clients of the [`native`] protocol,
//! members of [`groups`], bit rot and clock jumps. Each such history has its own [`profile`], and
//! some inject faults during ISR changes ([`isr_faults`]).
//!
//! The checker ([`ledger`]) uses only what clients observed and knows nothing of the product. The
//! checked properties are:
//! - An acknowledged record stays at its reported offset forever.
//! - Each offset has the same record for every reader at all times.
//! - An idempotent producer's records have no duplicates, gaps or reordering.
//! - A group's committed offset persists until a later commit.
//! - A leader has everything acknowledged before its epoch, and reports an end offset that includes
//!   it.
//! - Consumers and groups see all of a transaction or none of it; see [`transactions`].
//! - Every electable replica has all committed records; see [`electability`], the only checker that
//!   inspects brokers.
//! - A healthy cluster rejects nothing ([`fault_free`]), and a deleted topic leaves no waiting
//!   clients and no files ([`transient_topics`]).
//! - Brokers agree on leaders and metadata; see [`metadata_checker`].
//! - No two members of a group own the same partition, and an undisturbed cluster converges to the
//!   requested state; see [`quorum`].
//! - Every request on an intact connection gets a response, and every replica is eventually in sync
//!   again.
//! - Unused brokers are idle; see [`idle`]. Only cluster histories check this.
//!
//! A [`stalls`] history has one lasting fault instead, and checks how long producers wait.
//! A [`queues`] history checks share groups and delayed delivery.
//! A [`damage`] history corrupts, removes and rolls back files.
//! A [`tiering`] history adds a faulty bucket.
//!
//! QUIC itself, TLS, and the operating system's files and sockets are not simulated.

mod absence;
pub mod backlog_reads;
mod bit_flips;
pub mod catch_up;
mod client;
pub mod clocks;
mod cluster;
mod committer;
mod consumer;
mod context;
mod coordinator;
pub mod costs;
pub mod damage;
pub mod deleted_while_full;
pub mod device_writes;
pub mod directories;
mod electability;
mod fault_free;
mod faults;
mod fetched;
mod groups;
mod history;
mod identities;
mod idle;
mod isr_faults;
mod ledger;
mod machine;
mod metadata_checker;
mod native;
mod nemesis;
mod operator;
pub mod produce_timeouts;
mod producer;
mod profile;
mod queues;
mod quorum;
mod replicas;
pub mod requests;
#[cfg(test)]
mod scenarios;
mod scripted;
mod sending;
mod stalls;
mod steady_transactions;
pub mod sweep;
pub mod tiering;
mod topics;
mod total;
mod transactions;
mod transactor;
mod transient_topics;
mod watcher;

pub use faults::{Fault, Faults};
pub use history::{Load, Summary, run_history};
pub use total::{Total, run_many};
