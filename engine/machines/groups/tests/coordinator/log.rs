//! A coordinator's log, with replay and checkpoints.

use millrace_groups::{Coordinator, GroupRecord, GroupSettings, LogBatch, Record};
use millrace_model::{Timestamp, TransactionResult};

/// Returns a state machine that has replayed these batches and is not yet serving.
pub(crate) fn replay<'a>(
    settings: &GroupSettings,
    seed: u64,
    log: impl IntoIterator<Item = &'a LogBatch>,
) -> Coordinator {
    let mut coordinator = Coordinator::new(settings.clone(), seed);
    for batch in log {
        match batch {
            LogBatch::Records(records) => {
                for Record { key, value } in records {
                    let value = value.as_deref();
                    coordinator.replay(key, value, Timestamp(0)).unwrap();
                }
            }
            LogBatch::InTransaction {
                producer,
                epoch,
                records,
            } => {
                for Record { key, value } in records {
                    let value = value.as_deref();
                    coordinator
                        .replay_in_transaction(*producer, *epoch, key, value, Timestamp(0))
                        .unwrap();
                }
            }
            LogBatch::Marker(marker, _) => coordinator.replay_marker(marker),
        }
    }
    coordinator
}

/// Splits a checkpoint into batches of at most `max` records.
pub(crate) fn split_checkpoint(checkpoint: Vec<LogBatch>, max: usize) -> Vec<LogBatch> {
    let mut parts = Vec::new();
    for batch in checkpoint {
        match batch {
            LogBatch::Records(records) => {
                let chunks = records.chunks(max);
                parts.extend(chunks.map(|records| LogBatch::Records(records.to_vec())));
            }
            LogBatch::InTransaction {
                producer,
                epoch,
                records,
            } => {
                let chunks = records.chunks(max);
                parts.extend(chunks.map(|records| LogBatch::InTransaction {
                    producer,
                    epoch,
                    records: records.to_vec(),
                }));
            }
            LogBatch::Marker(..) => panic!("a checkpoint ends no transaction"),
        }
    }
    parts
}

/// Returns the kind and the records of a batch.
pub(crate) fn read(batch: &LogBatch) -> (String, Vec<GroupRecord>) {
    let decoded = |records: &[Record]| -> Vec<GroupRecord> {
        assert!(!records.is_empty(), "a batch is never empty");
        let decode = |record: &Record| {
            let decoded = GroupRecord::decode(&record.key, record.value.as_deref()).unwrap();
            assert_eq!(&decoded.encode(), record, "a record is read back");
            decoded
        };
        records.iter().map(decode).collect()
    };
    match batch {
        LogBatch::Records(records) => (String::new(), decoded(records)),
        LogBatch::InTransaction {
            producer,
            epoch,
            records,
        } => (format!(" in {producer}/{epoch}"), decoded(records)),
        LogBatch::Marker(marker, _) => {
            let result = match marker.result {
                TransactionResult::Commit => "commit",
                TransactionResult::Abort => "abort",
            };
            let text = format!(" {result} {}/{}", marker.producer, marker.epoch);
            (text, Vec::new())
        }
    }
}
