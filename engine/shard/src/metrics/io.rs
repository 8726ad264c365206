//! Renders the background I/O of each class, and its wait for the device's scheduler.

use millrace_storage::IoClass;

use super::exposition::{Kind, Page};
use super::prometheus::histogram;
use super::{Latency, ShardSnapshot, Unit};

pub(super) fn render(page: &mut Page, shards: &[ShardSnapshot]) {
    let help = "Bytes of background reads and writes, by class.";
    let mut family = page.family("background_io", Kind::Counter, Unit::Bytes, help);
    for class in IoClass::BACKGROUND {
        let bytes: u64 = shards.iter().map(|it| it.io_bytes[class as usize]).sum();
        family.sample(format_args!("class=\"{}\"", class.name()), bytes);
    }
    let help = "Time that background reads and writes waited for the I/O scheduler, by class.";
    let mut family = page.family("background_io_wait", Kind::Histogram, Unit::Seconds, help);
    for class in IoClass::BACKGROUND {
        let mut sum = Latency::coarse();
        let waits = shards.iter().flat_map(|it| &it.io_waits);
        let waits = waits.filter(|(name, _)| *name == class.name());
        waits.for_each(|(_, waits)| sum.merge(waits));
        histogram(&mut family, &format!("class=\"{}\"", class.name()), &sum);
    }
}
