//! Tests consumer groups over the Kafka protocol. The broker runs in a separate process so that it
//! can be killed.

mod checkpoint;
mod committing;
mod held_heartbeats;
mod internal_topic;
mod kills;
mod listing;
mod membership;
mod metrics;
mod newest_versions;
mod rig;
mod share_state;
mod streams;
mod transactions;
mod write_failure;

use millrace_testkit::group_client as client;
