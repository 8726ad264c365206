//! The broker's operations, shared by all protocols.
//!
//! Protocol handlers only translate their messages to the plain types here, and results and errors
//! back. Defaults, validation, the order of checks and error codes are decided here.
//!
//! | file | operations |
//! | --- | --- |
//! | `topics` | create, describe, grow and delete topics |
//! | `listing` | search topics by substring, in pages |
//! | `figures` | get offsets and sizes of open logs |
//! | `settings` | change settings of topics, brokers, groups and client metrics subscriptions |
//! | `topic_settings` | describe a topic's settings |
//! | `layers` | resolve the value and source of a setting |
//! | `records` | look up offsets and delete records |
//! | `browse` | read and search records, forward or backward |
//! | `produce` | append a single record without a producer |
//! | `progress` | get group lag and reset offsets |
//! | `timeline` | get the write volume over time |
//! | `readers` | choose which replicas may be read |
//! | `fetch` | consume a partition |
//! | `queues` | fetch and acknowledge as a share consumer |
//! | `producers` | list the producers of a partition |
//! | `groups` | call group coordinators |
//! | `transactions` | call transaction coordinators and write markers |
//! | `share_groups` | describe, reset and delete the offsets of share groups |
//! | `rules` | list and change ACLs |
//! | `broker_settings` | list a broker's settings |
//! | `open_transactions`, `disk` | list open transactions; report disk use |
//! | `quotas` | list and change quotas |
//! | `client_settings` | serve the requests of `millctl` for quotas and client metrics subscriptions |
//! | `users` | set and remove passwords |
//! | `delegation_tokens` | create, renew, expire and list delegation tokens |
//! | `cluster` | reassign partitions, elect leaders, add and remove brokers and voters |
//!
//! Supporting modules: `bootstrap` creates users from files at startup, `secured` decides when clients
//! may be served, `logins` authenticates
//! clients, `as_text` serializes queries between brokers ([`crate::cluster_queries`]), `names` resolves
//! topics, `owners` calls the shards that own partitions, and `permissions` and `group_permissions` authorize
//! callers. `decoding` applies schemas for `browse`.
//!
//! **Invariant:** every operation takes a [`Caller`] and no protocol type.
//! **Invariant:** every operation first authorizes the caller ([`Caller::authorize`]), and records its
//! changes in the audit log ([`Caller::audit_change`]).

pub mod as_text;
pub mod bootstrap;
pub mod broker_settings;
pub mod browse;
mod caller;
pub mod client_settings;
pub mod cluster;
mod decoding;
pub mod delays;
pub mod delegation_tokens;
pub mod directories;
pub mod disk;
pub mod fetch;
pub mod figures;
mod group_permissions;
pub mod groups;
pub mod layers;
pub mod listing;
pub mod logins;
pub mod names;
pub mod open_transactions;
pub mod owners;
mod permissions;
pub mod pins;
pub mod produce;
pub mod producers;
pub mod progress;
pub mod queue_admin;
pub mod queues;
pub mod quotas;
pub mod readers;
pub mod records;
pub mod rules;
mod secured;
pub mod settings;
pub mod share_groups;
pub mod share_sessions;
mod share_settings;
pub(crate) mod shared_store;
pub mod storage_status;
pub mod stored_records;
pub(crate) mod tiering_settings;
pub mod timeline;
pub mod topic_settings;
pub mod topics;
pub mod transactions;
pub mod users;

use millrace_replication::Rejection;
use millrace_replication::cluster::ClusterRequest;
use millrace_shard::shard::Shard;

pub use caller::{Caller, CallerIdentity, Protocol};
pub use permissions::Permissions;
pub use secured::{is_secured, missing_security, wait_until_secured};

/// Whether a change is applied or only validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// Apply the change. On return it is durable and visible on every shard of this broker.
    Apply,
    /// Apply it to a copy of this shard's metadata image, so that the same code validates it as a
    /// real change.
    ValidateOnly,
}

impl Intent {
    /// Converts a request's `validate_only` flag.
    pub fn from_validate_only(validate_only: bool) -> Self {
        match validate_only {
            true => Self::ValidateOnly,
            false => Self::Apply,
        }
    }
}

/// Applies or validates a metadata change.
async fn change(shard: &Shard, request: ClusterRequest, intent: Intent) -> Result<(), Rejection> {
    match intent {
        Intent::ValidateOnly => shard.metadata().cluster().dry_run(request),
        Intent::Apply => shard.controller().request(request).await.map(drop),
    }
}
