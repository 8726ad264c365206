//! The Kafka protocol: TCP connections and API handlers.
//!
//! | module | purpose |
//! | --- | --- |
//! | `listener` | accepts connections on every listener and shard, enforces limits, closes idle ones |
//! | `connection` | reads pipelined requests and writes responses in request order |
//! | `issuer` | the keys that verify OAUTHBEARER tokens |
//! | `charge` | quota accounting |
//! | `apis` | the table of APIs, with the handler and guard of each |
//! | `guard` | authorization before the handler runs |
//! | `dispatch` | routes requests to handlers |
//! | `large` | requests and responses that grow with the cluster |
//! | `appends` | appends batches in arrival order |
//! | `admin` | topics, partitions, settings, the cluster |
//! | `groups` | the consumer group APIs |
//! | `share` | share sessions, ShareFetch and ShareAcknowledge |
//! | `transactions` | the transactional producer APIs |
//! | `telemetry` | client metrics |
//! | `produce`, `fetch`, ... | one API each |
//!
//! Any shard accepts a connection. If its requests concern a single other shard, the connection
//! moves there. Otherwise, work on other shards' partitions runs on those shards
//! ([`Shard::on`](millrace_shard::shard::Shard::on), or `produce/forwarding.rs` for batches) and the
//! results are gathered.
//!
//! **Invariant:** the handlers of a connection are first polled in request order, so the work
//! before a handler's first await keeps that order. Produce does all its appends in that poll. The
//! exception is a listing, which changes nothing and may wait for its turn.
//!
//! Authorization is checked by the operations and by `guard`, before a handler looks up whether a
//! resource exists.

#![allow(missing_docs, reason = "only the broker uses this crate")]

mod admin;
mod apis;
mod appends;
mod charge;
mod cluster;
mod connection;
mod context;
mod delete_records;
mod dispatch;
mod distinct;
mod fetch;
mod groups;
mod guard;
mod issuer;
mod large;
mod leaders;
mod listener;
mod offsets;
mod openness;
mod operations;
mod produce;
mod producers;
mod share;
mod socket_buffers;
mod state;
mod telemetry;
mod transactions;

use millrace_operations::operations::logins;

pub use listener::{ListenerUsage, serve};
pub use produce::ProduceMailboxes;
pub use share::ShareSessions;
pub use state::KafkaShard;

/// See `millrace_log`.
const LOG_TARGET: &str = "millrace_engine::kafka";
