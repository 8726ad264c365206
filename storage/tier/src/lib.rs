//! Tiered storage without I/O: the object formats and the protocol that changes them.

mod bucket;

pub use bucket::{Bucket, BucketError, Condition, Listed, Object, Pending, Priority, Version};
