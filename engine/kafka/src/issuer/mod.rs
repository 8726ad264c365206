//! Keeps the signing keys of the configured OAUTHBEARER token issuer up to date.
//!
//! Shard 0 fetches the keys on a blocking thread and distributes them to all shards, so a login
//! never waits for the issuer. The keys remain valid while the issuer is unreachable.

mod document;
mod settings;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::ShardId;
use millrace_operations::operations::logins::Logins;
use millrace_runtime::{blocking, sleep};
use millrace_security::token::{KeyRefresh, KeySet, TokenVerifier};
use millrace_shard::notice::Notice;
use millrace_shard::shard::Shard;

use crate::KafkaShard;
use settings::IssuerSettings;

/// Notifications for the key refresh task on shard 0.
#[derive(Default)]
pub(crate) struct Issuer {
    configured: Notice,
    key_is_missing: Notice,
}

impl Issuer {
    /// Signals that the configuration was reloaded and may name another issuer.
    pub(super) fn configured(&self) {
        self.configured.notify();
    }
}

/// Requests a key refresh because a token refers to an unknown key.
pub(super) fn miss_key(shard: &Rc<Shard>) {
    let asking = Rc::clone(shard);
    let miss = async move |shard: Rc<Shard>| {
        shard
            .service::<KafkaShard>()
            .issuer()
            .key_is_missing
            .notify()
    };
    shard.spawn(async move {
        // A shard that has ended needs no keys.
        let _ = asking.on(ShardId(0), miss).await;
    });
}

/// Keeps the issuer's keys current on all shards. Never returns.
pub(super) async fn keep_keys(shard: Rc<Shard>) {
    let mut known = None;
    loop {
        let configured = shard.service::<KafkaShard>().issuer().configured.notified();
        let named = IssuerSettings::of(&shard.config());
        if named != known {
            hand_over(&shard, None).await;
            known.clone_from(&named);
        }
        match named {
            None => configured.await,
            Some(settings) => {
                let changed = async {
                    configured.await;
                };
                or(changed, follow(&shard, &settings)).await;
            }
        }
    }
}

/// Fetches an issuer's keys whenever a refresh is due.
async fn follow(shard: &Rc<Shard>, settings: &IssuerSettings) {
    let begun = millrace_runtime::now();
    let now = || u64::try_from(millrace_runtime::elapsed(begun).as_millis()).unwrap_or(u64::MAX);
    let mut refresh = KeyRefresh::new(0, settings.intervals);
    loop {
        while let left @ 1.. = refresh.due_ms().saturating_sub(now()) {
            let missing = shard
                .service::<KafkaShard>()
                .issuer()
                .key_is_missing
                .notified();
            let due = async {
                sleep(Duration::from_millis(left)).await;
                false
            };
            let missing = async {
                missing.await;
                true
            };
            if or(due, missing).await {
                refresh.key_is_missing();
            }
        }
        let url = settings.keys_url.clone();
        let read = blocking(move || document::read(&url)).await;
        let keys = read.map_err(|error| error.to_string());
        let keys =
            keys.and_then(|json| KeySet::from_json(&json).map_err(|error| error.to_string()));
        let url = &settings.keys_url;
        match keys {
            Ok(keys) => {
                refresh.succeeded(now());
                millrace_log::debug!(url, "loaded the token issuer's keys");
                let verifier = TokenVerifier::new(settings.rules.clone(), keys);
                let verifier = verifier.expect("the settings name an issuer and an audience");
                hand_over(shard, Some(Arc::new(verifier))).await;
            }
            Err(error) => {
                refresh.failed(now());
                millrace_log::warn!(url, error, "the token issuer's keys cannot be read");
            }
        }
    }
}

async fn hand_over(shard: &Rc<Shard>, verifier: Option<Arc<TokenVerifier>>) {
    let learn =
        move |shard: Rc<Shard>| async move { shard.service::<Logins>().take_tokens_of(verifier) };
    // Ignore errors: a shard that has ended handles no logins.
    shard.on_all(learn).await;
}
