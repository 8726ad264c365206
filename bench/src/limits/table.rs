//! Formats the limits as a table for the terminal.

use std::fmt;

use super::probe::RESERVED_SUFFIX;
use super::{Item, LimitComparison, Limits, Measure};
use crate::usage::is_in_memory;

impl fmt::Display for Limits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file_system = self
            .file_system
            .as_deref()
            .unwrap_or("an unknown file system");
        writeln!(
            f,
            "limits, {:.2} s each, device under {} ({file_system})",
            self.seconds_each,
            self.directory.display()
        )?;
        if is_in_memory(file_system) {
            writeln!(
                f,
                "  the disk figures were measured in MEMORY: set --dir to a directory on a disk"
            )?;
        }
        write_items(f, &self.items)?;
        writeln!(
            f,
            "  in {:.1} s: this process {:.2} CPU-s, all else {:.2} CPU-s, stolen {:.2} CPU-s",
            self.usage.seconds,
            self.usage.load_cpu_seconds,
            self.usage.other_cpu_seconds,
            self.usage.stolen_cpu_seconds
        )?;
        writeln!(f, "  on {}", self.place)
    }
}

impl fmt::Display for LimitComparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { binding, ratio, .. } = self;
        let (limit, unit) = (self.limit, self.measure.unit());
        let achieved = self.reached;
        writeln!(
            f,
            "  {ratio:.2} of the binding limit: {achieved:.1} of {limit:.1} {unit}, {binding}"
        )?;
        write_items(f, &self.items)
    }
}

impl Measure {
    /// Returns the unit of `limit` and `reached`.
    #[must_use]
    pub fn unit(self) -> &'static str {
        match self {
            Self::Latency => "us",
            Self::Throughput => "MB/s",
        }
    }
}

/// Writes one row per item. Appends to reserved blocks share the row of the matching append to
/// zeroed blocks.
pub(super) fn write_items(f: &mut fmt::Formatter<'_>, items: &[Item]) -> fmt::Result {
    let reserved = |name: &str| {
        items
            .iter()
            .find(|candidate| candidate.name == format!("{name}{RESERVED_SUFFIX}"))
    };
    let has_reserved = items
        .iter()
        .any(|candidate| candidate.name.ends_with(RESERVED_SUFFIX));
    write!(f, "  {:<28}{HEADING}", "")?;
    if has_reserved {
        write!(f, "   into reserved blocks: {HEADING}")?;
    }
    writeln!(f)?;
    for item in items
        .iter()
        .filter(|candidate| !candidate.name.ends_with(RESERVED_SUFFIX))
    {
        write!(f, "  {:<28}{}", item.name, figures(item))?;
        if let Some(reserved) = reserved(&item.name) {
            write!(f, "                          {}", figures(reserved))?;
        }
        writeln!(f)?;
    }
    Ok(())
}

const HEADING: &str = "     MB/s   p50 us   p99 us p99.9 us";

fn figures(item: &Item) -> String {
    let rate = item.megabytes_per_second;
    let rate = rate.map_or_else(String::new, |value| format!("{value:.1}"));
    let latency = |value: fn(&super::Quantiles) -> f64| {
        let latency = item.latency.as_ref().map(value);
        latency.map_or_else(String::new, |us| format!("{us:.1}"))
    };
    let (p50, p99) = (latency(|value| value.p50_us), latency(|value| value.p99_us));
    let p99_9 = latency(|value| value.p99_9_us);
    let shard = item
        .shard_cpu_seconds_per_gb
        .map_or_else(String::new, |value| {
            format!("  {value:.2} CPU-s/GB in the shard")
        });
    let line = format!("{rate:>9}{p50:>9}{p99:>9}{p99_9:>9}{shard}");
    line.trim_end().to_owned()
}
