//! Assigns an I/O scheduler to each data directory. Directories on one file system share it.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use millrace_config::config::{Config, Unlimited};
use millrace_config::data_dir::{DirectorySet, DirectoryState};
use millrace_model::ShardCount;
use millrace_storage::{DeviceScheduler, MaxSlowdowns};

/// Returns the scheduler of each directory, in their order.
pub fn device_schedulers(
    directories: &DirectorySet,
    shards: ShardCount,
    config: &Config,
) -> Vec<Arc<DeviceScheduler>> {
    let new = || {
        Arc::new(DeviceScheduler::new(
            shards.get().into(),
            max_slowdowns(config),
        ))
    };
    let mut by_device = BTreeMap::new();
    let scheduler = |directory: &Arc<DirectoryState>| {
        // A directory that has failed may hang.
        let is_examined = directories.has_multiple() && directory.failure().is_none();
        match is_examined.then(|| directory.path().metadata()) {
            Some(Ok(metadata)) => Arc::clone(by_device.entry(metadata.dev()).or_insert_with(new)),
            _ => new(),
        }
    };
    directories.all().iter().map(scheduler).collect()
}

/// Extracts the scheduler's settings from the configuration.
pub(crate) fn max_slowdowns(config: &Config) -> MaxSlowdowns {
    let limit = |setting| match setting {
        Unlimited::Unlimited => None,
        Unlimited::Limit(times) => Some(times),
    };
    MaxSlowdowns {
        catch_up: limit(config.replica_catch_up_slowdown),
        background: limit(config.disk_background_slowdown),
    }
}
