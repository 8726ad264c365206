//! The threads of the stores, and the handle that passes requests to them.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use futures_lite::future::or;
use millrace_tier::{
    Bucket, BucketError, Condition, Listing, Object, Pending, Priority, StoreStatus, Version,
};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::probe::{self, ProbeResult};
use crate::requests::Requests;
use crate::{OpenError, StoreOptions, lock};

/// The time that a write waits for the first probe.
const FIRST_PROBE_WAIT: Duration = Duration::from_secs(60);

/// The time that a write waits for a later probe, which also paces callers that retry.
const NEXT_PROBE_WAIT: Duration = Duration::from_secs(1);

/// The threads that serve stores. Dropping them fails all requests.
#[derive(Debug)]
pub struct StoreThreads(Option<Runtime>);

impl StoreThreads {
    /// Starts `count` threads, which inherit the caller's CPU affinity and signal mask.
    ///
    /// # Errors
    /// The operating system lacks the resources.
    pub fn start(count: usize) -> Result<Self, OpenError> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(count)
            .thread_name("object-store")
            .enable_all()
            .build();
        let runtime =
            runtime.map_err(|error| OpenError(format!("cannot start threads: {error}")))?;
        Ok(Self(Some(runtime)))
    }

    /// Opens a store and probes it in the background. The store need not be reachable.
    ///
    /// # Errors
    /// The credentials or the CA are missing or malformed.
    pub fn open(&self, options: StoreOptions) -> Result<Store, OpenError> {
        let runtime = self.0.as_ref().expect("only `drop` takes the runtime");
        let requests = Arc::new(Requests::new(options)?);
        let (sender, probe_result) = watch::channel(ProbeResult::Pending);
        runtime.spawn(probe::monitor(Arc::clone(&requests), sender));
        Ok(Store {
            runtime: runtime.handle().clone(),
            requests,
            probe_result,
        })
    }
}

impl Drop for StoreThreads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            // A hung file system must not block the shutdown.
            runtime.shutdown_background();
        }
    }
}

/// A handle to a store. A request starts at once, and is cancelled when its future is dropped.
#[derive(Clone)]
pub struct Store {
    runtime: Handle,
    requests: Arc<Requests>,
    probe_result: watch::Receiver<ProbeResult>,
}

impl Store {
    /// Returns the counters and the health.
    #[must_use]
    pub fn status(&self) -> StoreStatus {
        let probe_result = self.probe_result.borrow().clone();
        let (options, health) = (&self.requests.options, lock(&self.requests.health));
        let mut status = StoreStatus {
            name: options.name.clone(),
            url: options.url.clone(),
            failing_for: health.failing_since().map(|it| it.elapsed()),
            ..health.counters.clone()
        };
        match probe_result {
            ProbeResult::Failing(since, error) => {
                status.failing_for = Some(since.elapsed());
                status.last_error = Some(error.to_string());
            }
            ProbeResult::Rejected(reason) => status.rejection = Some(reason),
            ProbeResult::Pending | ProbeResult::Passed => {}
        }
        status
    }

    async fn writable(mut self) -> Result<Arc<Requests>, BucketError> {
        if self.requests.options.name.is_some() {
            return Err(BucketError::Denied("the store is read-only".to_owned()));
        }
        drop(
            timeout(
                FIRST_PROBE_WAIT,
                self.probe_result.wait_for(|it| *it != ProbeResult::Pending),
            )
            .await,
        );
        drop(
            timeout(
                NEXT_PROBE_WAIT,
                self.probe_result.wait_for(|it| *it == ProbeResult::Passed),
            )
            .await,
        );
        match self.probe_result.borrow().clone() {
            ProbeResult::Passed => Ok(self.requests),
            ProbeResult::Pending => Err(BucketError::Unavailable(
                "no response to the probe".to_owned(),
            )),
            ProbeResult::Failing(_, error) => Err(error),
            ProbeResult::Rejected(reason) => Err(BucketError::Unavailable(reason)),
        }
    }

    fn spawn<T: Send + 'static>(
        &self,
        request: impl Future<Output = Result<T, BucketError>> + Send + 'static,
    ) -> Pending<T> {
        let cancelled = || {
            Err(BucketError::Unavailable(
                "the request was cancelled".to_owned(),
            ))
        };
        let (mut sender, receiver) = oneshot::channel();
        let request = Box::pin(request);
        self.runtime.spawn(async move {
            let dropped = async {
                sender.cancellation().await;
                cancelled()
            };
            let result = or(dropped, request).await;
            // The caller may have dropped the future.
            let _ = sender.send(result);
        });
        Box::pin(async move { receiver.await.unwrap_or_else(|_| cancelled()) })
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.requests.options.url)
    }
}

impl Bucket for Store {
    fn put(&self, key: &str, parts: Vec<Bytes>, condition: Condition) -> Pending<Version> {
        let (store, key) = (self.clone(), key.to_owned());
        self.spawn(async move { store.writable().await?.put(&key, &parts, &condition).await })
    }

    fn get(&self, key: &str, range: Option<Range<u64>>, priority: Priority) -> Pending<Object> {
        let (requests, key) = (Arc::clone(&self.requests), key.to_owned());
        self.spawn(async move { requests.get(&key, range.as_ref(), priority).await })
    }

    fn list(&self, directory: &str) -> Pending<Listing> {
        let (requests, directory) = (Arc::clone(&self.requests), directory.to_owned());
        self.spawn(async move { requests.list(&directory).await })
    }

    fn delete(&self, keys: Vec<String>) -> Pending<()> {
        let store = self.clone();
        self.spawn(async move { store.writable().await?.delete(&keys).await })
    }
}
