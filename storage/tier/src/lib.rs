//! Tiered storage without I/O: the object formats and the protocol that changes them.
//!
//! A partition's [`Head`] lists its immutable data objects, directly or through pages. The leader's
//! [`Writer`] replaces the head with conditional writes. `storage/FORMAT.md` specifies the bytes
//! and explains why a crash at any point is safe.
//!
//! This crate reads no clock and never sleeps. Callers pass the time and back off after errors.

mod bucket;
mod builder;
mod codec;
pub mod document;
mod entry;
mod error;
mod garbage;
mod head;
mod index;
mod inspect;
pub mod keys;
mod lifecycle;
mod lookup;
pub mod memory;
pub mod planted;
mod read_cache;
mod rebuild;
mod state;
mod status;
mod swap;
mod writer;

pub use bucket::{Bucket, BucketError, Condition, Listing, Object, Pending, Priority, Version};
pub use builder::{DataObject, ObjectBuilder};
pub use entry::{Entry, ObjectId, Seek, decode_page};
pub use error::{FormatError, TierError};
pub use garbage::sweep;
pub use head::{Head, Owner, Trash};
pub use index::{AbortedRange, Block, ObjectIndex, Span};
pub use inspect::{VERIFY_BYTES, load_prefix, verify_object};
pub use lifecycle::{ChangeAuthor, purge, take_over, take_over_once, tombstone};
pub use lookup::{
    decode_object, find, load_frame_header, load_head, load_index, load_object, load_page,
};
pub use read_cache::ReadCache;
pub use rebuild::{KnownState, preview_head, rebuild_head};
pub use status::StoreStatus;
pub use writer::{Claim, FutureTimes, Retention, UploadedObject, Writer};
