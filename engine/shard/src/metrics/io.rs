//! The background I/O of each class, and its wait for the device's scheduler.

use std::time::Duration;

use millrace_storage::IoClass;

use super::exposition::{Kind, Page};
use super::prometheus::histogram;
use super::{Latency, ShardSnapshot, Unit};

/// The waits and the bytes of each class. A histogram is allocated on first use.
#[derive(Clone, Debug, Default)]
pub(super) struct IoWaits([Option<(Latency, u64)>; IoClass::BACKGROUND.len()]);

impl IoWaits {
    pub(super) fn record(&mut self, class: IoClass, len: usize, wait: Duration) {
        let (waits, bytes) = self.0[class as usize].get_or_insert_with(|| (Latency::coarse(), 0));
        waits.record(u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX), 1);
        *bytes += len as u64;
    }
}

pub(super) fn render(page: &mut Page, shards: &[ShardSnapshot]) {
    let of_class = |class: IoClass| {
        let shards = shards.iter();
        shards.filter_map(move |shard| shard.io.0[class as usize].as_ref())
    };
    let help = "Bytes of background reads and writes, by class.";
    let mut family = page.family("background_io", Kind::Counter, Unit::Bytes, help);
    for class in IoClass::BACKGROUND {
        let bytes: u64 = of_class(class).map(|(_, bytes)| bytes).sum();
        family.sample(format_args!("class=\"{}\"", class.name()), bytes);
    }
    let help = "Time that background reads and writes waited for the I/O scheduler, by class.";
    let mut family = page.family("background_io_wait", Kind::Histogram, Unit::Seconds, help);
    for class in IoClass::BACKGROUND {
        let mut sum = Latency::coarse();
        of_class(class).for_each(|(waits, _)| sum.merge(waits));
        histogram(&mut family, &format!("class=\"{}\"", class.name()), &sum);
    }
}
