//! `millctl log repair`: reports and repairs damage in a stopped broker's files.
//!
//! A broker does the same on startup if no other replica has the records. This command shows the
//! loss in advance, and can truncate the log before the damage instead. An interrupted repair is
//! redone by the next repair or broker start.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::SystemTime;

use millrace_model::{LeaderEpoch, Offset, Timestamp, TopicSettings};
use millrace_storage::disk::Disk;
use millrace_storage::read_only::{Finding, base_of_segment};
use millrace_storage::{Log, LostRange, Storage, StorageLimits};
use serde::Serialize;

use super::super::exit::{Exit, Failure};
use super::super::output::{Output, table};
use super::super::time::utc;
use super::directories::{LogDirectory, Logs};
use super::files::Files;
use super::inspect;
use super::overlay::OverlayDisk;

/// The method of repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RepairMethod {
    /// Skip the damaged records.
    Skip,
    /// Truncate the log before the first damage.
    Truncate,
}

#[derive(Debug, Serialize)]
struct RepairReport {
    log: String,
    name: Option<String>,
    lost: Vec<LostRecords>,
    /// The number of offsets from the first damage to the log end, which a cut removes.
    cut_costs: u64,
    /// The repair that was applied; `None` for a dry run.
    done: Option<&'static str>,
}

/// A range of unreadable records.
#[derive(Debug, Serialize)]
struct LostRecords {
    first_offset: u64,
    last_offset: u64,
    records: u64,
    file: String,
    position: u64,
    bytes: u64,
    /// The largest timestamp of the preceding batch, in milliseconds.
    after: Option<i64>,
    /// The largest timestamp of the following batch, in milliseconds.
    before: Option<i64>,
}

pub(super) fn run(
    logs: &Logs,
    method: Option<RepairMethod>,
    output: &Output,
) -> Result<(), Failure> {
    let mut reports = Vec::new();
    for log in &logs.logs {
        reports.extend(repair(log, method)?);
    }
    output.result(&reports, |reports| text(reports, method))?;
    match (reports.is_empty(), method) {
        (false, None) => Err(Failure::new(
            Exit::Damage,
            format!(
                "{} of {} logs are corrupt; nothing was changed: `--skip` keeps the records \
                 before and after the corruption, and `--cut` keeps only those before it",
                reports.len(),
                logs.logs.len()
            ),
        )),
        _ => Ok(()),
    }
}

/// Repairs a log, or does a dry run if `method` is `None`. Returns `None` if the log is undamaged.
fn repair(
    log: &LogDirectory,
    method: Option<RepairMethod>,
) -> Result<Option<RepairReport>, Failure> {
    let mut suspects: Vec<Offset> = Vec::new();
    inspect(log, |file, finding| {
        if let (Finding::Problem { .. }, Some(base)) = (finding, base_of_segment(file))
            && !suspects.contains(&base)
        {
            suspects.push(base);
        }
    })?;
    if suspects.is_empty() {
        return Ok(None);
    }
    let root = data_directory(log)?;
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let runtime = runtime.map_err(|error| Failure::new(Exit::Other, error.to_string()))?;
    let outcome = match method {
        None => runtime.block_on(repair_log(
            OverlayDisk::default(),
            &root,
            log,
            &suspects,
            None,
        )),
        Some(_) => runtime.block_on(repair_log(Files::writable(), &root, log, &suspects, method)),
    };
    outcome.map(Some).map_err(|error| {
        let message = format!("cannot repair {}: {error}", log.display_name());
        Failure::new(Exit::Other, message)
    })
}

/// Returns the data directory whose `logs` folder contains this log.
fn data_directory(log: &LogDirectory) -> Result<PathBuf, Failure> {
    let logs = log.path.parent();
    let is_logs = |dir: &&Path| dir.file_name().is_some_and(|name| name == "logs");
    let root = logs.filter(is_logs).and_then(Path::parent);
    let is_metadata = root.is_some_and(|root| root.ends_with("metadata"));
    match root.filter(|_| !is_metadata) {
        Some(root) => Ok(root.to_owned()),
        None if is_metadata => Err(Failure::new(
            Exit::Other,
            format!(
                "{} is an internal log whose records cannot be skipped: restore it from a copy",
                log.path.display()
            ),
        )),
        None => Err(Failure::usage(format!(
            "{} is not in a directory named `logs`: move it into one to repair it",
            log.path.display()
        ))),
    }
}

async fn repair_log<D: Disk>(
    disk: D,
    root: &Path,
    log: &LogDirectory,
    suspects: &[Offset],
    method: Option<RepairMethod>,
) -> Result<RepairReport, String> {
    let storage = Storage::new(disk, root.to_owned(), StorageLimits::default());
    let settings = Rc::new(TopicSettings::default());
    let opening = storage.open_log(log.id, settings, LeaderEpoch(0), now());
    let (opened, _) = opening.await.map_err(|error| error.to_string())?;
    let result = opened.skip_damage(suspects).await;
    let lost = result.map_err(|error| error.to_string())?;
    let end = opened.accepted_end();
    let first = lost.first().map_or(end, |lost| lost.from);
    let mut losses = Vec::with_capacity(lost.len());
    for lost in &lost {
        losses.push(describe_loss(&opened, lost).await);
    }
    if method == Some(RepairMethod::Truncate) {
        let cut = opened.truncate(first).await;
        cut.map_err(|error| error.to_string())?;
    }
    Ok(RepairReport {
        log: log.id.to_string(),
        name: log.name.clone(),
        lost: losses,
        cut_costs: end.0 - first.0,
        done: method.map(|method| match method {
            RepairMethod::Skip => "skipped",
            RepairMethod::Truncate => "cut",
        }),
    })
}

pub(super) fn now() -> Timestamp {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let millis = since.map_or(0, |since| since.as_millis());
    Timestamp(i64::try_from(millis).unwrap_or(i64::MAX))
}

async fn describe_loss<D: Disk>(log: &Log<D>, lost: &LostRange) -> LostRecords {
    let preceding = match lost.from > log.log_start() {
        true => timestamp_at(log, Offset(lost.from.0 - 1)).await,
        false => None,
    };
    LostRecords {
        first_offset: lost.from.0,
        last_offset: lost.to.0 - 1,
        records: lost.to.0 - lost.from.0,
        file: format!("{:020}.log", lost.segment.0),
        position: lost.position.0,
        bytes: lost.bytes,
        after: preceding,
        before: timestamp_at(log, lost.to).await,
    }
}

/// Returns the largest timestamp of the batch that contains this offset.
async fn timestamp_at<D: Disk>(log: &Log<D>, offset: Offset) -> Option<i64> {
    let runs = log.read(offset, 1, Offset(u64::MAX)).await.ok()?;
    let timestamp = runs.first()?.max_timestamp();
    (timestamp != Timestamp::NONE).then_some(timestamp.0)
}

fn text(reports: &[RepairReport], method: Option<RepairMethod>) -> String {
    if reports.is_empty() {
        return "no corruption found\n".to_owned();
    }
    let heading = ["LOG", "OFFSETS", "RECORDS", "BYTES", "FILE", "BETWEEN"];
    let mut rows = vec![heading.map(String::from).to_vec()];
    for log in reports {
        let name = log.name.as_ref().unwrap_or(&log.log);
        for lost in &log.lost {
            let time = |at: Option<i64>| at.map_or_else(|| "-".to_owned(), utc);
            rows.push(vec![
                name.clone(),
                format!("{} to {}", lost.first_offset, lost.last_offset),
                lost.records.to_string(),
                lost.bytes.to_string(),
                format!("{} at {}", lost.file, lost.position),
                format!("{} and {}", time(lost.after), time(lost.before)),
            ]);
        }
    }
    let mut text = table(&rows);
    for log in reports {
        let name = log.name.as_ref().unwrap_or(&log.log);
        let records: u64 = log.lost.iter().map(|lost| lost.records).sum();
        text.push_str(&match method {
            Some(RepairMethod::Skip) => format!("{name}: {records} records are lost and skipped\n"),
            Some(RepairMethod::Truncate) => {
                format!("{name}: truncated, {} offsets are lost\n", log.cut_costs)
            }
            None => format!(
                "{name}: --skip loses {records} records, --cut loses {} offsets\n",
                log.cut_costs
            ),
        });
    }
    text
}

#[cfg(test)]
mod tests {
    use std::fs;

    use bytes::BytesMut;
    use millrace_model::{BatchBuilder, BatchSpec, Header, LogId, PartitionId, TopicId};

    use super::*;

    const ID: LogId = LogId {
        topic: TopicId([3; 16]),
        partition: PartitionId(0),
    };

    /// Creates a log of ten batches with two records each, and damages the third batch.
    async fn damaged_log(root: &Path) -> LogDirectory {
        let storage = Storage::new(Files::writable(), root.to_owned(), StorageLimits::default());
        let settings = Rc::new(TopicSettings::default());
        let opened = storage.open_log(ID, settings, LeaderEpoch(1), now());
        let (log, _) = opened.await.unwrap();
        for _ in 0..10 {
            let mut builder = BatchBuilder::new();
            for value in [b"a", b"b"] {
                let no_headers: [Header<'_>; 0] = [];
                builder
                    .append(None, Some(value), no_headers, now())
                    .unwrap();
            }
            let mut frame = BytesMut::new();
            let spec = BatchSpec::default();
            builder.build_frame(ID, &spec, &mut frame).unwrap();
            log.append(now(), &[frame.freeze()]).unwrap();
            log.write_pending().await;
        }
        log.confirm_last_write().await.unwrap();
        let path = root.join("logs").join(ID.to_string());
        let segment = path.join("00000000000000000000.log");
        let mut bytes = fs::read(&segment).unwrap();
        let frames = (0..bytes.len()).step_by(16);
        let third = frames.filter(|at| bytes[*at..].starts_with(b"MRF1")).nth(2);
        bytes[third.unwrap() + 90] ^= 4;
        fs::write(segment, bytes).unwrap();
        LogDirectory {
            id: ID,
            name: Some("orders-0".to_owned()),
            path,
        }
    }

    fn content(log: &LogDirectory) -> Vec<(PathBuf, Vec<u8>)> {
        let entries = fs::read_dir(&log.path).unwrap();
        let paths = entries.map(|entry| entry.unwrap().path());
        let mut files: Vec<_> = paths
            .map(|path| (path.clone(), fs::read(path).unwrap()))
            .collect();
        files.sort();
        files
    }

    fn end(log: &LogDirectory) -> u64 {
        let mut end = 0;
        let check = inspect(log, |_, finding| {
            if let Finding::End { next, .. } = finding {
                end = next.0;
            }
        });
        assert_eq!(check.unwrap().problems, 0);
        end
    }

    #[test]
    fn a_repair_matches_its_dry_run() {
        for (method, expected_end) in [(RepairMethod::Skip, 20), (RepairMethod::Truncate, 4)] {
            let root = tempfile::tempdir().unwrap();
            let runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = { runtime }.build().unwrap();
            let log = runtime.block_on(damaged_log(root.path()));
            let before = content(&log);
            let dry_run = repair(&log, None).unwrap().unwrap();
            assert_eq!(content(&log), before, "nothing is changed");
            assert_eq!((dry_run.lost.len(), dry_run.cut_costs), (1, 16));
            assert_eq!(
                (dry_run.lost[0].first_offset, dry_run.lost[0].records),
                (4, 2)
            );
            assert!(dry_run.lost[0].after.is_some() && dry_run.lost[0].before.is_some());
            let applied = repair(&log, Some(method)).unwrap().unwrap();
            assert_eq!((applied.lost.len(), applied.done.is_some()), (1, true));
            assert_eq!(end(&log), expected_end, "{method:?}");
            assert!(
                repair(&log, None).unwrap().is_none(),
                "the log needs no further repair"
            );
        }
    }

    #[test]
    fn times_are_human_readable() {
        assert_eq!(utc(0), "1970-01-01 00:00:00Z");
        assert_eq!(utc(951_827_696_000), "2000-02-29 12:34:56Z");
        assert_eq!(utc(1_763_818_155_999), "2025-11-22 13:29:15Z");
    }
}
