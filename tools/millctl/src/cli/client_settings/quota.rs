//! `millctl quota`: lists, sets and removes the quotas of users, client IDs and addresses.

use clap::{Args, Subcommand};
use millrace_client::Client;
use millrace_console::client_settings::{ClientSettingsRequest, Entity, EntityQuotas};
use millrace_latency::display::visible;
use millrace_model::spelling;
use millrace_security::quota::Quota;
use serde::Serialize;

use super::{MAX_CELL_CHARS, send};
use crate::cli::exit::Failure;
use crate::cli::output::{Output, table};
use crate::cli::topic::parse_setting;

/// Kafka's names for the entity types.
const TYPES: [&str; 3] = ["user", "client-id", "ip"];

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum QuotaCommand {
    /// List all quotas.
    List,
    /// Set quotas of a user, a client ID, both, or an address. They apply to each broker separately.
    ///
    /// For example `millctl quota set --user alice producer_byte_rate=1MiB`.
    Set {
        #[command(flatten)]
        entity: EntityOptions,
        /// producer_byte_rate, consumer_byte_rate, request_percentage or controller_mutation_rate;
        /// for an address, connection_creation_rate.
        #[arg(value_name = "QUOTA=VALUE", required = true, value_parser = parse_quota)]
        quotas: Vec<(Quota, f64)>,
    },
    /// Remove quotas of a user, a client ID, both, or an address.
    #[command(alias = "delete")]
    Remove {
        #[command(flatten)]
        entity: EntityOptions,
        /// The quotas to remove. Defaults to all quotas of the entity.
        #[arg(value_name = "QUOTA", value_parser = parse_name)]
        quotas: Vec<Quota>,
    },
}

#[derive(Debug, Args)]
pub(in crate::cli) struct EntityOptions {
    /// A user. Clients without a login are the user ANONYMOUS.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Each user that has no quota of its own.
    #[arg(long, conflicts_with = "user")]
    default_user: bool,
    /// A client ID.
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// Each client ID that has no quota of its own.
    #[arg(long, conflicts_with = "client_id")]
    default_client_id: bool,
    /// An IP address.
    #[arg(long, value_name = "ADDRESS")]
    ip: Option<std::net::IpAddr>,
    /// Each address that has no quota of its own.
    #[arg(long, conflicts_with = "ip")]
    default_ip: bool,
}

impl EntityOptions {
    fn entity(self) -> Result<Entity, Failure> {
        // A quota for `User:alice`, as ACLs spell it, would apply to nobody.
        let user = self.user.as_deref();
        let user = user.map(|it| it.strip_prefix("User:").unwrap_or(it).to_owned());
        let parts = [
            (user, self.default_user),
            (self.client_id, self.default_client_id),
            (
                self.ip.map(|it| it.to_canonical().to_string()),
                self.default_ip,
            ),
        ];
        let given = TYPES.into_iter().zip(parts);
        let given = given.filter(|(_, (name, is_default))| name.is_some() || *is_default);
        let entity = Entity::from_iter(given.map(|(kind, (name, _))| (kind.to_owned(), name)));
        if entity.is_empty() {
            return Err(Failure::usage(
                "say whose quota it is, with --user, --client-id, --ip or their --default- forms",
            ));
        }
        Ok(entity)
    }
}

pub(in crate::cli) async fn run(
    client: &Client,
    command: QuotaCommand,
    output: &Output,
) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Changed {
        entity: Entity,
        quotas: Vec<String>,
    }

    let list = || send::<Vec<EntityQuotas>>(client, &ClientSettingsRequest::ListQuotas);
    let (verb, entity, changes): (_, _, Vec<_>) = match command {
        QuotaCommand::List => return output.result(&list().await?, |it| quota_table(it)),
        QuotaCommand::Set { entity, quotas } => {
            let change = |(quota, value): (Quota, f64)| (quota.name().to_owned(), Some(value));
            (
                "set",
                entity.entity()?,
                quotas.into_iter().map(change).collect(),
            )
        }
        QuotaCommand::Remove { entity, quotas } => {
            let entity = entity.entity()?;
            let existing = list().await?.into_iter().filter(|it| it.entity == entity);
            let mut names: Vec<_> = existing.flat_map(|it| it.quotas.into_keys()).collect();
            names.retain(|name| quotas.is_empty() || quotas.iter().any(|it| it.name() == name));
            if names.is_empty() {
                let message = format!("{} has no such quota", describe(&entity));
                return Err(Failure::not_found(message));
            }
            (
                "removed",
                entity,
                names.into_iter().map(|it| (it, None)).collect(),
            )
        }
    };
    let changed = Changed {
        entity: entity.clone(),
        quotas: changes.iter().map(|it| it.0.clone()).collect(),
    };
    send::<()>(
        client,
        &ClientSettingsRequest::AlterQuotas { entity, changes },
    )
    .await?;
    output.result(&changed, |it| {
        format!(
            "{verb} {} of {}",
            it.quotas.join(", "),
            describe(&it.entity)
        )
    })
}

fn name_cell(name: Option<&str>) -> String {
    name.map_or_else(|| "<default>".to_owned(), |it| visible(it, MAX_CELL_CHARS))
}

fn describe(entity: &Entity) -> String {
    let part = |kind| {
        Some(format!(
            "{kind} {}",
            name_cell(entity.get(kind)?.as_deref())
        ))
    };
    Vec::from_iter(TYPES.into_iter().filter_map(part)).join(" with ")
}

fn quota_table(entities: &[EntityQuotas]) -> String {
    let mut rows = vec![
        ["USER", "CLIENT ID", "IP", "QUOTA", "VALUE"]
            .map(str::to_owned)
            .to_vec(),
    ];
    for EntityQuotas { entity, quotas } in entities {
        let cell = |kind| {
            entity
                .get(kind)
                .map_or("-".to_owned(), |it| name_cell(it.as_deref()))
        };
        for (quota, value) in quotas {
            rows.push([&TYPES.map(cell)[..], &[quota.clone(), value.to_string()]].concat());
        }
    }
    table(&rows)
}

fn parse_name(name: &str) -> Result<Quota, String> {
    Quota::from_name(&name.to_ascii_lowercase().replace(['-', '.'], "_"))
        .ok_or_else(|| format!("expected one of {}", Quota::ALL.map(Quota::name).join(", ")))
}

fn parse_quota(text: &str) -> Result<(Quota, f64), String> {
    let (name, value) = parse_setting(text)?;
    let (quota, value) = (parse_name(&name)?, value.trim());
    let value = value.strip_suffix("/s").unwrap_or(value);
    let number = |text: &str| text.trim().parse::<f64>().ok();
    let (amount, example) = match quota {
        Quota::ProducerBytes | Quota::ConsumerBytes => {
            let bytes = spelling::bytes(value).map(|it| it as f64);
            (bytes.or_else(|| number(value)), "1048576 or 1MiB")
        }
        Quota::RequestTime => (number(value.trim_end_matches('%')), "50"),
        Quota::ControllerMutations | Quota::ConnectionRate => (number(value), "20"),
    };
    let amount = amount.filter(|it| it.is_finite() && *it > 0.0);
    let amount =
        amount.ok_or_else(|| format!("expected a number above zero, such as {example}"))?;
    Ok((quota, amount))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_may_have_the_unit_of_their_quota() {
        let value = |text| parse_quota(text).map(|it| it.1).ok();
        assert_eq!(value("producer_byte_rate=1 MiB/s"), Some(1_048_576.0));
        assert_eq!(value("request-percentage=12.5%"), Some(12.5));
        for text in [
            "request_percentage=1k",
            "request_percentage=NaN",
            "consumer_byte_rate=0",
            "rate=1",
        ] {
            assert_eq!(value(text), None, "{text}");
        }
    }
}
