//! Reads Kafka's `sasl.oauthbearer.*` settings.

use std::str::FromStr;

use millrace_config::config::Config;
use millrace_security::token::{RefreshIntervals, TokenRules};

/// A fully configured issuer. The key URL, issuer name and audience are all required; otherwise
/// tokens meant for other services would be accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct IssuerSettings {
    /// The JWKS endpoint.
    pub(super) keys_url: String,
    pub(super) rules: TokenRules,
    pub(super) intervals: RefreshIntervals,
}

impl IssuerSettings {
    pub(super) fn of(config: &Config) -> Option<Self> {
        let text = |name: &str| {
            let value = config.settings_of_kafka.get(name)?.trim();
            (!value.is_empty()).then(|| value.to_owned())
        };
        let keys_url = text("sasl.oauthbearer.jwks.endpoint.url")?;
        let issuer = text("sasl.oauthbearer.expected.issuer");
        let audiences = text("sasl.oauthbearer.expected.audience").unwrap_or_default();
        let audiences = audiences.split(',').map(str::trim);
        let audiences: Vec<String> = audiences
            .filter(|audience| !audience.is_empty())
            .map(str::to_owned)
            .collect();
        let Some(issuer) = issuer.filter(|_| !audiences.is_empty()) else {
            millrace_log::warn!(
                "OAUTHBEARER is disabled: sasl.oauthbearer.expected.issuer and sasl.oauthbearer.expected.audience must both be \
                 set"
            );
            return None;
        };
        Some(Self {
            keys_url,
            rules: TokenRules {
                issuer,
                audiences,
                subject_claim: text("sasl.oauthbearer.sub.claim.name")
                    .unwrap_or_else(|| "sub".to_owned()),
                clock_difference_ms: number(config, "sasl.oauthbearer.clock.skew.seconds", 30_i64)
                    .saturating_mul(1_000),
            },
            intervals: RefreshIntervals {
                refresh_ms: number(
                    config,
                    "sasl.oauthbearer.jwks.endpoint.refresh.ms",
                    3_600_000,
                ),
                retry_ms: number(
                    config,
                    "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms",
                    100,
                ),
                longest_retry_ms: number(
                    config,
                    "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms",
                    10_000,
                ),
            },
        })
    }
}

fn number<T: FromStr>(config: &Config, name: &str, default: T) -> T {
    let stated = config.settings_of_kafka.get(name);
    stated
        .and_then(|text| text.trim().parse().ok())
        .unwrap_or(default)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use millrace_config::config::Layers;

    #[test]
    fn an_issuer_is_named_as_a_whole_or_not_at_all() {
        let all = [
            ("sasl.oauthbearer.jwks.endpoint.url", "file:///keys.json"),
            ("sasl.oauthbearer.expected.issuer", "https://issuer.example"),
            ("sasl.oauthbearer.expected.audience", "kafka, other"),
        ];
        let with = |settings: &[(&'static str, &str)]| {
            let mut config = Layers::default().build().unwrap().config;
            for (name, value) in settings {
                config.settings_of_kafka.insert(name, (*value).to_owned());
            }
            IssuerSettings::of(&config)
        };
        let named = with(&all).unwrap();
        assert_eq!(named.rules.audiences, ["kafka", "other"]);
        assert_eq!(named.rules.subject_claim, "sub");
        assert_eq!(named.intervals.refresh_ms, 3_600_000);
        for left_out in 0..all.len() {
            let mut some = all.to_vec();
            some.remove(left_out);
            assert_eq!(with(&some), None);
            some.push((all[left_out].0, " "));
            assert_eq!(with(&some), None);
        }
    }
}
