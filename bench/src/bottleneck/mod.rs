//! Compares a run with the limits of the machine, for `--limits`.
//!
//! Results drift on a virtual machine, so the limits are measured immediately before and after the
//! run.

mod binding;

use std::path::PathBuf;
use std::time::Duration;

pub use binding::LimitSelection;

use crate::BenchError;
use crate::limits::{Item, LimitComparison, ProbeRunner};
use crate::options::{Kind, LimitsArgs, Load};
use crate::report::Report;

/// A limits measurement whose first half, before the run, is complete.
pub struct PartialLimits {
    selection: LimitSelection,
    runner: ProbeRunner,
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
        let selection = LimitSelection::for_load(kind, load);
        let mut limits = Self {
            runner: ProbeRunner::new(&directory(load, &selection)?),
            probe_duration: load.limits.limits_duration,
            before: Vec::new(),
            selection,
        };
        for probe in limits.selection.probes.clone() {
            limits.runner.prepare(probe).await?;
        }
        limits.before = limits.measure().await?;
        Ok(Some(limits))
    }

    /// Measures the limits again after the run. Returns `None` if the run has no result to compare.
    ///
    /// # Errors
    /// A limit cannot be measured.
    pub async fn end(mut self, report: &Report) -> Result<Option<LimitComparison>, BenchError> {
        let after = self.measure().await?;
        Ok(self.selection.evaluate(report, self.before, after))
    }

    async fn measure(&mut self) -> Result<Vec<Item>, BenchError> {
        if self.selection.probes.iter().any(|of| of.measures_device()) {
            self.runner.sync_file_system().await?;
        }
        let mut items = Vec::new();
        for probe in self.selection.probes.clone() {
            items.push(self.runner.measure(probe, self.probe_duration).await?);
        }
        Ok(items)
    }
}

/// Returns a directory on the device that the broker writes to.
fn directory(load: &Load, selection: &LimitSelection) -> Result<PathBuf, BenchError> {
    let LimitsArgs { limits_dir, .. } = &load.limits;
    if let Some(directory) = limits_dir.as_ref().or(load.data_dir.as_ref()) {
        return Ok(directory.clone());
    }
    match load.embedded_directory() {
        None if selection.probes.iter().any(|probe| probe.measures_device()) => {
            Err(BenchError::Options(
                "--limits measures the device that the broker writes to: set --limits-dir to a \
                 local directory on that device"
                    .to_owned(),
            ))
        }
        _ => Ok(std::env::temp_dir()),
    }
}
