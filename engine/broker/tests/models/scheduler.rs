//! The I/O scheduler, with a clock that stands still, so that no timer can make up for a lost wake-up.

#![allow(unused, reason = "the models use a part")]

#[path = "../../../../storage/src/scheduler/admission.rs"]
mod admission;
#[path = "../../../../storage/src/scheduler/device.rs"]
mod device;
#[path = "../../../../storage/src/scheduler/window.rs"]
mod window;

use std::num::NonZeroU32;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use crate::io_class::IoClass;
use admission::MaxSlowdowns;
pub(crate) use device::{DeviceScheduler, IoScheduler};

/// Each transfer of this length fills the window, and the first one spends the minimum rate.
pub(crate) const LARGE: usize = 2 << 20;

pub(crate) fn now() -> Instant {
    static NOW: LazyLock<Instant> = LazyLock::new(Instant::now);
    *NOW
}

pub(crate) struct Sleep;

impl Sleep {
    fn until(_: Instant) -> Self {
        Self
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<()> {
        Poll::Pending
    }
}

pub(crate) fn device(shards: usize) -> Arc<DeviceScheduler> {
    let max_slowdowns = MaxSlowdowns {
        catch_up: None,
        background: NonZeroU32::new(2),
    };
    Arc::new(DeviceScheduler::new(shards, max_slowdowns))
}

/// Returns the handle of a shard that has producers.
pub(crate) fn handle(device: Arc<DeviceScheduler>, shard: usize) -> IoScheduler {
    let handle = IoScheduler::default();
    handle.attach(device, shard, Rc::new(|_, _, _| {}));
    handle.record_wait(Duration::from_millis(1));
    handle
}
