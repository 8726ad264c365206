//! Tests a real broker on real files and sockets with Kafka frames over TCP.
//!
//! This is a separate program because a test of `connections` can use most file descriptors.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod admin;
mod admission;
mod audit;
mod both_protocols;
mod broker_requests;
mod certificate_logins;
mod cleanup_settings;
mod compaction;
mod connections;
mod delays;
mod delegation_tokens;
mod directories;
mod directory_moves;
mod durability;
mod dynamic_settings;
mod fetch;
mod handoff;
mod hostile;
mod hosts;
mod limits;
mod listeners;
mod logins;
mod many_shards;
mod metrics;
mod min_bytes;
mod native;
mod native_certificates;
mod native_tokens;
mod offsets;
mod order;
mod permissions;
mod produce;
mod producer_state;
mod quotas;
mod sessions;
mod share;
mod share_groups;
mod standalone;
mod stored;
mod subscriptions;
mod telemetry;
mod tiering;
mod tls;
mod tokens;
mod topic_visibility;
mod transaction_limit;
mod transactions;

use millrace_testkit::client;
use millrace_testrig as rig;
