//! `millctl log`: inspects and repairs the log files of a stopped broker.

pub(super) mod directories;
mod dump;
mod files;
mod names;
mod overlay;
pub(super) mod recover;
mod repair;
mod set_aside;
mod verify;

use std::path::{Path, PathBuf};

use clap::Subcommand;
use millrace_model::LogId;
use millrace_storage::FrameSummary;
use millrace_storage::disk::DiskError;
use millrace_storage::read_only::{self, Finding, Summary};

use self::directories::{LogDirectory, Logs};
use self::files::Files;
use self::repair::RepairMethod;
use super::exit::{Exit, Failure};
use super::output::Output;

#[derive(Debug, Subcommand)]
pub(super) enum LogCommand {
    /// Print the content of the files: segments, writes, frames and footers.
    Dump {
        /// A data directory, or the directory of one partition in it.
        dir: PathBuf,
        /// Also print the records of each frame.
        #[arg(long)]
        records: bool,
    },
    /// Check every byte of the files. Exits with code 6 if there is damage.
    Verify {
        /// A data directory, or the directory of one partition in it.
        dir: PathBuf,
    },
    /// Show which records are lost to damage, and optionally repair the files.
    ///
    /// Exits with code 6 if there is damage and neither --skip nor --cut is given.
    ///
    /// On startup, a broker restores damaged records from another replica, or skips them if no
    /// replica has them. Use this command to see the loss in advance, or to truncate a log before
    /// the damage. Damaged data is kept next to the log, in files that end in `.damaged`.
    Repair {
        /// A data directory, or the directory of one partition in it.
        dir: PathBuf,
        /// The log to repair, as `topic-partition` or by its directory name. Defaults to all logs.
        log: Option<String>,
        /// Skip the damage and keep the records before and after it.
        #[arg(long, conflicts_with = "cut")]
        skip: bool,
        /// Truncate the log at the damage, discarding all later records.
        #[arg(long)]
        cut: bool,
    },
    /// List, export or purge the records that a broker keeps without serving them.
    ///
    /// These are logs that are not assigned to the broker, and records that a follower had to truncate.
    SetAside(set_aside::Options),
}

pub(super) fn run(command: &LogCommand, output: &Output) -> Result<(), Failure> {
    match command {
        LogCommand::Dump { dir, records } => dump::run(&Logs::find(dir)?, *records, output),
        LogCommand::SetAside(options) => set_aside::run(options, output),
        LogCommand::Verify { dir } => verify::run(&Logs::find(dir)?, output),
        LogCommand::Repair {
            dir,
            log,
            skip,
            cut,
        } => {
            let mut logs = Logs::find(dir)?;
            if let Some(name) = log {
                logs.select(name)?;
            }
            let method = match (skip, cut) {
                (true, _) => Some(RepairMethod::Skip),
                (_, true) => Some(RepairMethod::Truncate),
                _ => None,
            };
            repair::run(&logs, method, output)
        }
    }
}

/// Scans one log, calling `visit` with the file name and each item found.
fn inspect(log: &LogDirectory, visit: impl FnMut(&str, Finding)) -> Result<Summary, Failure> {
    block_on(read_only::inspect(
        &Files::read_only(),
        &log.path,
        log.id,
        visit,
    ))?
    .map_err(|error| disk_failure(&error))
}

/// Calls `visit` for each frame in the journals of a data directory.
fn inspect_journals(dir: &Path, visit: impl FnMut(LogId, FrameSummary)) -> Result<(), Failure> {
    block_on(read_only::inspect_journals(&Files::read_only(), dir, visit))?
        .map_err(|error| disk_failure(&error))
}

fn block_on<T>(work: impl Future<Output = T>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let runtime = runtime.map_err(|error| Failure::new(Exit::Other, error.to_string()))?;
    Ok(runtime.block_on(work))
}

fn disk_failure(error: &DiskError) -> Failure {
    let exit = if error.is_not_found() {
        Exit::NotFound
    } else {
        Exit::Other
    };
    Failure::new(exit, format!("cannot {error}"))
}
