//! `millrace tune`: reports host settings that limit performance, with the purpose of each and the
//! command that fixes it. It never changes the running kernel.
//!
//! [`crate::checks`] determines whether a broker can run at all; this module determines whether it
//! can run fast. All values come from kernel files under one root directory, so tests can supply
//! fake hosts. A value that cannot be read, such as the governor in a virtual machine, is reported
//! as unknown and not as a problem.
//!
//! | file | content |
//! | --- | --- |
//! | `files` | configuration files that make the advice permanent |
//! | `placement` | the CPUs of the shards, their devices and those devices' interrupts |
//! | `processor` | quota, governor, clock, balance of interrupts |
//! | `memory` | locked memory, huge pages, swap, dirty pages |
//! | `network` | socket buffers, offload, busy polling |
//! | `storage` | file system, device, io_uring, open files |

mod files;
mod memory;
mod network;
mod placement;
mod processor;
mod storage;

#[cfg(test)]
mod tests;

use std::fmt::Write as _;

use serde::Serialize;

use crate::config::Config;
pub use crate::host::Host;
use files::BootSetting;

/// The verdict of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// The setting is fine.
    Good,
    /// The setting reduces performance.
    Lacks,
    /// The right value depends on the host's other workloads, so the operator must decide.
    Consider,
    /// The host does not report the value.
    Unknown,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Check {
    /// A short, stable name.
    pub name: &'static str,
    /// The verdict.
    pub state: State,
    /// The value that was found.
    pub found: String,
    /// The reason the setting matters.
    pub purpose: &'static str,
    /// The command that fixes the setting. `None` if the verdict is good or unknown.
    pub fix: Option<String>,
    /// The settings that make the check pass after a reboot.
    #[serde(skip)]
    boot_settings: Vec<BootSetting>,
}

impl Check {
    /// Creates a passing check.
    fn passing(name: &'static str, found: impl Into<String>, purpose: &'static str) -> Self {
        Self {
            name,
            state: State::Good,
            found: found.into(),
            purpose,
            fix: None,
            boot_settings: Vec::new(),
        }
    }

    /// Creates a check whose value is unavailable. `found` gives the reason.
    fn unknown(name: &'static str, found: impl Into<String>, purpose: &'static str) -> Self {
        Self {
            state: State::Unknown,
            ..Self::passing(name, found, purpose)
        }
    }

    /// Marks the check as failed, with a fix.
    fn fail_with(self, fix: impl Into<String>) -> Self {
        Self {
            state: State::Lacks,
            fix: Some(fix.into()),
            ..self
        }
    }

    /// Marks the check as needing the operator's judgement, with a possible change.
    fn needs_review(self, fix: impl Into<String>) -> Self {
        Self {
            state: State::Consider,
            fix: Some(fix.into()),
            ..self
        }
    }

    /// Adds a setting that makes the check pass after a reboot.
    fn at_boot(mut self, setting: BootSetting) -> Self {
        self.boot_settings.push(setting);
        self
    }

    /// Marks the check as failed unless `passes`.
    fn fail_unless(self, passes: bool, fix: impl Into<String>) -> Self {
        if passes { self } else { self.fail_with(fix) }
    }
}

/// The results of all checks.
#[derive(Clone, Debug, Serialize)]
pub struct Findings {
    /// Whether no check failed.
    pub fit: bool,
    /// The checks, in the order placement, processor, memory, network, storage.
    pub checks: Vec<Check>,
}

impl Findings {
    /// Checks a host for a broker with this configuration.
    #[must_use]
    pub fn for_host(host: &Host, config: &Config) -> Self {
        let mut checks = Vec::new();
        placement::check(host, config, &mut checks);
        processor::check(host, &mut checks);
        memory::check(host, config, &mut checks);
        network::check(host, &mut checks);
        storage::check(host, config, &mut checks);
        let is_fit = checks.iter().all(|check| check.state != State::Lacks);
        Self {
            fit: is_fit,
            checks,
        }
    }

    /// Formats the results as text, failures first.
    #[must_use]
    pub fn text(&self) -> String {
        let mut out = String::new();
        for (state, label) in [
            (State::Lacks, "LACKS"),
            (State::Consider, "consider"),
            (State::Unknown, "unknown"),
            (State::Good, "good"),
        ] {
            for check in self.checks.iter().filter(|check| check.state == state) {
                let Check {
                    name,
                    found,
                    purpose,
                    fix,
                    ..
                } = check;
                let _ = writeln!(out, "{label:<9}{name:<22}{found}");
                if let Some(fix) = fix {
                    let _ = writeln!(out, "{:9}for: {purpose}\n{:9}set: {fix}", "", "");
                }
            }
        }
        let failed = self
            .checks
            .iter()
            .filter(|check| check.state == State::Lacks);
        let _ = match failed.count() {
            0 => writeln!(out, "no problems found"),
            count => writeln!(
                out,
                "{count} of {} checks failed; nothing was changed",
                self.checks.len()
            ),
        };
        out
    }

    /// Formats the results as JSON.
    ///
    /// # Panics
    /// Never, because all fields are serializable.
    #[must_use]
    pub fn json(&self) -> String {
        serde_json::to_string_pretty(self).expect("all map keys are strings") + "\n"
    }
}
