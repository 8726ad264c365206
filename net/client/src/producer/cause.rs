//! Fetches the broker's explanation for a partition's storage errors.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use millrace_model::{ErrorCode, LogId};

use super::queue::QueueOptions;
use super::retried_errors::Reports;
use crate::{Client, ClientError};

/// Interval for refreshing the explanation, which can change, for example from a full disk to a
/// failed one. Rejected batches are retried several times a second.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The fallback if the broker gives no explanation.
const UNKNOWN: &str = "its disk may be full; check the broker's log";

/// The cached explanation for a partition's storage errors.
#[derive(Clone, Debug, Default)]
pub(super) struct StorageErrorReason(Arc<Mutex<CachedReason>>);

#[derive(Debug, Default)]
struct CachedReason {
    /// The time of the last query.
    queried_at: Option<Instant>,
    reason: Option<Arc<str>>,
}

impl StorageErrorReason {
    /// Reports a storage error, with the broker's explanation once it is available.
    pub(super) fn report_storage_error(
        &self,
        client: &Client,
        options: &QueueOptions,
        reports: &Reports,
    ) {
        let now = client.shared().runtime.now();
        let mut cached = self.lock();
        if cached
            .queried_at
            .is_none_or(|requested_at| now - requested_at >= REFRESH_INTERVAL)
        {
            cached.queried_at = Some(now);
            let (cause, client, log) = (self.clone(), client.clone(), options.log);
            let (name, reports) = (options.name(), reports.clone());
            let runtime = client.shared().runtime.clone();
            runtime.spawn(async move { cause.query(&client, log, &name, &reports).await });
        } else if let Some(reason) = &cached.reason {
            reports.report(rejected(&options.name(), reason));
        }
    }

    /// Returns the cached explanation, if any.
    pub(super) fn cached_reason(&self) -> Option<Arc<str>> {
        self.lock().reason.clone()
    }

    async fn query(&self, client: &Client, log: LogId, name: &str, reports: &Reports) {
        let reason = client.reason(log).await;
        let reason: Arc<str> = reason.map_or_else(|| UNKNOWN.into(), Arc::from);
        self.lock().reason = Some(Arc::clone(&reason));
        reports.report(rejected(name, &reason));
    }

    /// No code can panic while holding this lock.
    fn lock(&self) -> MutexGuard<'_, CachedReason> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn rejected(name: &str, reason: &str) -> ClientError {
    ClientError::Broker {
        code: ErrorCode::KafkaStorageError,
        message: format!("the broker is currently rejecting records for {name}: {reason}"),
    }
}
