//! `millctl` against real brokers. Each test starts its own standalone broker.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod support;

mod broker {
    mod access;
    mod backup;
    mod clients;
    mod commands;
    mod groups;
    mod growth;
    mod health;
    mod recovery;
    mod topic_changes;
}
