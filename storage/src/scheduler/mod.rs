//! The I/O scheduler of a device, which keeps background work from delaying producers.
//!
//! The writes that producers and in-sync followers wait for never pass through it. They only report
//! how long they took. Background transfers ask for a [`Permit`] first.
//!
//! | file | purpose |
//! | --- | --- |
//! | `class` | the kinds of work |
//! | `window` | adapts the bytes in flight to the producers' wait |
//! | `admission` | shares those bytes among the classes |
//! | `device` | what the shards share, and each shard's handle on it |
//!
//! **Invariant:** a task that holds a permit waits for nothing but the device and its own log.

#[cfg(feature = "files")]
mod admission;
mod class;
#[cfg(feature = "files")]
mod device;
#[cfg(all(test, feature = "files"))]
mod tests;
#[cfg(feature = "files")]
mod window;

#[cfg(feature = "files")]
pub use admission::MaxSlowdowns;
pub use class::IoClass;
#[cfg(feature = "files")]
pub use device::{DeviceScheduler, IoScheduler, Permit};

/// Without a runtime there is no clock, and nothing is scheduled.
#[cfg(not(feature = "files"))]
#[derive(Default)]
pub(crate) struct IoScheduler {}

#[cfg(not(feature = "files"))]
impl IoScheduler {
    pub(crate) fn admit(&self, _: IoClass, _: usize) -> std::future::Ready<Option<Self>> {
        std::future::ready(None)
    }

    pub(crate) fn record_written(&self, _: usize, _: millrace_model::CleanupPolicy) {}
}
