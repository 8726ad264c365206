//! The requests of `millctl quota` and `millctl subscription`.
//!
//! A request is the query of [`PATH`] in a native `Observe` request, as JSON, because the released
//! request type cannot get another variant. Every request is idempotent, and HTTP does not serve it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The text that precedes a request.
pub const PATH: &str = "/client-settings?";

/// The name for each of `user`, `client-id` and `ip` that a quota applies to. `None` is the default.
pub type Entity = BTreeMap<String, Option<String>>;

/// A request. A change is answered with `null`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientSettingsRequest {
    /// Answered with a list of [`EntityQuotas`].
    ListQuotas,
    /// Sets or removes quotas.
    AlterQuotas {
        /// The entity.
        entity: Entity,
        /// The new value of each quota, or `None` to remove it.
        changes: Vec<(String, Option<f64>)>,
    },
    /// Answered with a list of [`Subscription`].
    ListSubscriptions,
    /// Changes a client metrics subscription, which exists while it has a setting.
    AlterSubscription {
        /// The subscription.
        name: String,
        /// The new value of each setting, or `None` to remove it.
        changes: Vec<(String, Option<String>)>,
    },
}

/// The quotas of one entity.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EntityQuotas {
    /// The entity.
    pub entity: Entity,
    /// The values, by Kafka's names.
    pub quotas: BTreeMap<String, f64>,
}

/// A client metrics subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// The name.
    pub name: String,
    /// The settings that were set explicitly, by Kafka's names.
    pub settings: BTreeMap<String, String>,
}
