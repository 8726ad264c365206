//! The message tables, one per group of APIs. Structures are named as in Kafka's schemas, prefixed
//! with the API name where two APIs use the same name for different things.

mod acls;
mod cluster;
mod configs;
mod consumer_groups;
mod delegation_tokens;
mod groups;
mod log;
mod offsets;
mod quorum;
mod quotas;
mod replicas;
mod sasl;
mod scram;
mod share_fetch;
mod share_groups;
mod streams_groups;
mod telemetry;
mod topics;
mod transactions;

pub use acls::*;
pub use cluster::*;
pub use configs::*;
pub use consumer_groups::*;
pub use delegation_tokens::*;
pub use groups::*;
pub use log::*;
pub use offsets::*;
pub use quorum::*;
pub use quotas::*;
pub use replicas::*;
pub use sasl::*;
pub use scram::*;
pub use share_fetch::*;
pub use share_groups::*;
pub use streams_groups::*;
pub use telemetry::*;
pub use topics::*;
pub use transactions::*;
