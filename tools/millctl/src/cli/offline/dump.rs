//! `millctl log dump`: prints the content of log files, one item per line.

use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::os::unix::fs::FileExt as _;

use millrace_model::text::hex;
use millrace_model::{Decompressor, Frame, MAX_FRAME_LEN, Offset, Record};
use millrace_storage::read_only::Finding;
use millrace_storage::{FrameSummary, Item};
use serde_json::{Value, json};

use super::super::exit::{Exit, Failure};
use super::super::output::Output;
use super::directories::{LogDirectory, Logs};
use super::inspect;

/// Maximum number of characters of a value in text output.
const MAX_VALUE_CHARS: usize = 60;

pub(super) fn run(logs: &Logs, records: bool, output: &Output) -> Result<(), Failure> {
    let mut dump = Dump {
        out: BufWriter::new(io::stdout()),
        json: output.is_json(),
        records,
        decompressor: Decompressor::new(),
        error: None,
    };
    for log in &logs.logs {
        if !dump.json {
            dump.write(&match &log.name {
                Some(name) => format!("log {name} ({})", log.id),
                None => format!("log {}", log.id),
            });
        }
        inspect(log, |file, finding| dump.visit(log, file, &finding))?;
        if let Some(error) = dump.error.take() {
            return Err(error);
        }
    }
    dump.out
        .flush()
        .map_err(|error| Failure::from_stdout(&error))
}

struct Dump {
    out: BufWriter<io::Stdout>,
    json: bool,
    records: bool,
    decompressor: Decompressor,
    /// The first failure; nothing is printed after it.
    error: Option<Failure>,
}

impl Dump {
    fn visit(&mut self, log: &LogDirectory, file: &str, finding: &Finding) {
        if self.error.is_some() {
            return;
        }
        let line = if self.json {
            let mut line = as_json(finding);
            line["log"] = log.id.to_string().into();
            if let Some(name) = &log.name {
                line["name"] = name.as_str().into();
            }
            line["file"] = file.into();
            line.to_string()
        } else {
            as_text(file, finding)
        };
        self.write(&line);
        if let (
            true,
            Finding::Item {
                position,
                item: Item::Frame(frame),
            },
        ) = (self.records, finding)
            && let Err(error) = self.print_records(log, file, position.0, frame)
        {
            self.error.get_or_insert(error);
        }
    }

    fn print_records(
        &mut self,
        log: &LogDirectory,
        file: &str,
        position: u64,
        frame: &FrameSummary,
    ) -> Result<(), Failure> {
        let other = |message: String| Failure::new(Exit::Other, format!("{file}: {message}"));
        let mut bytes = vec![0; frame.len];
        File::open(log.path.join(file))
            .and_then(|opened| opened.read_exact_at(&mut bytes, position))
            .map_err(|error| other(error.to_string()))?;
        let frame = Frame::check_stored(&bytes, log.id.checksum_seed())
            .map_err(|error| other(error.to_string()))?;
        let mut decompressor = std::mem::take(&mut self.decompressor);
        let batch = frame.batch();
        let records = batch
            .records(&mut decompressor, MAX_FRAME_LEN)
            .map_err(|error| other(error.to_string()))?;
        for record in records {
            let record = record.map_err(|error| other(error.to_string()))?;
            let line = if self.json {
                record_json(&record)
            } else {
                record_text(&record)
            };
            self.write(&line);
        }
        self.decompressor = decompressor;
        Ok(())
    }

    fn write(&mut self, line: &str) {
        let written = writeln!(self.out, "{line}");
        if let (Err(error), None) = (written, &self.error) {
            self.error = Some(Failure::from_stdout(&error));
        }
    }
}

fn as_text(file: &str, finding: &Finding) -> String {
    match finding {
        Finding::Start {
            log_start,
            truncate_to: None,
        } => format!("{file}: starts at {log_start}"),
        Finding::Start {
            log_start,
            truncate_to: Some(to),
        } => {
            format!("{file}: starts at {log_start}; a truncation to {to} is in progress")
        }
        Finding::Segment { base, file_len } => {
            format!("{file}: {file_len} bytes, first offset {base}")
        }
        Finding::Superseded => {
            format!(
                "{file}: left over from a compaction; the previous segment contains all of its records"
            )
        }
        Finding::Item {
            position,
            item: Item::Write(write),
        } => format!(
            "{:>12}  write   {} bytes of frames, next offset {}, durable below {}, epoch {}, at {}",
            position.0,
            write.frames_len,
            write.next_offset,
            write.durable_end,
            write.leader_epoch,
            write.timestamp
        ),
        Finding::Item {
            position,
            item: Item::Frame(frame),
        } => {
            format!("{:>12}  frame   {}", position.0, frame_text(frame))
        }
        Finding::Sealed {
            position,
            next,
            index,
            epochs,
            producers,
            compacted_to,
            ..
        } => format!(
            "{:>12}  footer  next offset {next}, {} index entries, {} epochs, {producers} producers{}",
            position.0,
            index.len(),
            epochs.len(),
            match *compacted_to {
                Offset::ZERO => String::new(),
                to => format!(", compacted below {to}"),
            }
        ),
        Finding::End {
            position,
            next,
            stop,
            torn,
        } => format!(
            "{:>12}  end     next offset {next}: {stop}{}",
            position.0,
            if *torn {
                "; followed by the remains of a write that was not yet durable"
            } else {
                ""
            }
        ),
        Finding::Problem { position, reason } => format!("{:>12}  DAMAGE  {reason}", position.0),
    }
}

fn frame_text(frame: &FrameSummary) -> String {
    let mut text = format!(
        "offsets {} to {}, {} records, {} bytes, epoch {}, timestamps up to {}",
        frame.base,
        frame.next.0 - 1,
        frame.records,
        frame.len,
        frame.epoch,
        frame.max_timestamp
    );
    if let Some(producer) = &frame.producer {
        text.push_str(&format!(
            ", producer {} epoch {} sequences {} to {}",
            producer.id, producer.epoch, producer.first, producer.last
        ));
    }
    text
}

fn as_json(finding: &Finding) -> Value {
    match finding {
        Finding::Start {
            log_start,
            truncate_to,
        } => json!({
            "kind": "log_start",
            "log_start": log_start.0,
            "truncate_to": truncate_to.map(|to| to.0),
        }),
        Finding::Segment { base, file_len } => {
            json!({ "kind": "segment", "base_offset": base.0, "bytes": file_len })
        }
        Finding::Superseded => json!({ "kind": "left_over" }),
        Finding::Item {
            position,
            item: Item::Write(write),
        } => json!({
            "kind": "write",
            "position": position.0,
            "frames_bytes": write.frames_len,
            "next_offset": write.next_offset.0,
            "durable_end": write.durable_end.0,
            "leader_epoch": write.leader_epoch.0,
            "timestamp": write.timestamp.0,
        }),
        Finding::Item {
            position,
            item: Item::Frame(frame),
        } => json!({
            "kind": "frame",
            "position": position.0,
            "base_offset": frame.base.0,
            "next_offset": frame.next.0,
            "records": frame.records,
            "bytes": frame.len,
            "leader_epoch": frame.epoch.0,
            "max_timestamp": frame.max_timestamp.0,
            "append_timestamp": frame.append_timestamp.0,
            "producer": frame.producer.map(|producer| json!({
                "id": producer.id.0,
                "epoch": producer.epoch.0,
                "first_sequence": producer.first.0,
                "last_sequence": producer.last.0,
            })),
        }),
        Finding::Sealed {
            position,
            next,
            max_timestamp,
            sealed_at,
            compacted_to,
            index,
            epochs,
            producers,
        } => {
            json!({
                "kind": "footer",
                "position": position.0,
                "next_offset": next.0,
                "max_timestamp": max_timestamp.0,
                "sealed_at": sealed_at.0,
                "compacted_to": compacted_to.0,
                "index_entries": index.len(),
                "epochs": epochs.len(),
                "producers": producers,
            })
        }
        Finding::End {
            position,
            next,
            stop,
            torn,
        } => json!({
            "kind": "end",
            "position": position.0,
            "next_offset": next.0,
            "reason": stop.to_string(),
            "torn": torn,
        }),
        Finding::Problem { position, reason } => {
            json!({ "kind": "problem", "position": position.0, "reason": reason })
        }
    }
}

fn record_text(record: &Record<'_>) -> String {
    let display = |bytes: Option<&[u8]>| {
        bytes.map_or_else(
            || "null".to_owned(),
            |bytes| {
                let display = bytes.escape_ascii().to_string();
                match display.char_indices().nth(MAX_VALUE_CHARS) {
                    Some((at, _)) => format!("'{}...' ({} bytes)", &display[..at], bytes.len()),
                    None => format!("'{display}'"),
                }
            },
        )
    };
    format!(
        "{:>12}  record  offset {}, timestamp {}, key {}, value {}, {} headers",
        "",
        record.offset,
        record.timestamp,
        display(record.key),
        display(record.value),
        record.headers().count()
    )
}

pub(super) fn record_json(record: &Record<'_>) -> String {
    let headers: Vec<Value> = record
        .headers()
        .map(|header| json!({ "key_hex": hex(header.key), "value_hex": header.value.map(hex) }))
        .collect();
    json!({
        "kind": "record",
        "offset": record.offset.0,
        "timestamp": record.timestamp.0,
        "key_hex": record.key.map(hex),
        "value_hex": record.value.map(hex),
        "headers": headers,
    })
    .to_string()
}
