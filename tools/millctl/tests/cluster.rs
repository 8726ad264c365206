//! Local clusters of three real brokers, started by `millctl cluster up`.
//!
//! This is a separate program so that no other test competes with a cluster.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod support;

mod cluster {
    mod backup;
    mod balancing;
    mod console;
    mod failover;
    mod faults;
    mod health;
    mod kafka;
    mod local;
    mod queues;
    mod recovery;
    mod replication;
    mod restore;
    mod rig;
    mod security;
    mod share_groups;
    mod transactions;
}

use std::sync::Mutex;

/// Held while a cluster runs. Two clusters could choose the same ports, and brokers that compete
/// for processor time lose their sessions.
static CLUSTER_LOCK: Mutex<()> = Mutex::new(());
