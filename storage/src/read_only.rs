//! Inspects a log directory without modifying it. Used by `millctl log dump` and `verify` on the
//! files of a stopped broker.

use crate::disk::{BLOCK_LEN, Disk, DiskError, File, OpenMode};
use crate::footer::{Footer, Trailer};
use crate::index::IndexEntry;
use crate::journal::{JournalRun, visit_runs};
use crate::layout::{START_FILE, log_id, segment_base, segment_name};
use crate::limits::StorageLimits;
use crate::position::Position;
use crate::scan::{FrameSummary, Item, Stop};
use crate::start_file::{MAX_START_FILE_LEN, StartFile};
use crate::storage::Shared;
use millrace_model::EpochStart;
use millrace_model::{Frame, FrameHeader, LogId, Offset, Timestamp};
use std::path::Path;

/// One finding of an inspection. Findings are reported in file order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The log-start file.
    Start {
        /// Log start offset.
        log_start: Offset,
        /// The target of an unfinished truncation.
        truncate_to: Option<Offset>,
    },
    /// The start of a segment file.
    Segment {
        /// The base offset, from the file name.
        base: Offset,
        /// The file size in bytes.
        file_len: u64,
    },
    /// The segment was merged into the preceding one by compaction. The broker removes it at its
    /// next start.
    Superseded,
    /// A write header or a frame.
    Item {
        /// The position in the segment.
        position: Position,
        /// The write header or frame.
        item: Item,
    },
    /// The footer and trailer of a sealed segment.
    Sealed {
        /// The position of the footer.
        position: Position,
        /// Offset after the last record.
        next: Offset,
        /// Upper bound of the timestamps.
        max_timestamp: Timestamp,
        /// When it was sealed.
        sealed_at: Timestamp,
        /// Everything below this offset has been compacted. Zero if nothing has.
        compacted_to: Offset,
        /// The sparse index.
        index: Vec<IndexEntry>,
        /// The leader epochs up to here.
        epochs: Vec<EpochStart>,
        /// The number of idempotent producers in the snapshot.
        producers: usize,
    },
    /// The end of the last segment's valid data. Any data after it was not yet durable, and the
    /// broker truncates it at its next start.
    End {
        /// The position in the segment.
        position: Position,
        /// Offset of the next record.
        next: Offset,
        /// The reason why the scan stopped.
        stop: Stop,
        /// Whether anything but zeros follows.
        torn: bool,
    },
    /// Damage or a gap.
    Problem {
        /// The position in the file.
        position: Position,
        /// A description of the problem.
        reason: String,
    },
}

/// The totals of an inspection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Segment files.
    pub segments: usize,
    /// Valid frames.
    pub frames: u64,
    /// Records in them.
    pub records: u64,
    /// Bytes of the segment files.
    pub bytes: u64,
    /// Problems.
    pub problems: usize,
}

/// Parses the log id from a log directory's name.
#[must_use]
pub fn id_of_directory(dir: &Path) -> Option<LogId> {
    log_id(dir.file_name()?.to_str()?)
}

/// Parses the base offset from a segment's file name.
#[must_use]
pub fn base_of_segment(file: &str) -> Option<Offset> {
    segment_base(file)
}

/// Calls `visit` for each frame in the journals of the data directory `root`. After a crash, these
/// can include the only frames of a log that has no folder.
///
/// # Errors
/// [`DiskError`] if a journal cannot be read.
pub async fn inspect_journals<D: Disk>(
    disk: &D,
    root: &Path,
    mut visit: impl FnMut(LogId, FrameSummary),
) -> Result<(), DiskError> {
    let shared = Shared::new(disk.clone(), root.to_owned(), StorageLimits::default());
    let visit_run = |run: JournalRun, mut frames: &[u8]| {
        let log = run.log;
        while let Ok(header) = FrameHeader::parse(frames, log.checksum_seed())
            && let Some((frame, rest)) = frames.split_at_checked(header.len())
            && let Ok(frame) = Frame::check_stored(frame, log.checksum_seed())
        {
            visit(log, FrameSummary::from_frame(&frame));
            frames = rest;
        }
    };
    visit_runs(&shared, visit_run).await
}

/// The offsets at which a log begins.
#[derive(Clone, Copy, Debug)]
pub struct LogStarts {
    /// The stored log start offset. Missing segments do not advance it.
    pub log: Offset,
    /// The first offset that is neither deleted nor evicted.
    pub local: Offset,
}

impl LogStarts {
    /// Reads the log-start file of the log `id`, whose first segment begins at `base`. Returns `None`
    /// if the file is damaged.
    #[must_use]
    pub fn decode(start_file: &[u8], id: LogId, base: Offset) -> Option<Self> {
        let file = StartFile::decode(start_file, id.checksum_seed()).ok()?;
        let (log, local) = (file.log_start, file.local_start().max(base));
        Some(Self { log, local })
    }
}

/// Inspects the log `id` in `dir`, calling `visit` with the file name for each finding.
///
/// # Errors
/// [`DiskError`] if a file cannot be read. Damage is reported as a [`Finding::Problem`] instead.
pub async fn inspect<D: Disk>(
    disk: &D,
    dir: &Path,
    id: LogId,
    mut visit: impl FnMut(&str, Finding),
) -> Result<Summary, DiskError> {
    let limits = StorageLimits::default();
    let shared = Shared::new(disk.clone(), dir.to_owned(), limits);
    let entries = disk.list(dir).await?;
    let mut bases: Vec<_> = entries
        .iter()
        .filter_map(|e| segment_base(&e.name))
        .collect();
    bases.sort_unstable();
    let mut inspection = Inspection {
        shared,
        dir,
        seed: id.checksum_seed(),
        visit: &mut visit,
        summary: Summary::default(),
    };
    if entries.iter().any(|e| e.name == START_FILE) {
        inspection.start_file().await?;
    }
    let mut rest = &bases[..];
    while let Some((&base, following)) = rest.split_first() {
        let merged_count = inspection.segment(base, following).await?;
        let (left_over, next) = following.split_at(merged_count);
        for &base in left_over {
            (inspection.visit)(&segment_name(base), Finding::Superseded);
        }
        rest = next;
    }
    Ok(inspection.summary)
}

struct Inspection<'a, D: Disk> {
    shared: Shared<D>,
    dir: &'a Path,
    seed: u32,
    visit: &'a mut dyn FnMut(&str, Finding),
    summary: Summary,
}

impl<D: Disk> Inspection<'_, D> {
    async fn start_file(&mut self) -> Result<(), DiskError> {
        let file = self
            .shared
            .disk
            .open(&self.dir.join(START_FILE), OpenMode::Read)
            .await?;
        let len = file.len().await?.min(MAX_START_FILE_LEN) as usize;
        let page = file.read_at(0, len.next_multiple_of(BLOCK_LEN)).await?;
        match StartFile::decode(page.as_ref(), self.seed) {
            Ok(StartFile {
                log_start,
                truncate_to,
                ..
            }) => {
                (self.visit)(
                    START_FILE,
                    Finding::Start {
                        log_start,
                        truncate_to,
                    },
                );
            }
            Err(error) => self.report_problem(START_FILE, Position::ZERO, error.to_string()),
        }
        Ok(())
    }

    /// Inspects a segment. `following` lists the later segments; returns how many of them were merged
    /// into this one.
    async fn segment(&mut self, base: Offset, following: &[Offset]) -> Result<usize, DiskError> {
        let name = segment_name(base);
        let file = self
            .shared
            .disk
            .open(&self.dir.join(&name), OpenMode::Read)
            .await?;
        let file_len = file.len().await?;
        self.summary.segments += 1;
        self.summary.bytes += file_len;
        (self.visit)(&name, Finding::Segment { base, file_len });
        let trailer = self.trailer(&file, base, file_len).await?;
        let limit = trailer.map(|trailer| trailer.next);
        let compacted = trailer.filter(|trailer| trailer.compacted_to > Offset::ZERO);
        let merged_count = compacted.map_or(0, |trailer| {
            following.partition_point(|base| *base < trailer.next)
        });
        let next_base = following.get(merged_count).copied();
        let (visit, summary) = (&mut self.visit, &mut self.summary);
        let scanned = self
            .shared
            .scan(&file, self.seed, base, limit, |position, item| {
                if let Item::Frame(frame) = item {
                    summary.frames += 1;
                    summary.records += u64::from(frame.records);
                }
                visit(
                    &name,
                    Finding::Item {
                        position,
                        item: *item,
                    },
                );
            })
            .await?;
        let (position, next) = (scanned.scanner.position(), scanned.scanner.expected());
        match trailer {
            Some(trailer) => {
                self.inspect_footer(&name, &file, &trailer, next, position)
                    .await?
            }
            None if next_base.is_some() => {
                self.report_problem(&name, position, format!("not sealed: {}", scanned.stop));
            }
            None => {
                let trailing = self
                    .shared
                    .examine_remainder(&file, &scanned.scanner)
                    .await?;
                if let Some((at, durable)) = trailing.confirms {
                    let reason = format!(
                        "{}, but the write at {at} records that all offsets below {durable} are durable",
                        scanned.stop
                    );
                    self.report_problem(&name, position, reason);
                }
                let (stop, torn) = (scanned.stop, trailing.has_data);
                (self.visit)(
                    &name,
                    Finding::End {
                        position,
                        next,
                        stop,
                        torn,
                    },
                );
            }
        }
        let end = limit.unwrap_or(next);
        if let Some(next_base) = next_base.filter(|next_base| *next_base != end) {
            let reason = format!("ends at offset {end}, the next segment begins at {next_base}");
            self.report_problem(&name, position, reason);
        }
        Ok(merged_count)
    }

    async fn trailer(
        &self,
        file: &D::File,
        base: Offset,
        file_len: u64,
    ) -> Result<Option<Trailer>, DiskError> {
        let block = BLOCK_LEN as u64;
        let Some(at) = file_len
            .checked_sub(block)
            .filter(|at| at.is_multiple_of(block))
        else {
            return Ok(None);
        };
        let page = file.read_at(at, BLOCK_LEN).await?;
        Ok(Trailer::decode(page.as_ref(), self.seed, base, file_len).ok())
    }

    async fn inspect_footer(
        &mut self,
        name: &str,
        file: &D::File,
        trailer: &Trailer,
        next: Offset,
        position: Position,
    ) -> Result<(), DiskError> {
        if next != trailer.next {
            let reason = format!("the data ends at offset {next}, not at {}", trailer.next);
            self.report_problem(name, position, reason);
        }
        let page = file
            .read_at(trailer.footer_at.0, trailer.footer_len as usize)
            .await?;
        let footer = Footer::decode(page.as_ref(), self.seed, trailer.base, trailer.next);
        let producers = footer
            .as_ref()
            .map_err(|e| *e)
            .and_then(|f| Ok(f.producers()?.len()));
        match (footer, producers) {
            (Ok(footer), Ok(producers)) => (self.visit)(
                name,
                Finding::Sealed {
                    position: trailer.footer_at,
                    next: trailer.next,
                    max_timestamp: trailer.max_timestamp,
                    sealed_at: trailer.sealed_at,
                    compacted_to: trailer.compacted_to,
                    index: footer.index.entries().to_vec(),
                    epochs: footer.epochs.starts().to_vec(),
                    producers,
                },
            ),
            (Err(error), _) | (_, Err(error)) => {
                self.report_problem(name, trailer.footer_at, format!("footer: {error}"));
            }
        }
        Ok(())
    }

    fn report_problem(&mut self, name: &str, position: Position, reason: String) {
        self.summary.problems += 1;
        (self.visit)(name, Finding::Problem { position, reason });
    }
}
