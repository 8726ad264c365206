//! Compares a run with the limits of the machine, for `--limits`.
//!
//! Results drift on a virtual machine, so the limits are measured immediately before and after the
//! run.

mod binding;

use std::path::PathBuf;
use std::time::Duration;

pub use binding::Binding;

use crate::BenchError;
use crate::limits::{Gauge, Item, Reached};
use crate::options::{Kind, LimitsArgs, Load};
use crate::report::Report;

/// A limits measurement whose first half, before the run, is complete.
pub struct PartialLimits {
    binding: Binding,
    gauge: Gauge,
    probe_duration: Duration,
    before: Vec<Item>,
}

impl PartialLimits {
    /// Measures the limits relevant to this load, before the run. Returns `None` without
    /// `--limits`.
    ///
    /// # Errors
    /// A limit cannot be measured, or the broker's device is unknown.
    pub async fn begin(kind: Kind, load: &Load) -> Result<Option<Self>, BenchError> {
        if !load.limits.limits {
            return Ok(None);
        }
        let binding = Binding::for_load(kind, load);
        let mut limits = Self {
            gauge: Gauge::new(&directory(load, &binding)?),
            probe_duration: load.limits.limits_duration,
            before: Vec::new(),
            binding,
        };
        for probe in limits.binding.probes.clone() {
            limits.gauge.prepare(probe).await?;
        }
        limits.before = limits.measure().await?;
        Ok(Some(limits))
    }

    /// Measures the limits again after the run. Returns `None` if the run has no result to compare.
    ///
    /// # Errors
    /// A limit cannot be measured.
    pub async fn end(mut self, report: &Report) -> Result<Option<Reached>, BenchError> {
        let after = self.measure().await?;
        Ok(self.binding.evaluate(report, self.before, after))
    }

    async fn measure(&mut self) -> Result<Vec<Item>, BenchError> {
        if self.binding.probes.iter().any(|of| of.is_of_the_device()) {
            self.gauge.sync_file_system().await?;
        }
        let mut items = Vec::new();
        for probe in self.binding.probes.clone() {
            items.push(self.gauge.measure(probe, self.probe_duration).await?);
        }
        Ok(items)
    }
}

/// Returns a directory on the device that the broker writes to.
fn directory(load: &Load, binding: &Binding) -> Result<PathBuf, BenchError> {
    let LimitsArgs { limits_dir, .. } = &load.limits;
    if let Some(directory) = limits_dir.as_ref().or(load.data_dir.as_ref()) {
        return Ok(directory.clone());
    }
    match load.own_directory() {
        None if binding.probes.iter().any(|probe| probe.is_of_the_device()) => {
            Err(BenchError::Options(
                "--limits measures the device that the broker writes to: set --limits-dir to a \
                 local directory on that device"
                    .to_owned(),
            ))
        }
        _ => Ok(std::env::temp_dir()),
    }
}
