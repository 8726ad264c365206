//! Determines which quota applies to a connection.

use core::net::IpAddr;
use std::collections::HashMap;

use millrace_replication::cluster::{Cluster, EntityName, QuotaEntity};

/// The kinds of quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Quota {
    /// Bytes produced per second, per broker.
    ProducerBytes,
    /// Bytes fetched per second, per broker.
    ConsumerBytes,
    /// Percent of one shard's time. A broker has 100 per shard.
    RequestTime,
    /// Partitions created or deleted per second.
    ControllerMutations,
    /// New connections per second.
    ConnectionRate,
}

/// The cluster's quotas, by entity. Rebuild it when they change.
#[derive(Clone, Debug, Default)]
pub struct Quotas(HashMap<QuotaEntity, [Option<f64>; Quota::ALL.len()]>);

/// A quota that applies to a connection.
#[derive(Clone, Debug, PartialEq)]
pub struct Limit {
    /// The quota's value.
    pub amount: f64,
    /// The connections that share it.
    pub shared_by: QuotaScope,
}

/// The set of connections whose usage counts towards one quota.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QuotaScope {
    /// All connections of a user.
    User(String),
    /// All connections with a client id.
    Client(String),
    /// All connections of a user with a client id.
    UserClient(String, String),
    /// All connections from an address.
    Address(IpAddr),
}

/// How much of a quota an idle client may use at once, in milliseconds of the quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bursts {
    /// For bytes, request time and connections.
    pub usage_ms: u64,
    /// For [`Quota::ControllerMutations`].
    pub mutations_ms: u64,
}

impl Bursts {
    /// Returns the burst for a kind of quota.
    #[must_use]
    pub const fn of(self, quota: Quota) -> u64 {
        match quota {
            Quota::ControllerMutations => self.mutations_ms,
            _ => self.usage_ms,
        }
    }
}

impl Quota {
    /// All kinds of quota.
    pub const ALL: [Self; 5] = [
        Self::ProducerBytes,
        Self::ConsumerBytes,
        Self::RequestTime,
        Self::ControllerMutations,
        Self::ConnectionRate,
    ];

    /// Returns the quota's name in Kafka.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::ProducerBytes => "producer_byte_rate",
            Self::ConsumerBytes => "consumer_byte_rate",
            Self::RequestTime => "request_percentage",
            Self::ControllerMutations => "controller_mutation_rate",
            Self::ConnectionRate => "connection_creation_rate",
        }
    }

    /// Returns the quota with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|quota| quota.name() == name)
    }

    /// Returns whether the quota's value must be a whole number.
    pub(super) const fn is_integer(self) -> bool {
        !matches!(self, Self::RequestTime | Self::ControllerMutations)
    }

    /// Returns whether the quota applies to this type of entity.
    pub(super) const fn is_for(self, entity: &QuotaEntity) -> bool {
        let is_address_quota = matches!(self, Self::ConnectionRate);
        is_address_quota == matches!(entity, QuotaEntity::Ip(_))
    }
}

impl Quotas {
    /// Indexes the quotas in the cluster metadata, skipping unknown keys.
    #[must_use]
    pub fn new(cluster: &Cluster) -> Self {
        let quotas = cluster.quotas().map(|(entity, values)| {
            let mut amounts = [None; Quota::ALL.len()];
            for value in values {
                if let Some(quota) = Quota::from_name(&value.key) {
                    amounts[quota as usize] = Some(value.amount.get());
                }
            }
            (entity.clone(), amounts)
        });
        Self(quotas.collect())
    }

    /// Returns the most specific quota for a user and client id, out of eight levels of precedence.
    /// Look it up once per connection, and again when quotas change.
    #[must_use]
    pub fn client_limit(&self, quota: Quota, user: &str, client: &str) -> Option<Limit> {
        use EntityName::{Default, Named};
        if self.0.is_empty() {
            return None;
        }
        let (this_user, this_client) = (Named(user.to_owned()), Named(client.to_owned()));
        let user_client = |user: &EntityName, client: &EntityName| QuotaEntity::UserClient {
            user: user.clone(),
            client: client.clone(),
        };
        let in_order = [
            user_client(&this_user, &this_client),
            user_client(&this_user, &Default),
            QuotaEntity::User(this_user),
            user_client(&Default, &this_client),
            user_client(&Default, &Default),
            QuotaEntity::User(Default),
            QuotaEntity::Client(this_client),
            QuotaEntity::Client(Default),
        ];
        in_order.iter().find_map(|entity| {
            let amount = self.amount(entity, quota)?;
            let shared_by = match entity {
                QuotaEntity::UserClient { .. } => {
                    QuotaScope::UserClient(user.to_owned(), client.to_owned())
                }
                QuotaEntity::User(_) => QuotaScope::User(user.to_owned()),
                _ => QuotaScope::Client(client.to_owned()),
            };
            Some(Limit { amount, shared_by })
        })
    }

    /// Returns the connection rate quota of an address.
    #[must_use]
    pub fn address_limit(&self, address: IpAddr) -> Option<Limit> {
        let address = address.to_canonical();
        let this = QuotaEntity::Ip(EntityName::Named(address.to_string()));
        let default = QuotaEntity::Ip(EntityName::Default);
        let amount = |entity| self.amount(entity, Quota::ConnectionRate);
        Some(Limit {
            amount: amount(&this).or_else(|| amount(&default))?,
            shared_by: QuotaScope::Address(address),
        })
    }

    fn amount(&self, entity: &QuotaEntity, quota: Quota) -> Option<f64> {
        self.0.get(entity)?[quota as usize]
    }
}

#[cfg(test)]
mod tests {
    use millrace_model::ClusterId;
    use millrace_replication::cluster::{ACCESS_CONTROL, Command, QuotaAmount, QuotaChange};
    use millrace_replication::quorum::Index;

    use super::*;

    fn set(cluster: &mut Cluster, entity: QuotaEntity, quota: Quota, amount: f64) {
        let command = Command::AlterQuotas {
            entity,
            changes: vec![QuotaChange {
                key: quota.name().to_owned(),
                amount: QuotaAmount::new(amount),
            }],
        };
        let index = Index(cluster.applied().0 + 1);
        cluster.apply(index, &command).unwrap();
    }

    fn new_cluster() -> Cluster {
        let mut cluster = Cluster::default();
        let create = Command::CreateCluster {
            cluster: ClusterId([1; 16]),
            level: ACCESS_CONTROL,
        };
        cluster.apply(Index(1), &create).unwrap();
        cluster
    }

    /// Sets the levels from the least to the most specific; each overrides the previous ones.
    #[test]
    fn quota_precedence_has_eight_levels() {
        let named = |name: &str| EntityName::Named(name.to_owned());
        let user_client = |user, client| QuotaEntity::UserClient { user, client };
        let default = || EntityName::Default;
        let user_client_scope = || QuotaScope::UserClient("alice".to_owned(), "app".to_owned());
        let user_scope = || QuotaScope::User("alice".to_owned());
        let client_scope = || QuotaScope::Client("app".to_owned());
        let rows = [
            (QuotaEntity::Client(default()), client_scope()),
            (QuotaEntity::Client(named("app")), client_scope()),
            (QuotaEntity::User(default()), user_scope()),
            (user_client(default(), default()), user_client_scope()),
            (user_client(default(), named("app")), user_client_scope()),
            (QuotaEntity::User(named("alice")), user_scope()),
            (user_client(named("alice"), default()), user_client_scope()),
            (
                user_client(named("alice"), named("app")),
                user_client_scope(),
            ),
        ];
        let quota = Quota::ProducerBytes;
        let mut cluster = new_cluster();
        assert_eq!(
            Quotas::new(&cluster).client_limit(quota, "alice", "app"),
            None
        );
        for (amount, (entity, shared_by)) in (1..).map(f64::from).zip(rows) {
            set(&mut cluster, entity, quota, amount);
            let quotas = Quotas::new(&cluster);
            let limit = Some(Limit { amount, shared_by });
            assert_eq!(quotas.client_limit(quota, "alice", "app"), limit);
            // Each kind of quota is resolved independently.
            assert_eq!(
                quotas.client_limit(Quota::ConsumerBytes, "alice", "app"),
                None
            );
        }
        let quotas = Quotas::new(&cluster);
        let amount = |user, client| quotas.client_limit(quota, user, client).unwrap().amount;
        let others = [
            amount("bob", "app"),
            amount("bob", "x"),
            amount("alice", "x"),
        ];
        assert_eq!(others, [5.0, 4.0, 7.0]);
    }

    #[test]
    fn an_address_quota_overrides_the_default() {
        let mut cluster = new_cluster();
        let address = |text: &str| text.parse::<IpAddr>().unwrap();
        let single_ip = QuotaEntity::Ip(EntityName::Named("10.0.0.1".to_owned()));
        set(&mut cluster, single_ip, Quota::ConnectionRate, 5.0);
        let rate = |cluster: &Cluster, from: &str| {
            let limit = Quotas::new(cluster).address_limit(address(from));
            limit.map(|limit| limit.amount)
        };
        assert_eq!(rate(&cluster, "::ffff:10.0.0.1"), Some(5.0));
        assert_eq!(rate(&cluster, "10.0.0.2"), None);
        let default_ip = QuotaEntity::Ip(EntityName::Default);
        set(&mut cluster, default_ip, Quota::ConnectionRate, 9.0);
        assert_eq!(rate(&cluster, "10.0.0.2"), Some(9.0));
        assert_eq!(rate(&cluster, "10.0.0.1"), Some(5.0));
    }
}
