//! Local clusters of three real brokers, started by `millctl cluster up`.
//!
//! This is a separate program so that only clusters compete with a cluster.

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
    mod turn;
}
