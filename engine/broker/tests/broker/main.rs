//! Tests a real broker on real files and sockets with the native client.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod admission;
mod audit;
mod bounds;
mod channels;
mod collector;
mod connections;
mod console;
mod damage;
mod deletion;
mod entry_points;
mod forwarding;
mod http;
mod logins;
mod observe;
mod order;
mod peer_connections;
mod peers;
mod permissions;
mod queues;
mod raw;
mod rejections;
mod round_trip;
mod sequences;
mod shutdown;
mod slow_clients;
mod write_caching;

use millrace_testkit::certificates;
use millrace_testrig as rig;
