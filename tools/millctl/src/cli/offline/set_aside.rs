//! `millctl log set-aside`: lists, exports and purges records that a broker keeps without serving.

use std::collections::BTreeSet;
use std::error::Error;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use millrace_model::{Decompressor, FRAME_HEADER_LEN, Frame, FrameHeader, LogId, MAX_FRAME_LEN};
use millrace_storage::read_only::Finding;
use millrace_storage::{Item, KeptContent, KeptFile, TruncationBackup, find_frame_headers};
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
    #[serde(skip)]
    content: Content,
}

enum Content {
    WholeLog,
    Truncated(TruncationBackup),
    Kept(KeptFile),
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
    let removed = match &entry.content {
        Content::Truncated(file) => fs::remove_file(entry.log.path.join(file.name())),
        Content::Kept(file) => fs::remove_file(entry.log.path.join(file.name())),
        Content::WholeLog => fs::remove_dir_all(&entry.log.path),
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
                content: Content::WholeLog,
            });
        }
        let files = fs::read_dir(&log.path).map_err(|error| {
            Failure::new(
                Exit::Other,
                format!("cannot read {}: {error}", log.path.display()),
            )
        })?;
        let names = files.filter_map(|it| it.ok()?.file_name().into_string().ok());
        let names = BTreeSet::from_iter(names);
        for file in names.iter().filter_map(|it| TruncationBackup::parse(it)) {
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
                content: Content::Truncated(file),
            });
        }
        let name_of = |id| {
            let owner = logs.logs.iter().find(|it| it.id == id);
            owner.map_or(format!("the log {id}"), |it| it.display_name().to_string())
        };
        for file in names.iter().filter_map(|it| KeptFile::parse(it)) {
            entries.push(Entry {
                entry: format!("{}/{}", log.id, file.name()),
                reason: file.describe(&name_of(log.id), name_of),
                log,
                content: Content::Kept(file),
            });
        }
    }
    Ok(entries)
}

fn export(entry: &Entry<'_>) -> Result<(), Box<dyn Error>> {
    let log = entry.log;
    match &entry.content {
        Content::WholeLog => export_log(log),
        Content::Truncated(backup) => {
            let printed = export_file(&log.path.join(backup.name()), log.id)?;
            let offsets = |it: &FrameHeader| {
                let from = it.base_offset.max(backup.from);
                it.next_offset().0.saturating_sub(from.0)
            };
            let printed: u64 = printed.iter().map(offsets).sum();
            match (backup.to.0 - backup.from.0).saturating_sub(printed) {
                0 => Ok(()),
                missing => Err(format!("{missing} of its offsets are damaged or missing").into()),
            }
        }
        Content::Kept(file) => {
            let owner = match file.content {
                KeptContent::Misplaced { owner, .. } => owner.ok_or("its log is not known")?,
                KeptContent::TornTail(_) | KeptContent::CorruptTail(_) => log.id,
                KeptContent::UnreadableStart => return Ok(()),
            };
            export_file(&log.path.join(file.name()), owner).map(drop)
        }
    }
}

fn export_log(log: &LogDirectory) -> Result<(), Box<dyn Error>> {
    let (mut out, seed) = (BufWriter::new(io::stdout()), log.id.checksum_seed());
    let mut result = Ok(());
    let summary = inspect(log, |name, finding| {
        if let Finding::Item {
            position,
            item: Item::Frame(_),
        } = finding
            && result.is_ok()
        {
            let file = File::open(log.path.join(name)).map_err(Box::from);
            result = file.and_then(|file| print_frame(&file, position.0, seed, &mut out));
        }
    });
    out.flush()?;
    match summary.map_err(|it| it.message)?.problems {
        0 => result,
        _ => Err("the log is damaged, so records are missing; see `millctl log repair`".into()),
    }
}

/// Prints the intact frames of `log` in a file, and returns their headers.
fn export_file(path: &Path, log: LogId) -> Result<Vec<FrameHeader>, Box<dyn Error>> {
    let (file, mut headers) = (File::open(path)?, Vec::new());
    find_frame_headers(&file, log, |position, header| {
        headers.push((position, header))
    })?;
    let (mut out, mut printed) = (BufWriter::new(io::stdout()), Vec::new());
    for (position, header) in headers {
        match print_frame(&file, position, log.checksum_seed(), &mut out) {
            Ok(()) => printed.push(header),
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
    Ok(printed)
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
