//! Tests a real broker on real files and sockets with Kafka frames over TCP.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod admin;
mod admission;
mod alone;
mod both;
mod broker_requests;
mod certificate_logins;
mod cleanup_settings;
mod compaction;
mod connections;
mod delays;
mod delegation_tokens;
mod dynamic_settings;
mod fetch;
mod handoff;
mod hostile;
mod hosts;
mod journal;
mod keeping;
mod limits;
mod listeners;
mod logins;
mod many_shards;
mod metrics;
mod min_bytes;
mod native;
mod offsets;
mod produce;
mod producer_state;
mod quotas;
mod restart;
mod rights;
mod seccomp;
mod sessions;
mod share;
mod share_groups;
mod stored;
mod subscriptions;
mod telemetry;
mod tls;
mod tokens;
mod topic_visibility;
mod transaction_limit;
mod transactions;

use millrace_testkit::client;
use millrace_testrig as rig;
