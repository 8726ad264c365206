//! The filter of a DescribeClientQuotas request.

use std::collections::BTreeMap;

use millrace_kafka::DescribeClientQuotasRequest;
use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use millrace_replication::cluster::{EntityName, QuotaEntity};

use super::entity::{CLIENT, IP, USER, parts};

/// The match types of a filter component.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

/// A filter for quota entities.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuotaFilter {
    /// The required name for each entity type, or `None` for any name.
    components: BTreeMap<&'static str, Option<EntityName>>,
    /// Whether entities with additional types are excluded.
    is_strict: bool,
}

impl QuotaFilter {
    /// Parses the filter of a request.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for an unknown or repeated type, an address combined with other types, or
    /// a name that does not fit the match type.
    pub fn from_request(request: &DescribeClientQuotasRequest) -> Result<Self, Rejection> {
        let mut components = BTreeMap::new();
        for component in &request.components {
            let type_name = component.entity_type.as_str();
            let known = [USER, CLIENT, IP]
                .into_iter()
                .find(|known| *known == type_name);
            let Some(entity_type) = known else {
                return reject(format!(
                    "`{type_name}` is not a quota entity type: use user, client-id or ip"
                ));
            };
            let name = match (component.match_type, &component._match) {
                (EXACT, Some(name)) => Some(EntityName::Named(name.clone())),
                (DEFAULT, None) => Some(EntityName::Default),
                (ANY, None) => None,
                _ => {
                    return reject(format!(
                        "the match type for {type_name} is invalid or conflicts with the name"
                    ));
                }
            };
            if components.insert(entity_type, name).is_some() {
                return reject(format!("{type_name} is given twice"));
            }
        }
        match components.contains_key(IP) && components.len() > 1 {
            true => reject("ip cannot be combined with user or client-id".to_owned()),
            false => Ok(Self {
                components,
                is_strict: request.strict,
            }),
        }
    }

    /// Returns whether the filter matches the entity.
    #[must_use]
    pub fn matches(&self, entity: &QuotaEntity) -> bool {
        let parts = parts(entity);
        let is_met = |(entity_type, name): (&&str, &Option<EntityName>)| {
            let mut matching = parts.iter().filter(|(kind, _)| kind == entity_type);
            matching.any(|(_, actual)| name.as_ref().is_none_or(|name| name == *actual))
        };
        let has_others = self.is_strict && parts.len() != self.components.len();
        !has_others && self.components.iter().all(is_met)
    }
}

fn reject<T>(message: String) -> Result<T, Rejection> {
    Err(Rejection::new(ErrorCode::InvalidRequest, message))
}

#[cfg(test)]
mod tests {
    use millrace_kafka::QuotaComponent;

    use super::*;

    fn filter(components: &[(&str, i8, Option<&str>)], is_strict: bool) -> Option<QuotaFilter> {
        let components = components
            .iter()
            .map(|(kind, match_type, name)| QuotaComponent {
                entity_type: (*kind).to_owned(),
                match_type: *match_type,
                _match: name.map(str::to_owned),
            });
        let components = components.collect();
        QuotaFilter::from_request(&DescribeClientQuotasRequest {
            components,
            strict: is_strict,
        })
        .ok()
    }

    #[test]
    fn filters_match_and_strict_filters_match_exactly() {
        let named = |name: &str| EntityName::Named(name.to_owned());
        let entities = [
            QuotaEntity::User(EntityName::Default),
            QuotaEntity::User(named("alice")),
            QuotaEntity::Client(named("app")),
            QuotaEntity::UserClient {
                user: named("alice"),
                client: EntityName::Default,
            },
            QuotaEntity::Ip(named("10.0.0.1")),
        ];
        let matching = |components: &[_], is_strict| {
            let filter = filter(components, is_strict).unwrap();
            let matching = (0..)
                .zip(&entities)
                .filter(|(_, entity)| filter.matches(entity));
            matching.map(|(at, _)| at).collect::<Vec<_>>()
        };
        assert_eq!(matching(&[], false), [0, 1, 2, 3, 4]);
        assert_eq!(matching(&[("user", ANY, None)], false), [0, 1, 3]);
        assert_eq!(matching(&[("user", ANY, None)], true), [0, 1]);
        assert_eq!(matching(&[("user", EXACT, Some("alice"))], false), [1, 3]);
        assert_eq!(matching(&[("user", DEFAULT, None)], false), [0]);
        assert_eq!(matching(&[("ip", ANY, None)], true), [4]);
        let user_and_client = [("user", ANY, None), ("client-id", DEFAULT, None)];
        assert_eq!(matching(&user_and_client, true), [3]);
    }

    #[test]
    fn an_invalid_filter_is_rejected() {
        for invalid in [
            &[("group", ANY, None)][..],
            &[("user", EXACT, None)],
            &[("user", DEFAULT, Some("alice"))],
            &[("user", 3, None)],
            &[("user", ANY, None), ("user", DEFAULT, None)],
            &[("user", ANY, None), ("ip", ANY, None)],
        ] {
            assert_eq!(filter(invalid, false), None, "{invalid:?}");
        }
    }
}
