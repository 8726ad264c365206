//! Sends log pages to consumers by reference, within their shard and across shards.
//!
//! | file | purpose |
//! | --- | --- |
//! | `local_page` | wraps a page in [`Bytes`](bytes::Bytes) that must be dropped on the page's own thread |
//! | `lent` | lends such bytes to other shards, which return them |

pub mod lent;
pub mod local_page;

use millrace_model::batch::BATCH_HEADER_LEN;
use millrace_storage::FrameRun;
use millrace_storage::disk::ShardDisk;

pub type Run = FrameRun<ShardDisk>;

/// Returns the record count of a batch with a valid header. It may be zero after compaction.
pub fn records_in(batch: &[u8]) -> u32 {
    let count = batch[..BATCH_HEADER_LEN].last_chunk();
    u32::from_be_bytes(*count.expect("the count is the end of the header"))
}

/// A run's frames as one slice, for [`share`](local_page::share).
pub struct Frames(pub Run);

impl AsRef<[u8]> for Frames {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}
