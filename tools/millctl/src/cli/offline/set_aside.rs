//! `millctl log set-aside`: lists, exports and purges records that a broker keeps without serving.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use millrace_model::{Decompressor, FRAME_HEADER_LEN, Frame, FrameHeader, MAX_FRAME_LEN};
use millrace_storage::read_only::Finding;
use millrace_storage::{Item, TruncationBackup, find_frame_headers};
use serde::Serialize;

use super::super::exit::{Exit, Failure};
use super::super::output::Output;
use super::directories::{LogDirectory, Logs, metadata_directory};
use super::dump::record_json;
use super::inspect;
use super::names::read_metadata;
use super::recover::identity;

#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Options {
    /// A data directory.
    dir: PathBuf,
    /// Print the records of one listed entry as JSON lines.
    #[arg(long, value_name = "ENTRY", conflicts_with = "purge")]
    export: Option<String>,
    /// Delete one listed entry permanently.
    #[arg(long, value_name = "ENTRY")]
    purge: Option<String>,
}

#[derive(Serialize)]
struct Entry<'a> {
    /// The path below `logs`.
    entry: String,
    reason: String,
    #[serde(skip)]
    log: &'a LogDirectory,
    /// `None` for the whole log.
    #[serde(skip)]
    file: Option<TruncationBackup>,
}

pub(super) fn run(options: &Options, output: &Output) -> Result<(), Failure> {
    let logs = Logs::find(&options.dir)?;
    let entries = list(&options.dir, &logs)?;
    let Some(name) = options.export.as_ref().or(options.purge.as_ref()) else {
        return output.result(&entries, |entries| {
            let lines: Vec<_> = entries
                .iter()
                .map(|it| format!("{}  {}", it.entry, it.reason))
                .collect();
            match lines.is_empty() {
                true => "nothing is set aside".to_owned(),
                false => lines.join("\n"),
            }
        });
    };
    let entry = entries.iter().find(|it| it.entry == *name);
    let entry = entry.ok_or_else(|| {
        Failure::not_found(format!(
            "'{name}' is not among the entries that this command lists"
        ))
    })?;
    if options.export.is_some() {
        return export(entry)
            .map_err(|error| Failure::new(Exit::Other, format!("cannot export {name}: {error}")));
    }
    let removed = match &entry.file {
        Some(file) => fs::remove_file(entry.log.path.join(file.name())),
        None => fs::remove_dir_all(&entry.log.path),
    };
    removed.map_err(|error| Failure::new(Exit::Other, format!("cannot delete {name}: {error}")))?;
    output.result(entry, |it| format!("deleted {}", it.entry))
}

fn list<'a>(dir: &Path, logs: &'a Logs) -> Result<Vec<Entry<'a>>, Failure> {
    let cluster = read_metadata(&metadata_directory(dir).unwrap_or_else(|| dir.to_owned()))?;
    let Some(identity) = identity(dir).filter(|_| cluster.id().is_some()) else {
        return Err(Failure::not_found(format!(
            "{} is not a data directory with metadata",
            dir.display()
        )));
    };
    let mut entries = Vec::new();
    for log in &logs.logs {
        if cluster
            .partition_of(log.id)
            .is_none_or(|it| !it.replicas.contains(&identity.broker))
        {
            let reason = format!(
                "{} is not assigned to this broker",
                log.name.as_deref().unwrap_or("the log")
            );
            entries.push(Entry {
                entry: log.id.to_string(),
                reason,
                log,
                file: None,
            });
        }
        let files = fs::read_dir(&log.path).map_err(|error| {
            Failure::new(
                Exit::Other,
                format!("cannot read {}: {error}", log.path.display()),
            )
        })?;
        for file in files.filter_map(|it| TruncationBackup::parse(it.ok()?.file_name().to_str()?)) {
            let state = if file.is_committed {
                "may have been acknowledged"
            } else {
                "were not known to be committed"
            };
            entries.push(Entry {
                entry: format!("{}/{}", log.id, file.name()),
                reason: format!(
                    "offsets {} to {} of {}, which {state}",
                    file.from,
                    file.to.0 - 1,
                    log.display_name()
                ),
                log,
                file: Some(file),
            });
        }
    }
    Ok(entries)
}

fn export(entry: &Entry<'_>) -> Result<(), Box<dyn Error>> {
    let (mut out, seed) = (BufWriter::new(io::stdout()), entry.log.id.checksum_seed());
    let Some(backup) = &entry.file else {
        let mut result = Ok(());
        let summary = inspect(entry.log, |name, finding| {
            if let Finding::Item {
                position,
                item: Item::Frame(_),
            } = finding
                && result.is_ok()
            {
                let file = File::open(entry.log.path.join(name)).map_err(Box::from);
                result = file.and_then(|file| print_frame(&file, position.0, seed, &mut out));
            }
        });
        out.flush()?;
        return match summary.map_err(|it| it.message)?.problems {
            0 => result,
            _ => Err("the log is damaged, so records are missing; see `millctl log repair`".into()),
        };
    };
    let (file, mut headers) = (File::open(entry.log.path.join(backup.name()))?, Vec::new());
    find_frame_headers(&file, entry.log.id, |position, header| {
        headers.push((position, header))
    })?;
    let mut missing = backup.to.0 - backup.from.0;
    for (position, header) in headers {
        match print_frame(&file, position, seed, &mut out) {
            Ok(()) => {
                let from = header.base_offset.max(backup.from);
                missing = missing.saturating_sub(header.next_offset().0.saturating_sub(from.0));
            }
            Err(error)
                if error
                    .downcast_ref::<io::Error>()
                    .is_some_and(|it| it.kind() != io::ErrorKind::UnexpectedEof) =>
            {
                return Err(error);
            }
            Err(_) => {}
        }
    }
    out.flush()?;
    match missing {
        0 => Ok(()),
        _ => Err(format!("{missing} of its offsets are damaged or missing").into()),
    }
}

/// Prints the records of the frame at `position`.
fn print_frame(
    file: &File,
    position: u64,
    seed: u32,
    out: &mut impl Write,
) -> Result<(), Box<dyn Error>> {
    let mut bytes = vec![0; FRAME_HEADER_LEN];
    file.read_exact_at(&mut bytes, position)?;
    bytes.resize(FrameHeader::parse(&bytes, seed)?.len(), 0);
    file.read_exact_at(&mut bytes, position)?;
    let (frame, mut scratch) = (Frame::check_stored(&bytes, seed)?, Decompressor::new());
    let batch = frame.batch();
    if !batch.header().attributes.is_control() {
        for record in batch.records(&mut scratch, MAX_FRAME_LEN)? {
            writeln!(out, "{}", record_json(&record?))?;
        }
    }
    Ok(())
}
