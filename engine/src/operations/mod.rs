//! What clients ask of the broker, once for every protocol.
//!
//! The handlers of a protocol only translate: its messages into the plain types here, and answers and refusals back. What
//! holds where a client says nothing, what is refused, in which order and with which code, is decided here.
//!
//! | file | what can be asked for |
//! | --- | --- |
//! | `topics` | to create, describe, grow and delete topics |
//! | `listing` | to find topics by a part of their names, in pages |
//! | `figures` | how far the logs of partitions have come, where they are open |
//! | `settings` | to change settings of topics, brokers, groups and subscriptions to clients' metrics |
//! | `topic_settings` | what a topic's settings are, and what they are for |
//! | `layers` | which value a setting has, and where it comes from |
//! | `records` | to find offsets in partitions, and to delete records |
//! | `browse` | to read some records, backwards too, and to find those that match |
//! | `produce` | to append a record without being a producer |
//! | `progress` | how far groups have come, to send them elsewhere |
//! | `timeline` | how much was written when |
//! | `readers` | to read partitions: from which replicas |
//! | `fetch` | to consume a partition |
//! | `producers` | who produces to a partition |
//! | `groups` | to ask the coordinators of consumer groups |
//! | `transactions` | to ask their coordinators, to end them in partitions |
//! | `rules` | to list access rules, and to exchange them |
//! | `quotas` | to list quotas, and to change them |
//! | `users` | to give users passwords, and to take them away |
//! | `cluster` | to move partitions, to elect leaders, to let brokers and voters come and go |
//!
//! `bootstrap` makes the users that the broker finds in files at its start.
//! `logins` finds out who somebody is.
//! `as_text` writes what brokers ask each other for people ([`crate::neighbours`]).
//! `names` finds the topic that is meant, `owners` asks the shards that own partitions, `rights` and `group_rights` what a caller may do.
//!
//! **Invariant:** each operation has a [`Caller`], and no type of a protocol.
//! **Invariant:** each operation asks first whether the caller may do it ([`Caller::may`]), and says what it has changed ([`Caller::has`]).

pub(crate) mod as_text;
pub(crate) mod bootstrap;
pub(crate) mod browse;
mod caller;
pub(crate) mod cluster;
pub(crate) mod fetch;
pub(crate) mod figures;
mod group_rights;
pub(crate) mod groups;
pub(crate) mod layers;
pub(crate) mod listing;
pub(crate) mod logins;
pub(crate) mod names;
pub(crate) mod owners;
pub(crate) mod produce;
pub(crate) mod producers;
pub(crate) mod progress;
pub(crate) mod quotas;
pub(crate) mod readers;
pub(crate) mod records;
mod rights;
pub(crate) mod rules;
pub(crate) mod settings;
pub(crate) mod timeline;
pub(crate) mod topic_settings;
pub(crate) mod topics;
pub(crate) mod transactions;
pub(crate) mod users;

use millrace_replication::Refusal;
use millrace_replication::cluster::ClusterRequest;

use crate::shard::Shard;

pub(crate) use caller::{Caller, Protocol, Who};
pub(crate) use rights::Rights;

/// What is to become of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Intent {
    /// It is made. When the answer comes it is durable, and known to every shard of this broker.
    Make,
    /// It is made on a copy of this shard's image of the cluster, so that it is refused by the same code as a real one.
    Rehearse,
}

impl Intent {
    /// As clients say it.
    pub(crate) fn of(validate_only: bool) -> Self {
        match validate_only {
            true => Self::Rehearse,
            false => Self::Make,
        }
    }
}

/// Makes a change of the metadata, or says whether it could be made.
async fn change(shard: &Shard, request: ClusterRequest, intent: Intent) -> Result<(), Refusal> {
    match intent {
        Intent::Rehearse => shard.metadata().cluster().rehearse(request),
        Intent::Make => shard.controller().request(request).await.map(drop),
    }
}
