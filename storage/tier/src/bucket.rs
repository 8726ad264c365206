//! The operations that tiered storage needs from an object store.

use std::future::Future;
use std::ops::Range;
use std::pin::Pin;

use bytes::Bytes;

/// The result of a request. Any executor can poll it, and it completes within a deadline.
/// Dropping it does not undo a write.
pub type Pending<T> = Pin<Box<dyn Future<Output = Result<T, BucketError>>>>;

/// An object store. Keys are relative to the configured prefix, with `/` as the separator.
pub trait Bucket {
    /// Stores the concatenation of `parts`. After any error, the object may exist or appear later.
    fn put(&self, key: &str, parts: Vec<Bytes>, condition: Condition) -> Pending<Version>;

    /// Reads an object, or the part of `range` that it has.
    fn get(&self, key: &str, range: Option<Range<u64>>, priority: Priority) -> Pending<Object>;

    /// Lists the objects and directories directly below `directory`, in no particular order.
    fn list(&self, directory: &str) -> Pending<Listing>;

    /// Deletes objects. A missing object counts as deleted. After an error, any of them may remain.
    fn delete(&self, keys: Vec<String>) -> Pending<()>;
}

/// The condition of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The write replaces any existing object.
    None,
    /// The key must not exist.
    Absent,
    /// The object must have this version.
    Matches(Version),
}

/// Identifies the contents of an object. S3 and Azure compare the ETag, and GCS the generation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Version {
    /// The entity tag.
    pub e_tag: Option<String>,
    /// The store's version or generation.
    pub generation: Option<String>,
}

/// Decides which waiting request is sent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// A client waits for the result.
    Read,
    /// Uploads and their commits.
    Upload,
    /// Compaction, sweeps and deletions.
    Background,
}

/// The result of a read.
#[derive(Clone, Debug)]
pub struct Object {
    /// The requested bytes.
    pub bytes: Bytes,
    /// The version of the whole object.
    pub version: Version,
}

/// The contents of a directory, as names without the directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The names of objects.
    pub objects: Vec<String>,
    /// The names of subdirectories.
    pub directories: Vec<String>,
}

/// The reason a request failed. Messages contain no credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    /// The key or the bucket does not exist.
    #[error("the object does not exist")]
    NotFound,
    /// The condition failed, possibly because an earlier attempt of the same write succeeded.
    #[error("the object was changed by another write")]
    ConditionFailed,
    /// The store rejected the credentials or their permissions.
    #[error("the store denied access: {0}")]
    Denied(String),
    /// The object is in an archive storage class. Other objects are not affected.
    #[error(
        "the object is archived ({0}); restore it, and remove the lifecycle rule that archives objects"
    )]
    Archived(String),
    /// The store asked for fewer requests.
    #[error("the store is throttling requests")]
    Throttled,
    /// The store could not be reached, timed out or reported another error.
    #[error("the store is unavailable: {0}")]
    Unavailable(String),
}
