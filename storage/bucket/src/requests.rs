//! Sends requests to a store, with timeouts and retries.

use std::ops::Range;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_tier::{BucketError, Condition, Listing, Object, Priority, Version};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::directory::Directory;
use crate::health::{Health, Kind, jittered};
use crate::service::Service;
use crate::slots::Slots;
use crate::write_pacing::WritePacing;
use crate::{OpenError, StoreOptions, lock, providers};

const RETRIES: u32 = 2;
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Two of these pauses exceed the second that GCS requires between writes to one key.
const THROTTLED_BACKOFF: Duration = Duration::from_secs(1);

/// The maximum wait for a slot.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout of an attempt is this plus the time for its bytes at [`SLOWEST_RATE`].
const BASE_TIMEOUT: Duration = Duration::from_secs(10);
const SLOWEST_RATE: u64 = 256 << 10;

/// The size that is assumed for whole objects, listings and deletions. It doubles with each retry.
const ASSUMED_LEN: u64 = 8 << 20;

/// The largest size that a timeout allows for, because a range may be open-ended.
const LARGEST_LEN: u64 = 128 << 20;

/// S3's limit on the keys of one request.
const KEYS_PER_DELETE: usize = 1000;

#[derive(Clone)]
pub(crate) enum Backend {
    Directory(Directory),
    Service(Service),
}

/// The state that all requests to one store share.
pub(crate) struct Requests {
    pub(crate) options: StoreOptions,
    pub(crate) health: Mutex<Health>,
    /// Notified when a request fails.
    pub(crate) failed: Notify,
    backend: Mutex<Backend>,
    slots: Slots,
    pacing: Option<WritePacing>,
}

impl Requests {
    pub(crate) fn new(options: StoreOptions) -> Result<Self, OpenError> {
        let backend = match options.url.strip_prefix("file://") {
            Some(root) => Backend::Directory(Directory::new(root.as_ref())),
            None => Backend::Service(providers::open(&options)?),
        };
        Ok(Self {
            pacing: options.url.starts_with("gs://").then(WritePacing::default),
            options,
            health: Mutex::default(),
            failed: Notify::new(),
            backend: Mutex::new(backend),
            slots: Slots::new(),
        })
    }

    pub(crate) fn backend(&self) -> Backend {
        lock(&self.backend).clone()
    }

    /// Reads the files of the credentials and the CA again. Invalid files change nothing.
    pub(crate) fn reload(&self) {
        if matches!(self.backend(), Backend::Service(_))
            && let Ok(service) = providers::open(&self.options)
        {
            *lock(&self.backend) = Backend::Service(service);
        }
    }

    pub(crate) async fn put(
        &self,
        key: &str,
        parts: &[Bytes],
        condition: &Condition,
    ) -> Result<Version, BucketError> {
        check_key(key)?;
        let len = parts.iter().map(|it| it.len() as u64).sum();
        let attempt = || async move {
            match self.backend() {
                Backend::Directory(it) => it.put(key, parts.to_vec(), condition.clone()).await,
                Backend::Service(it) => it.put(key, parts.to_vec(), condition.clone()).await,
            }
        };
        let write = self.send(Kind::Put, Priority::Upload, Some(len), attempt);
        let version = match &self.pacing {
            Some(pacing) => pacing.paced(key, write).await?,
            None => write.await?,
        };
        lock(&self.health).counters.bytes_written += len;
        Ok(version)
    }

    pub(crate) async fn get(
        &self,
        key: &str,
        range: Option<&Range<u64>>,
        priority: Priority,
    ) -> Result<Object, BucketError> {
        check_key(key)?;
        let len = range.map(|it| it.end.saturating_sub(it.start));
        let attempt = || async move {
            match self.backend() {
                Backend::Directory(it) => it.get(key, range.cloned()).await,
                Backend::Service(it) => it.get(key, range.cloned()).await,
            }
        };
        let object = self.send(Kind::Get, priority, len, attempt).await?;
        lock(&self.health).counters.bytes_read += object.bytes.len() as u64;
        Ok(object)
    }

    pub(crate) async fn list(&self, directory: &str) -> Result<Listing, BucketError> {
        let directory = directory.trim_end_matches('/');
        if !directory.is_empty() {
            check_key(directory)?;
        }
        let attempt = || async move {
            match self.backend() {
                Backend::Directory(it) => it.list(directory).await,
                Backend::Service(it) => it.list(directory).await,
            }
        };
        self.send(Kind::List, Priority::Background, None, attempt)
            .await
    }

    pub(crate) async fn delete(&self, keys: &[String]) -> Result<(), BucketError> {
        keys.iter().try_for_each(|key| check_key(key))?;
        for keys in keys.chunks(KEYS_PER_DELETE) {
            let attempt = || async move {
                match self.backend() {
                    Backend::Directory(it) => it.delete(keys).await,
                    Backend::Service(it) => it.delete(keys).await,
                }
            };
            self.send(Kind::Delete, Priority::Background, None, attempt)
                .await?;
        }
        Ok(())
    }

    async fn send<T, F: Future<Output = Result<T, BucketError>>>(
        &self,
        kind: Kind,
        priority: Priority,
        len: Option<u64>,
        attempt: impl Fn() -> F,
    ) -> Result<T, BucketError> {
        let mut retries = 0;
        loop {
            let len = len.unwrap_or(ASSUMED_LEN << retries).min(LARGEST_LEN);
            let limit = BASE_TIMEOUT + Duration::from_secs(len / SLOWEST_RATE);
            let pause = match self.send_once(kind, priority, limit, attempt()).await {
                Err(BucketError::Unavailable(_)) if retries < RETRIES => RETRY_BACKOFF,
                Err(BucketError::Throttled) if retries < RETRIES => THROTTLED_BACKOFF,
                result => return result,
            };
            retries += 1;
            sleep(jittered(pause * retries)).await;
        }
    }

    async fn send_once<T>(
        &self,
        kind: Kind,
        priority: Priority,
        limit: Duration,
        attempt: impl Future<Output = Result<T, BucketError>>,
    ) -> Result<T, BucketError> {
        let pause = lock(&self.health).remaining_backoff(kind, Instant::now());
        if let Some(pause) = pause {
            sleep(pause).await;
        }
        let slot = timeout(QUEUE_TIMEOUT, self.slots.acquire(priority)).await;
        let slot =
            slot.map_err(|_| BucketError::Unavailable("too many requests are waiting".to_owned()))?;
        lock(&self.health).begin(kind, Instant::now())?;
        let result = timeout(limit, attempt).await.unwrap_or_else(|_| {
            Err(BucketError::Unavailable(format!(
                "no response within {limit:?}"
            )))
        });
        match &result {
            Ok(_)
            | Err(
                BucketError::NotFound | BucketError::ConditionFailed | BucketError::Archived(_),
            ) => {
                lock(&self.health).record_success(kind);
                slot.record_success();
            }
            Err(error) => {
                lock(&self.health).record_failure(kind, Instant::now(), error);
                self.failed.notify_one();
                if *error == BucketError::Throttled {
                    slot.record_throttling();
                }
            }
        }
        result
    }
}

/// Rejects a key that could leave the prefix. Keys may come from objects in the store.
fn check_key(key: &str) -> Result<(), BucketError> {
    match key
        .split('/')
        .any(|name| name.is_empty() || name.starts_with('.'))
    {
        true => Err(BucketError::Denied(format!("{key:?} is not a valid key"))),
        false => Ok(()),
    }
}
