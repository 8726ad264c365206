//! Reads and conditionally replaces the JSON objects of a store.

use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use millrace_shard::shard::pace::offload;
use millrace_tier::{Bucket, BucketError, Condition, Priority, TierError, Version, document};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Maximum writes for one update, each of which may lose against another writer.
const MAX_ATTEMPTS: usize = 8;

/// The typical size of a list entry in bytes, to estimate the cost of parsing.
const ITEM_LEN: usize = 64;

/// The reason why a store cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// A request failed. A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The store's contents are foreign or damaged, which an operator must resolve.
    #[error("{0}")]
    Rejected(String),
}

impl From<BucketError> for StoreError {
    fn from(error: BucketError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl From<TierError> for StoreError {
    fn from(error: TierError) -> Self {
        match error {
            TierError::Bucket(_) | TierError::Superseded => Self::Unavailable(error.to_string()),
            _ => Self::Rejected(error.to_string()),
        }
    }
}

impl From<StoreError> for Rejection {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Unavailable(reason) => Self::new(ErrorCode::KafkaStorageError, reason),
            StoreError::Rejected(reason) => Self::new(ErrorCode::InvalidRequest, reason),
        }
    }
}

/// The contents of a JSON object.
pub trait Document: Serialize + DeserializeOwned + Send + 'static {
    /// Returns the number of list entries. Large documents are encoded on another thread.
    fn items(&self) -> usize {
        1
    }
}

/// Reads a document, if it exists.
pub async fn read<T: Document>(bucket: &dyn Bucket, key: &str) -> Result<Option<T>, StoreError> {
    Ok(read_versioned(bucket, key).await?.map(|(value, _)| value))
}

/// Replaces a document with the result of `change`, unless that is `None`. Returns the document as
/// stored. After a conflict, `change` is called again and may see its own earlier result.
pub async fn update<T: Document>(
    bucket: &dyn Bucket,
    key: &str,
    change: impl Fn(Option<&T>) -> Result<Option<T>, StoreError>,
) -> Result<Option<T>, StoreError> {
    for _ in 0..MAX_ATTEMPTS {
        let (stored, version) = read_versioned(bucket, key).await?.unzip();
        let Some(next) = change(stored.as_ref())? else {
            return Ok(stored);
        };
        let (parts, next) = offload(next.items(), move || {
            let body = serde_json::to_vec(&next).expect("all map keys are strings");
            (vec![document::header(&body).into(), body.into()], next)
        })
        .await;
        let condition = version.map_or(Condition::Absent, Condition::Matches);
        match bucket.put(key, parts, condition).await {
            Ok(_) => return Ok(Some(next)),
            Err(BucketError::ConditionFailed) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(BucketError::ConditionFailed.into())
}

/// Reads a document, and once more if it is invalid, because the transfer may have damaged it.
async fn read_versioned<T: Document>(
    bucket: &dyn Bucket,
    key: &str,
) -> Result<Option<(T, Version)>, StoreError> {
    let mut reason = String::new();
    for _ in 0..2 {
        let object = match bucket.get(key, None, Priority::Upload).await {
            Err(BucketError::NotFound) => return Ok(None),
            result => result?,
        };
        let bytes = object.bytes;
        let parsed = offload(bytes.len() / ITEM_LEN, move || {
            let body = document::body(&bytes).map_err(|error| error.to_string())?;
            serde_json::from_slice(body).map_err(|error| error.to_string())
        });
        match parsed.await {
            Ok(value) => return Ok(Some((value, object.version))),
            Err(error) => reason = error,
        }
    }
    Err(StoreError::Rejected(format!(
        "the object `{key}` cannot be read: {reason}"
    )))
}
