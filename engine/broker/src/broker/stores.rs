//! Opens the configured object stores and gives each shard its handles.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use millrace_bucket::{Bytes, Credentials, Encryption, Store, StoreOptions, StoreThreads};
use millrace_config::config::{Config, StoreConfig, StoreCredentials, StoreEncryption};
use millrace_model::ShardCount;
use millrace_runtime::across;
use millrace_services::tiering::stores::{StoreQuotas, Stores};
use millrace_tier::{Bucket, Condition, Listing, Object, Pending, Priority, Version};

use super::StartError;

/// A store thread signs and encrypts the traffic of this many shards.
const SHARDS_PER_THREAD: usize = 4;

/// The object stores of a broker.
#[derive(Clone, Default)]
pub(crate) struct SharedStores {
    stores: Vec<Store>,
    quotas: Arc<StoreQuotas>,
}

impl SharedStores {
    /// Opens the stores without waiting for them. There are threads only if there is a store.
    pub(super) fn open(
        config: &Config,
        shards: ShardCount,
    ) -> Result<(Self, Option<StoreThreads>), StartError> {
        let (mut shared, configured) = (Self::default(), config.stores());
        let Some(first) = configured.first() else {
            return Ok((shared, None));
        };
        let failed = |store: &StoreConfig, source| StartError::ObjectStore {
            setting: store.setting(),
            source,
        };
        let count = usize::from(shards.get()).div_ceil(SHARDS_PER_THREAD).max(2);
        let threads = StoreThreads::start(count).map_err(|error| failed(first, error))?;
        for store in &configured {
            let opened = threads.open(options(store.clone()));
            shared
                .stores
                .push(opened.map_err(|error| failed(store, error))?);
        }
        Ok((shared, Some(threads)))
    }

    /// Returns a shard's handles. The simulator supplies the cluster's store as `primary`.
    pub(super) fn for_shard(self, mut primary: Option<Rc<dyn Bucket>>) -> Stores {
        let Self { stores, quotas } = self;
        let mut sources = Vec::new();
        for store in &stores {
            let bucket: Rc<dyn Bucket> = Rc::new(WakingStore(store.clone()));
            match store.status().name {
                None => primary = Some(bucket),
                Some(name) => sources.push((name, bucket)),
            }
        }
        let statuses = Box::new(move || stores.iter().map(Store::status).collect());
        Stores {
            own: primary,
            sources,
            statuses,
            quotas,
        }
    }
}

fn options(store: StoreConfig) -> StoreOptions {
    StoreOptions {
        name: store.name,
        url: store.url.0,
        endpoint: store.endpoint.map(|it| it.0),
        region: store.region.map(|it| it.0),
        ca_file: store.ca_file,
        encryption: store.encryption.map(|it| match it {
            StoreEncryption::Aes256 => Encryption {
                algorithm: "AES256",
                key: None,
            },
            StoreEncryption::Kms(key) => Encryption {
                algorithm: "aws:kms",
                key,
            },
        }),
        credentials: match store.credentials {
            None | Some(StoreCredentials::Anonymous) => Credentials::Anonymous,
            Some(StoreCredentials::File(path)) => Credentials::File(path),
            Some(StoreCredentials::Environment) => Credentials::Environment,
            Some(StoreCredentials::WebIdentity) => Credentials::WebIdentity,
            Some(StoreCredentials::Container) => Credentials::Container,
            Some(StoreCredentials::Instance) => Credentials::Instance,
        },
    }
}

/// A store whose results wake a shard that sleeps on its ring.
struct WakingStore(Store);

impl Bucket for WakingStore {
    fn put(&self, key: &str, parts: Vec<Bytes>, condition: Condition) -> Pending<Version> {
        Box::pin(across(self.0.put(key, parts, condition)))
    }

    fn get(&self, key: &str, range: Option<Range<u64>>, priority: Priority) -> Pending<Object> {
        Box::pin(across(self.0.get(key, range, priority)))
    }

    fn list(&self, directory: &str) -> Pending<Listing> {
        Box::pin(across(self.0.list(directory)))
    }

    fn delete(&self, keys: Vec<String>) -> Pending<()> {
        Box::pin(across(self.0.delete(keys)))
    }
}
