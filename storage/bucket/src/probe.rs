//! Verifies that a store obeys conditional writes, and checks a failing store until it recovers.
//!
//! Fencing depends on conditions, which some S3-compatible stores silently ignore. A healthy store
//! is probed once per start, and has no timer afterwards.

use std::sync::Arc;
use std::time::{Duration, Instant};

use millrace_tier::{BucketError, Condition, Priority};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::health::jittered;
use crate::requests::{Backend, Requests};
use crate::{Credentials, lock, random};

const DIRECTORY: &str = "probe";

const MIN_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
const REJECTED_BACKOFF: Duration = Duration::from_secs(300);

/// The result of the probe. `Passed` is final.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProbeResult {
    Pending,
    /// No probe has completed since this time.
    Failing(Instant, BucketError),
    Rejected(String),
    Passed,
}

/// Runs for as long as the store's threads.
pub(crate) async fn monitor(requests: Arc<Requests>, probe_result: watch::Sender<ProbeResult>) {
    let key = format!("{DIRECTORY}/{:016x}", random());
    loop {
        until_healthy(&requests, &key, &probe_result).await;
        loop {
            futures_lite::future::or(requests.failed.notified(), remove_abandoned(&requests)).await;
            sleep(MIN_BACKOFF).await;
            if lock(&requests.health).failing_since().is_some() {
                break;
            }
        }
    }
}

/// Removes what crashed brokers leave in a directory store. Never returns.
async fn remove_abandoned(requests: &Requests) {
    loop {
        if let (Backend::Directory(directory), None) = (requests.backend(), &requests.options.name)
        {
            // The next round tries again.
            let _ = directory.remove_abandoned().await;
        }
        sleep(crate::directory::ABANDONED_AGE).await;
    }
}

async fn until_healthy(
    requests: &Arc<Requests>,
    key: &str,
    probe_result: &watch::Sender<ProbeResult>,
) {
    let (options, since) = (&requests.options, Instant::now());
    let (mut backoff, mut logged) = (MIN_BACKOFF, None);
    while let Err(error) = check(requests, key, probe_result).await {
        if logged.as_ref() != Some(&error) {
            tracing::warn!(url = options.url, %error, "the object store cannot be used");
            logged = Some(error.clone());
        }
        probe_result.send_modify(|probe_result| match probe_result {
            ProbeResult::Pending | ProbeResult::Failing(..) => {
                *probe_result = ProbeResult::Failing(since, error)
            }
            ProbeResult::Rejected(_) => backoff = REJECTED_BACKOFF,
            ProbeResult::Passed => {}
        });
        sleep(jittered(backoff)).await;
        backoff = (backoff * 2).min(MAX_BACKOFF);
        if matches!(options.credentials, Credentials::File(_)) || options.ca_file.is_some() {
            let requests = Arc::clone(requests);
            // The task fails only at shutdown.
            let _ = tokio::task::spawn_blocking(move || requests.reload()).await;
        }
    }
    if logged.is_some() {
        tracing::info!(url = options.url, "the object store is available");
    }
}

/// Makes a request of each kind that the broker needs.
async fn check(
    requests: &Requests,
    key: &str,
    probe_result: &watch::Sender<ProbeResult>,
) -> Result<(), BucketError> {
    if requests.options.name.is_some() {
        probe_result.send_replace(ProbeResult::Passed);
    } else {
        let mut current = probe_result.borrow().clone();
        match current {
            ProbeResult::Passed => drop(requests.put(key, &[], &Condition::None).await?),
            _ => current = try_conditions(requests, key).await?,
        }
        let deleted = requests.delete(&[key.to_owned()]).await;
        probe_result.send_replace(current.clone());
        if let ProbeResult::Rejected(reason) = current {
            return Err(BucketError::Unavailable(reason));
        }
        deleted?;
    }
    requests.list(DIRECTORY).await?;
    // S3 denies this read without the permission to list, and missing heads would be errors.
    match requests.get(key, None, Priority::Background).await {
        Ok(_) | Err(BucketError::NotFound) => Ok(()),
        Err(error) => Err(error),
    }
}

async fn try_conditions(requests: &Requests, key: &str) -> Result<ProbeResult, BucketError> {
    // Different contents give different ETags.
    let put = |condition| async move {
        match requests
            .put(key, &[random().to_string().into()], &condition)
            .await
        {
            Err(BucketError::ConditionFailed) => Ok(None),
            stored => stored.map(Some),
        }
    };
    let rejection = |reason| {
        ProbeResult::Rejected(format!(
            "the store ignores conditional writes, which tiered storage requires: {reason}"
        ))
    };
    // A retry after a lost response fails in the same way, so this is no reason to reject.
    let rejected = || BucketError::Unavailable("a valid conditional write was rejected".to_owned());
    let first = put(Condition::None).await?.ok_or_else(rejected)?;
    if put(Condition::Absent).await?.is_some() {
        return Ok(rejection("it created an object twice"));
    }
    put(Condition::Matches(first.clone()))
        .await?
        .ok_or_else(rejected)?;
    if put(Condition::Matches(first)).await?.is_some() {
        return Ok(rejection("it accepted an outdated version"));
    }
    Ok(ProbeResult::Passed)
}
