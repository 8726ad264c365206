//! The services that look after a shard's logs: tiered storage, repair, directories, mirrors and delays.
//!
//! The shard calls them through the traits in [`millrace_shard::shard::storage_services`]. The layers
//! above reach them through [`ShardServices`] and [`TieredPartition`].

#![allow(missing_docs, reason = "only the broker uses this crate")]

mod delays;
pub mod directories;
pub mod group_settings;
pub mod mirror;
pub mod moves;
pub mod recovery;
pub mod remote;
mod tiered_partition;
pub mod tiering;
pub mod tls_client;

use millrace_shard::shard::Shard;
use millrace_shard::shard::storage_services::StorageServices;

use directories::DirectoryTasks;
use recovery::Recovery;
pub use tiered_partition::TieredPartition;
use tiering::stores::Stores;
use tiering::{Tiering, TieringState, Uploads};

/// See `millrace_log`. These modules were released as parts of `shard`.
const LOG_TARGET: &str = "millrace_engine::shard";

/// Creates the services for one shard.
pub fn for_shard(stores: Stores) -> StorageServices {
    StorageServices {
        tiering: Box::new(TieringState::new(stores)),
        recovery: Box::new(Recovery::default()),
        directories: Box::new(DirectoryTasks::default()),
        delays: &delays::Delays,
        topic_rules: |partition, batch| {
            mirror::admit(partition, batch)?;
            delays::admit(partition, batch)
        },
    }
}

/// The services of a [`Shard`] that was built with [`for_shard`].
pub trait ShardServices {
    fn tiering(&self) -> Tiering<'_>;

    fn uploads(&self) -> Uploads<'_>;

    fn recovery(&self) -> &Recovery;
}

impl ShardServices for Shard {
    fn tiering(&self) -> Tiering<'_> {
        Tiering::new(self)
    }

    fn uploads(&self) -> Uploads<'_> {
        Uploads::new(self)
    }

    fn recovery(&self) -> &Recovery {
        self.storage_service()
    }
}
