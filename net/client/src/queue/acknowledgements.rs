//! Combines a session's acknowledgements into requests, of which one is outstanding at a time.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use millrace_model::{ErrorCode, LogId};
use millrace_wire::{AcknowledgeType, MAX_QUEUE_ENTRIES, OffsetRange, QueueCommand, WireError};
use tokio::sync::oneshot;

use crate::ClientError;

/// An acknowledgement that the broker has not confirmed yet.
#[derive(Debug)]
pub(super) struct PendingAcknowledgement {
    pub(super) log: LogId,
    pub(super) offsets: OffsetRange,
    pub(super) kind: AcknowledgeType,
    pub(super) result: oneshot::Sender<Result<(), ClientError>>,
}

#[derive(Default)]
pub(super) struct Acknowledgements {
    unsent: VecDeque<PendingAcknowledgement>,
    /// The outstanding request, by partition.
    sent: Vec<Vec<PendingAcknowledgement>>,
    /// Halves of failed requests. One expired lock fails all ranges of its partition, so they are
    /// bisected until only its own acknowledgement fails.
    retries: Vec<Vec<PendingAcknowledgement>>,
}

impl Acknowledgements {
    pub(super) fn push(&mut self, acknowledgement: PendingAcknowledgement) {
        self.unsent.push_back(acknowledgement);
    }

    /// Returns the next request, unless one is outstanding.
    pub(super) fn next_request(&mut self) -> Option<QueueCommand> {
        if self.is_outstanding() {
            return None;
        }
        self.sent = match self.retries.pop() {
            Some(half) => vec![half],
            None => self.take_unsent(),
        };
        let partitions = self.sent.iter().map(|partition| {
            let runs =
                partition.chunk_by(|a, b| a.kind == b.kind && a.offsets.end == b.offsets.start);
            let ranges = runs.map(|run| {
                let end = run[run.len() - 1].offsets.end;
                (
                    OffsetRange {
                        end,
                        ..run[0].offsets
                    },
                    run[0].kind,
                )
            });
            (partition[0].log, ranges.collect())
        });
        self.is_outstanding()
            .then(|| QueueCommand::Acknowledge(partitions.collect()))
    }

    /// Completes the outstanding request with the error of each partition.
    pub(super) fn complete(&mut self, errors: Vec<Option<WireError>>) {
        for (mut partition, error) in self.sent.drain(..).zip(errors) {
            let error = error.map(ClientError::from);
            let code = error.as_ref().map(ClientError::code);
            if code == Some(ErrorCode::InvalidRecordState) && partition.len() > 1 {
                self.retries
                    .extend([partition.split_off(partition.len() / 2), partition]);
                continue;
            }
            for acknowledgement in partition {
                // The application need not wait for the result.
                let _ = acknowledgement
                    .result
                    .send(error.clone().map_or(Ok(()), Err));
            }
        }
    }

    /// Returns a partition of the outstanding request.
    pub(super) fn first_partition(&self) -> Option<LogId> {
        self.sent.first().map(|partition| partition[0].log)
    }

    pub(super) fn is_outstanding(&self) -> bool {
        !self.sent.is_empty()
    }

    /// Takes acknowledgements up to the second one for the same record, and sorts them.
    fn take_unsent(&mut self) -> Vec<Vec<PendingAcknowledgement>> {
        let mut partitions = BTreeMap::<_, BTreeMap<_, _>>::new();
        for _ in 0..MAX_QUEUE_ENTRIES {
            let Some(next) = self.unsent.pop_front() else {
                break;
            };
            let Entry::Vacant(entry) = partitions
                .entry(next.log)
                .or_default()
                .entry(next.offsets.start)
            else {
                self.unsent.push_front(next);
                break;
            };
            entry.insert(next);
        }
        partitions
            .into_values()
            .map(|it| it.into_values().collect())
            .collect()
    }
}
