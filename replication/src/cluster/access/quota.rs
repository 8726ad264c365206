//! Client quota data. `millrace-security` defines the valid keys and selects the quota for a
//! connection.

use std::fmt;

use millrace_model::ErrorCode;

use super::super::{MAX_NAME_LEN, MAX_OVERRIDES, reject};
use crate::metadata::Rejection;

/// The name of a quota entity, or the default entity.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub enum EntityName {
    /// All entities without a quota of their own.
    Default,
    /// The entity with this name.
    Named(String),
}

/// The entity that a quota applies to.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub enum QuotaEntity {
    /// A user, with any client ID.
    User(EntityName),
    /// A client ID, with any user.
    Client(EntityName),
    /// A client id of a user.
    UserClient {
        /// The user.
        user: EntityName,
        /// The client id.
        client: EntityName,
    },
    /// An IP address.
    Ip(EntityName),
}

/// A quota amount: a positive number with a total order.
#[derive(Clone, Copy, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct QuotaAmount(u64);

/// A quota.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct QuotaValue {
    /// The Kafka quota key, for example `producer_byte_rate`.
    pub key: String,
    /// The limit.
    pub amount: QuotaAmount,
}

/// A change to a quota.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct QuotaChange {
    /// The Kafka quota key.
    pub key: String,
    /// The new limit, or `None` to remove it.
    pub amount: Option<QuotaAmount>,
}

impl QuotaAmount {
    /// Returns the amount if it is positive and finite.
    #[must_use]
    pub fn new(amount: f64) -> Option<Self> {
        (amount.is_finite() && amount > 0.0).then_some(Self(amount.to_bits()))
    }

    /// Returns the amount as a number.
    #[must_use]
    pub const fn get(self) -> f64 {
        f64::from_bits(self.0)
    }
}

impl fmt::Debug for QuotaAmount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}

impl QuotaEntity {
    /// Rejects an entity with an invalid name.
    pub(super) fn check(&self) -> Result<(), Rejection> {
        let is_valid = |name: &EntityName| match name {
            EntityName::Default => true,
            EntityName::Named(name) => (1..=MAX_NAME_LEN).contains(&name.len()),
        };
        let is_valid = match self {
            Self::User(name) | Self::Client(name) | Self::Ip(name) => is_valid(name),
            Self::UserClient { user, client } => is_valid(user) && is_valid(client),
        };
        match is_valid {
            true => Ok(()),
            false => reject(
                ErrorCode::InvalidRequest,
                format!("a quota entity must have a name of 1 to {MAX_NAME_LEN} bytes"),
            ),
        }
    }
}

/// Checks that the quotas are sorted by key, unique and have valid amounts.
pub(super) fn check_values(values: &[QuotaValue]) -> Result<(), Rejection> {
    let is_sorted = values.is_sorted_by(|previous, next| previous.key < next.key);
    let is_valid = |value: &QuotaValue| {
        let has_valid_key = (1..=MAX_NAME_LEN).contains(&value.key.len());
        has_valid_key && QuotaAmount::new(value.amount.get()).is_some()
    };
    match is_sorted && values.len() <= MAX_OVERRIDES && values.iter().all(is_valid) {
        true => Ok(()),
        false => reject(
            ErrorCode::InvalidRequest,
            "each quota must be positive and appear only once",
        ),
    }
}
