//! Validates the quota entities and values in Kafka requests.

use core::net::IpAddr;
use std::collections::BTreeSet;

use millrace_kafka::{AlterQuotaEntry, QuotaEntity as EntityPart};
use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use millrace_replication::cluster::{EntityName, QuotaAmount, QuotaChange, QuotaEntity};

use super::Quota;

/// Tolerance within which a value counts as a whole number, as in Kafka.
const INTEGER_TOLERANCE: f64 = 1e-6;

/// Kafka's names for the entity types.
pub(super) const USER: &str = "user";
pub(super) const CLIENT: &str = "client-id";
pub(super) const IP: &str = "ip";

/// Parses the quota entity of a request.
///
/// # Errors
/// `INVALID_REQUEST` for an empty entity, an unknown or repeated type, an empty name, an invalid
/// address, or an address combined with other types.
pub fn quota_entity(parts: &[EntityPart]) -> Result<QuotaEntity, Rejection> {
    let (mut user, mut client, mut ip) = (None, None, None);
    for EntityPart {
        entity_type,
        entity_name,
    } in parts
    {
        let slot = match entity_type.as_str() {
            USER => &mut user,
            CLIENT => &mut client,
            IP => &mut ip,
            other => {
                return reject(format!(
                    "`{other}` is not a quota entity type: use user, client-id or ip"
                ));
            }
        };
        let name = match entity_name.as_deref() {
            None => EntityName::Default,
            Some("") => return reject(format!("the {entity_type} name must not be empty")),
            Some(name) => EntityName::Named(name.to_owned()),
        };
        if slot.replace(name).is_some() {
            return reject(format!("{entity_type} is given twice"));
        }
    }
    match (user, client, ip) {
        (Some(user), Some(client), None) => Ok(QuotaEntity::UserClient { user, client }),
        (Some(user), None, None) => Ok(QuotaEntity::User(user)),
        (None, Some(client), None) => Ok(QuotaEntity::Client(client)),
        (None, None, Some(EntityName::Default)) => Ok(QuotaEntity::Ip(EntityName::Default)),
        (None, None, Some(EntityName::Named(text))) => match text.parse::<IpAddr>() {
            // Store the canonical form, so that lookups match.
            Ok(address) => {
                let text = address.to_canonical().to_string();
                Ok(QuotaEntity::Ip(EntityName::Named(text)))
            }
            Err(_) => reject(format!(
                "`{text}` is not an IP address; host names are not resolved"
            )),
        },
        (None, None, None) => reject("a quota needs a user, client-id or ip".to_owned()),
        _ => reject("ip cannot be combined with user or client-id".to_owned()),
    }
}

/// Returns the types and names of an entity's components.
pub(super) fn parts(entity: &QuotaEntity) -> Vec<(&'static str, &EntityName)> {
    match entity {
        QuotaEntity::User(user) => vec![(USER, user)],
        QuotaEntity::Client(client) => vec![(CLIENT, client)],
        QuotaEntity::UserClient { user, client } => vec![(USER, user), (CLIENT, client)],
        QuotaEntity::Ip(ip) => vec![(IP, ip)],
    }
}

/// Converts an entity to its form in a response.
#[must_use]
pub fn entity_to_wire(entity: &QuotaEntity) -> Vec<EntityPart> {
    let part = |(entity_type, name): (&str, &EntityName)| EntityPart {
        entity_type: entity_type.to_owned(),
        entity_name: match name {
            EntityName::Default => None,
            EntityName::Named(name) => Some(name.clone()),
        },
    };
    parts(entity).into_iter().map(part).collect()
}

/// Parses an AlterClientQuotas entry into its entity and changes.
///
/// # Errors
/// `INVALID_REQUEST` for an invalid entity (see [`quota_entity`]), a key that is repeated or does
/// not apply to the entity, or an invalid value.
pub fn altered_quotas(
    entry: &AlterQuotaEntry,
) -> Result<(QuotaEntity, Vec<QuotaChange>), Rejection> {
    let entity = quota_entity(&entry.entity)?;
    let mut seen = BTreeSet::new();
    let mut changes = Vec::new();
    for change in &entry.ops {
        let key = change.key.as_str();
        let quota = Quota::from_name(key).filter(|quota| quota.is_for(&entity));
        let Some(quota) = quota else {
            return reject(format!("`{key}` is not a quota of this entity type"));
        };
        if !seen.insert(key) {
            return reject(format!("`{key}` is given twice"));
        }
        let amount = match change.remove {
            true => None,
            false => Some(amount(quota, change.value)?),
        };
        changes.push(QuotaChange {
            key: key.to_owned(),
            amount,
        });
    }
    Ok((entity, changes))
}

fn amount(quota: Quota, value: f64) -> Result<QuotaAmount, Rejection> {
    let name = quota.name();
    if quota.is_integer() && (value - value.round()).abs() > INTEGER_TOLERANCE {
        return reject(format!("{name}={value}: must be a whole number"));
    }
    let value = if quota.is_integer() {
        value.round()
    } else {
        value
    };
    match QuotaAmount::new(value) {
        Some(amount) => Ok(amount),
        None => reject(format!("{name}={value}: must be above zero")),
    }
}

fn reject<T>(message: String) -> Result<T, Rejection> {
    Err(Rejection::new(ErrorCode::InvalidRequest, message))
}

#[cfg(test)]
mod tests {
    use millrace_kafka::AlterQuotaOperation;

    use super::*;

    fn entity(parts: &[(&str, Option<&str>)]) -> Vec<EntityPart> {
        let part = |(kind, name): &(&str, Option<&str>)| EntityPart {
            entity_type: (*kind).to_owned(),
            entity_name: name.map(str::to_owned),
        };
        parts.iter().map(part).collect()
    }

    #[test]
    fn a_quota_needs_an_entity() {
        let named = |name: &str| EntityName::Named(name.to_owned());
        let parse = |parts: &[_]| quota_entity(&entity(parts)).map_err(|rejection| rejection.code);
        let user_and_client = parse(&[("client-id", None), ("user", Some("alice"))]);
        let expected = QuotaEntity::UserClient {
            user: named("alice"),
            client: EntityName::Default,
        };
        let wire_parts = entity_to_wire(&expected);
        assert_eq!(quota_entity(&wire_parts).as_ref(), Ok(&expected));
        assert_eq!(user_and_client, Ok(expected));
        let mapped = parse(&[("ip", Some("::ffff:10.0.0.1"))]);
        assert_eq!(mapped, Ok(QuotaEntity::Ip(named("10.0.0.1"))));
        for invalid in [
            &[][..],
            &[("user", Some(""))],
            &[("user", None), ("user", None)],
            &[("ip", None), ("user", None)],
            &[("ip", Some("localhost"))],
            &[("group", Some("g"))],
        ] {
            assert_eq!(
                parse(invalid),
                Err(ErrorCode::InvalidRequest),
                "{invalid:?}"
            );
        }
    }

    #[test]
    fn quotas_are_positive_and_byte_rates_are_integers() {
        let alter = |kind: &str, key: &str, value: f64| {
            let entry = AlterQuotaEntry {
                entity: entity(&[(kind, None)]),
                ops: vec![AlterQuotaOperation {
                    key: key.to_owned(),
                    value,
                    remove: false,
                }],
            };
            altered_quotas(&entry).is_ok()
        };
        assert!(alter("user", "producer_byte_rate", 1_048_576.0));
        assert!(alter("client-id", "request_percentage", 12.5));
        assert!(alter("user", "controller_mutation_rate", 0.1));
        assert!(alter("ip", "connection_creation_rate", 5.0));
        for (kind, key, value) in [
            ("user", "producer_byte_rate", 0.5),
            ("user", "producer_byte_rate", 0.0),
            ("user", "consumer_byte_rate", -1.0),
            ("user", "request_percentage", f64::NAN),
            ("user", "producer_byte_rate", f64::INFINITY),
            ("user", "connection_creation_rate", 5.0),
            ("ip", "producer_byte_rate", 5.0),
            ("user", "records", 5.0),
        ] {
            assert!(!alter(kind, key, value), "{kind} {key}={value}");
        }
    }
}
