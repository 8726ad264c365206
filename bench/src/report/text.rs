//! The text form of a report.

use std::fmt;

use millrace_latency::display::visible;

use super::verdict::MIN_RATE_FRACTION;
use super::{Report, Summary};
use crate::options::Kind;
use crate::search::Ramp;
use crate::usage::Usage;

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} ({} loop), {:.1} s, {}",
            self.mode,
            self.loop_kind,
            self.seconds,
            self.load.get("broker").unwrap_or(&self.label)
        )?;
        let caveats = self.caveats();
        for caveat in &caveats {
            writeln!(f, "  {caveat}")?;
        }
        writeln!(
            f,
            "  {:.0} records/s, {} ({} records)",
            self.records_per_second,
            byte_rate(self.megabytes_per_second),
            self.records
        )?;
        self.write_produced_and_consumed(f)?;
        for (label, summary) in [
            ("ack", &self.ack_latency),
            ("end to end", &self.end_to_end_latency),
            ("send delay", &self.send_delay),
        ] {
            if let Some(summary) = summary {
                write!(f, "  {label:<11}{summary}")?;
            }
        }
        if let Some(activity) = &self.application {
            write!(f, "{activity}")?;
        }
        if let Some(limits) = &self.limits {
            write!(f, "{limits}")?;
        }
        if let Some(broker) = &self.broker {
            let client = self.ack_latency.as_ref().map(|summary| summary.mean_us);
            broker.write(f, client)?;
        }
        write_usage(f, &self.usage, self.broker_cpu_seconds_per_gb)?;
        write!(f, "  on {}", self.place)?;
        if let Some(file_system) = &self.file_system {
            write!(f, "; data on {file_system}")?;
        }
        writeln!(f)?;
        if let Some(command) = &self.command {
            writeln!(f, "  command: {}", visible(command, usize::MAX))?;
        }
        if let Some(ramp) = &self.ramp {
            write_ramp(f, ramp)?;
        }
        for point in &self.sweep {
            writeln!(f, "{point}")?;
        }
        for (reason, count) in &self.errors {
            writeln!(f, "  {count} x {reason}")?;
        }
        match self.ramp.as_ref().and_then(|ramp| ramp.conclusion.as_ref()) {
            Some(conclusion) => writeln!(f, "{conclusion}"),
            None => Ok(()),
        }
    }
}

impl Report {
    /// Writes produce and consume throughput separately if they can differ.
    fn write_produced_and_consumed(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Some(produced), Some(consumed)) = (&self.produced, &self.consumed) else {
            return Ok(());
        };
        let has_kept_up = produced.records == consumed.records
            && consumed.records_per_second >= produced.records_per_second * MIN_RATE_FRACTION;
        if self.mode == Kind::E2e && has_kept_up {
            return Ok(());
        }
        for (label, throughput) in [("produced", produced), ("consumed", consumed)] {
            writeln!(
                f,
                "  {label}: {:.0} records/s, {} ({} records)",
                throughput.records_per_second,
                byte_rate(throughput.megabytes_per_second),
                throughput.records
            )?;
        }
        Ok(())
    }
}

fn write_ramp(f: &mut fmt::Formatter<'_>, ramp: &Ramp) -> fmt::Result {
    let bound = &ramp.bound;
    match ramp.highest {
        Some(rate) => writeln!(
            f,
            "  {rate} records/s is the highest rate that kept {bound}"
        )?,
        None => writeln!(f, "  NO rate kept {bound}")?,
    }
    let quantile = bound.split('=').next().unwrap_or_default();
    for step in &ramp.steps {
        writeln!(f, "{}", step.line(quantile))?;
    }
    Ok(())
}

fn write_usage(
    f: &mut fmt::Formatter<'_>,
    usage: &Usage,
    per_gigabyte: Option<f64>,
) -> fmt::Result {
    if let Some(broker) = &usage.broker {
        let label = if broker.embedded {
            "broker and load"
        } else {
            "broker"
        };
        write!(f, "  {label}: {:.2} CPU-s", broker.cpu_seconds)?;
        if let Some(per_gigabyte) = per_gigabyte {
            write!(f, " ({per_gigabyte:.2} per GB)")?;
        }
        let mebibytes = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        writeln!(
            f,
            ", {:.1} MiB resident, {:.1} MiB at its peak",
            mebibytes(broker.resident_bytes),
            mebibytes(broker.peak_resident_bytes)
        )?;
    }
    write!(f, "  ")?;
    if usage.broker.is_none_or(|broker| !broker.embedded) {
        write!(f, "load: {:.2} CPU-s, ", usage.load_cpu_seconds)?;
    }
    write!(f, "all else: {:.2} CPU-s", usage.other_cpu_seconds)?;
    if usage.stolen_cpu_seconds > 0.0 {
        write!(f, ", stolen: {:.2} CPU-s", usage.stolen_cpu_seconds)?;
    }
    writeln!(f)
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "us: min {:.0}  p50 {:.0}  p90 {:.0}  p99 {:.0}  p99.9 {:.0}  p99.99 {:.0}  max {:.0}  mean {:.0}",
            self.min_us,
            self.p50_us,
            self.p90_us,
            self.p99_us,
            self.p99_9_us,
            self.p99_99_us,
            self.max_us,
            self.mean_us
        )
    }
}

/// Formats a throughput in a unit that shows its digits.
pub(crate) fn byte_rate(megabytes_per_second: f64) -> String {
    match megabytes_per_second {
        1.0.. => format!("{megabytes_per_second:.1} MB/s"),
        0.001.. => format!("{:.1} kB/s", megabytes_per_second * 1e3),
        _ => format!("{:.0} B/s", megabytes_per_second * 1e6),
    }
}
