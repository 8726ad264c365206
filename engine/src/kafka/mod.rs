//! The Kafka protocol: connections over TCP, and the APIs that they ask for.
//!
//! | module | what it does |
//! | --- | --- |
//! | `listener` | accepts connections on every shard, within limits; closes idle ones |
//! | `connection` | frames in, responses out in the order of the requests, many in flight |
//! | `issuer` | the keys by which tokens are judged |
//! | `charge` | what requests cost clients with quotas |
//! | `guard` | what is refused of a request before its handler sees it |
//! | `dispatch` | which handler answers which request |
//! | `large` | requests and responses that grow with the cluster |
//! | `appends` | batches on their way into logs, in the order in which they came |
//! | `admin` | topics, partitions, settings, the cluster |
//! | `groups` | the APIs of consumer groups |
//! | `transactions` | those of transactional producers |
//! | `telemetry` | what clients tell of their own work |
//! | `produce`, `fetch`, ... | one API each |
//!
//! A connection is accepted by any shard, and moves to the one that owns what it is about, if that is
//! one. What a request asks of partitions of other shards is asked there ([`Shard::on`](crate::shard::Shard::on)) and gathered.
//!
//! **Invariant:** the first poll of a request's handler happens in the order of the requests of its
//! connection, so what a handler does before it first awaits keeps that order. Produce does all of
//! its appends then. The exception is a listing, which changes nothing and may wait for its turn.
//!
//! What a request needs is asked for by the operations and by `guard`, before a handler looks whether a thing exists.

mod admin;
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
mod socket_buffers;
mod state;
mod telemetry;
mod transactions;

use crate::operations::logins;

pub(crate) use listener::serve;
pub(crate) use state::KafkaShard;
