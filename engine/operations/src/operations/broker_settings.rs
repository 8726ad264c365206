//! Lists a broker's effective settings, without their secrets.

use std::collections::BTreeMap;

use millrace_config::catalogue::{self, Kind};
use millrace_macros::boxed;
use millrace_replication::Rejection;
use millrace_replication::cluster::Operation;
use millrace_security::rules::Resource;
use millrace_services::tls_client::redacted;
use millrace_shard::shard::Shard;
use serde::{Deserialize, Serialize};

use super::Caller;
use super::layers::{ConfigSource, Layers};

/// The effective value of a broker setting.
#[derive(Serialize, Deserialize)]
pub struct BrokerSetting {
    name: String,
    /// `None` if the setting is sensitive or has no value.
    value: Option<String>,
    source: ConfigSource,
    sensitive: bool,
    documentation: Option<String>,
}

/// Returns this broker's settings, ordered by name.
///
/// # Errors
/// The caller lacks the DescribeConfigs permission on the cluster.
#[boxed]
pub async fn describe(shard: &Shard, caller: &Caller<'_>) -> Result<Vec<BrokerSetting>, Rejection> {
    caller.authorize(Operation::DescribeConfigs, Resource::CLUSTER)?;
    let layers = Layers::of(shard);
    let (mut settings, mut pace) = (Vec::new(), shard.pace());
    for name in layers.names() {
        pace.step().await;
        let definition = catalogue::broker(&name);
        let is_sensitive = definition.is_some_and(|it| it.row.kind == Kind::Password);
        let effective = layers.chain(&name).into_iter().next();
        settings.push(BrokerSetting {
            source: effective
                .as_ref()
                .map_or(ConfigSource::Default, |it| it.source),
            value: effective
                .filter(|_| !is_sensitive)
                .map(|it| without_credentials(it.value)),
            sensitive: is_sensitive,
            documentation: match definition {
                Some(setting) => Some(setting.documentation()),
                None => layers.help_of(&name).map(str::to_owned),
            },
            name,
        });
    }
    Ok(settings)
}

/// Returns the values that do not come from a default, as a JSON object, for load test reports.
///
/// # Errors
/// The caller lacks the DescribeConfigs permission on the cluster.
#[boxed]
pub async fn overrides_json(shard: &Shard, caller: &Caller<'_>) -> Result<String, Rejection> {
    let settings = describe(shard, caller).await?.into_iter();
    let overrides: BTreeMap<_, _> = settings
        .filter(|setting| setting.source != ConfigSource::Default)
        .filter_map(|setting| Some((setting.name, setting.value?)))
        .collect();
    Ok(serde_json::to_string(&overrides).expect("all map keys are strings"))
}

/// Removes the user, password and query from a value that is an HTTP URL.
pub fn without_credentials(value: String) -> String {
    let scheme = value.split_once("://").map_or("", |(scheme, _)| scheme);
    let is_http = ["http", "https"]
        .iter()
        .any(|it| scheme.eq_ignore_ascii_case(it));
    match is_http && value.contains(['@', '?']) {
        true => redacted(&value),
        false => value,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_removed_from_urls_only() {
        for url in [
            "https://a:secret@example.com/keys",
            "HTTP://example.com/?key=secret",
        ] {
            let redacted = without_credentials(url.to_owned());
            assert!(
                redacted.contains("example.com") && !redacted.contains("secret"),
                "{redacted}"
            );
        }
        for value in ["1@broker:9644", "https://example.com/keys"] {
            assert_eq!(without_credentials(value.to_owned()), value);
        }
    }
}
