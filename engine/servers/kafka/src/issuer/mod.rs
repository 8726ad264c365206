//! Keeps the signing keys of the configured OAUTHBEARER token issuer up to date.
//!
//! Shard 0 fetches the keys on a separate thread and distributes them to all shards, so a login
//! never waits for the issuer.
//!
//! **Invariant:** while an issuer is configured, loaded keys are only ever replaced by other keys.
//! They remain valid while the issuer is unreachable, and after a reload has named another one.

mod document;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_operations::operations::logins::Logins;
use millrace_runtime::sleep;
use millrace_security::token::{IssuerSettings, KeyRefresh, KeySet, KeySetSource, TokenVerifier};
use millrace_shard::notice::Notify;
use millrace_shard::shard::Shard;

use crate::KafkaShard;

/// Interval at which an unchanged error is logged again.
const REPEAT_ERROR_MS: u64 = 60_000;

/// Notifications for the key refresh task on shard 0.
#[derive(Default)]
pub(crate) struct Issuer {
    configured: Notify,
}

impl Issuer {
    /// Signals that the configuration was reloaded and may name another issuer.
    pub(super) fn configured(&self) {
        self.configured.notify();
    }
}

/// The keys in use, and their origin.
struct LoadedKeys {
    source: KeySetSource,
    keys: KeySet,
}

/// Keeps the issuer's keys current on all shards. Never returns.
pub(super) async fn maintain_keys(shard: Rc<Shard>) {
    let mut loaded: Option<LoadedKeys> = None;
    loop {
        let configured = shard.service::<KafkaShard>().issuer().configured.notified();
        let config = shard.config();
        let value_of = |name: &str| config.settings_of_kafka.get(name).map(String::as_str);
        match IssuerSettings::parse(value_of) {
            Ok(Some(settings)) => {
                apply(&shard, &settings, loaded.as_ref()).await;
                or(configured, refresh_keys(&shard, &settings, &mut loaded)).await;
            }
            Ok(None) => {
                if loaded.take().is_some() {
                    distribute_keys(&shard, None).await;
                }
                configured.await;
            }
            // Only a configuration that was not built by the loader can be invalid.
            Err(errors) => {
                for error in errors {
                    millrace_log::error!(%error, "the token settings are invalid");
                }
                configured.await;
            }
        }
    }
}

/// Applies new rules to the loaded keys, so that they take effect even if the issuer is unreachable.
async fn apply(shard: &Rc<Shard>, settings: &IssuerSettings, loaded: Option<&LoadedKeys>) {
    for claim in settings.unverified_claims() {
        millrace_log::warn!(
            claim,
            "a claim of tokens is not verified (sasl.oauthbearer.allow.unverified.*), so tokens meant for other services are accepted"
        );
    }
    match loaded {
        Some(loaded) if loaded.source == settings.keys => {
            let verifier = settings.verifier(loaded.keys.clone());
            distribute_keys(shard, Some(Arc::new(verifier))).await;
        }
        _ => millrace_log::info!(
            url = document::describe(&settings.keys),
            "loading the token issuer's keys"
        ),
    }
}

/// Fetches an issuer's keys whenever a refresh is due.
async fn refresh_keys(
    shard: &Rc<Shard>,
    settings: &IssuerSettings,
    loaded: &mut Option<LoadedKeys>,
) {
    let started_at = millrace_runtime::now();
    let now =
        || u64::try_from(millrace_runtime::elapsed(started_at).as_millis()).unwrap_or(u64::MAX);
    let url = document::describe(&settings.keys);
    let mut refresh = KeyRefresh::new(0, settings.intervals);
    // The last error that was logged, and when.
    let mut logged: Option<(String, u64)> = None;
    loop {
        until_due(shard, &mut refresh, &now).await;
        match document::load(settings.keys.clone()).await {
            Ok(keys) => {
                refresh.succeeded(now());
                match logged.take() {
                    Some(_) => millrace_log::info!(url, "loaded the token issuer's keys"),
                    None => millrace_log::debug!(url, "loaded the token issuer's keys"),
                }
                let verifier = settings.verifier(keys.clone());
                let source = settings.keys.clone();
                *loaded = Some(LoadedKeys { source, keys });
                distribute_keys(shard, Some(Arc::new(verifier))).await;
            }
            Err(error) => {
                refresh.failed(now());
                let error = error.to_string();
                let is_repeated =
                    |(last, at): &(String, u64)| *last == error && now() < at + REPEAT_ERROR_MS;
                if logged.as_ref().is_some_and(is_repeated) {
                    continue;
                }
                let consequence = match loaded {
                    Some(_) => "the previous keys stay in use",
                    None => "clients that need them have to wait",
                };
                millrace_log::warn!(
                    url,
                    error,
                    "the token issuer's keys cannot be read; retrying, and {consequence}"
                );
                logged = Some((error, now()));
            }
        }
    }
}

/// Waits until the next load is due, which a token with an unknown key can bring forward.
async fn until_due(shard: &Shard, refresh: &mut KeyRefresh, now: &impl Fn() -> u64) {
    while let remaining_ms @ 1.. = refresh.due_ms().saturating_sub(now()) {
        let missing = shard.service::<Logins>().key_is_missing();
        let due = async {
            sleep(Duration::from_millis(remaining_ms)).await;
            false
        };
        let missing = async {
            missing.await;
            true
        };
        if or(due, missing).await {
            refresh.on_missing_key();
        }
    }
}

async fn distribute_keys(shard: &Rc<Shard>, verifier: Option<Arc<TokenVerifier>>) {
    let install = move |shard: Rc<Shard>| async move {
        shard.service::<Logins>().set_token_verifier(verifier)
    };
    // Ignore errors: a shard that has ended handles no logins.
    shard.on_all(install).await;
}
