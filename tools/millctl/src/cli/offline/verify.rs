//! `millctl log verify`: checks every byte of the log files. It applies the broker's checks, and
//! also verifies the footer data that a starting broker trusts.

use millrace_storage::read_only::Finding;
use serde::Serialize;

use super::super::exit::{Exit, Failure};
use super::super::output::{Output, table};
use super::directories::{LogDirectory, Logs};
use super::inspect;

#[derive(Debug, Serialize)]
struct LogReport {
    log: String,
    /// `topic-partition`, if the metadata has the topic's name.
    name: Option<String>,
    segments: usize,
    frames: u64,
    records: u64,
    bytes: u64,
    next_offset: u64,
    /// Whether the log ends in a torn, unacknowledged write. The next start truncates it.
    torn_tail: bool,
    problems: Vec<Problem>,
}

#[derive(Debug, Serialize)]
struct Problem {
    file: String,
    position: u64,
    reason: String,
}

impl LogReport {
    fn display_name(&self) -> &str {
        self.name.as_ref().unwrap_or(&self.log)
    }
}

pub(super) fn run(logs: &Logs, output: &Output) -> Result<(), Failure> {
    let reports: Vec<LogReport> = logs.logs.iter().map(verify).collect::<Result<_, _>>()?;
    output.result(&reports, |reports| text(reports))?;
    let mut damaged = reports.iter().filter(|log| !log.problems.is_empty());
    let Some(first) = damaged.next() else {
        return Ok(());
    };
    let Problem {
        file,
        position,
        reason,
    } = &first.problems[0];
    Err(Failure::new(
        Exit::Damage,
        format!(
            "{} of {} logs are corrupt, first {} in {file} at byte {position}: {reason}; \
             `millctl log repair` shows the affected records and can repair the logs",
            damaged.count() + 1,
            reports.len(),
            first.display_name()
        ),
    ))
}

fn verify(log: &LogDirectory) -> Result<LogReport, Failure> {
    let (mut problems, mut torn_tail, mut next_offset) = (Vec::new(), false, 0);
    let summary = inspect(log, |file, finding| match finding {
        Finding::Problem { position, reason } => {
            problems.push(Problem {
                file: file.to_owned(),
                position: position.0,
                reason,
            });
        }
        Finding::End { next, torn, .. } => (next_offset, torn_tail) = (next.0, torn),
        Finding::Sealed { next, .. } => next_offset = next.0,
        Finding::Start { .. }
        | Finding::Segment { .. }
        | Finding::Superseded
        | Finding::Item { .. } => {}
    })?;
    Ok(LogReport {
        log: log.id.to_string(),
        name: log.name.clone(),
        segments: summary.segments,
        frames: summary.frames,
        records: summary.records,
        bytes: summary.bytes,
        next_offset,
        torn_tail,
        problems,
    })
}

fn text(reports: &[LogReport]) -> String {
    let heading = [
        "LOG",
        "SEGMENTS",
        "FRAMES",
        "RECORDS",
        "BYTES",
        "NEXT OFFSET",
        "STATE",
    ];
    let row = |log: &LogReport| {
        let state = match (log.problems.len(), log.torn_tail) {
            (0, false) => "whole".into(),
            (0, true) => "whole, with remains of a write that was not yet durable".into(),
            (1, _) => "1 problem".into(),
            (problems, _) => format!("{problems} problems"),
        };
        vec![
            log.display_name().to_owned(),
            log.segments.to_string(),
            log.frames.to_string(),
            log.records.to_string(),
            log.bytes.to_string(),
            log.next_offset.to_string(),
            state,
        ]
    };
    let heading = heading.map(String::from).to_vec();
    let mut text = table(
        &std::iter::once(heading)
            .chain(reports.iter().map(row))
            .collect::<Vec<_>>(),
    );
    for log in reports {
        for Problem {
            file,
            position,
            reason,
        } in &log.problems
        {
            text.push_str(&format!(
                "{}: {}/{file} at byte {position}: {reason}\n",
                log.display_name(),
                log.log
            ));
        }
    }
    text
}
