//! The clients' record of commits. An acknowledged commit must not be lost, and a rejected commit
//! must not become visible.

use std::collections::BTreeMap;

use millrace_groups::{ClientOffset, DescribedOffset, Response, Ticket};
use millrace_model::{ErrorCode, Offset, TransactionResult};

use super::blobs::Partition;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CommitOutcome {
    /// The commit was sent and has no response.
    Unknown,
    Acknowledged,
    Rejected,
}

struct Commit {
    ticket: Ticket,
    offset: u64,
    /// Whether the commit takes effect only with its transaction. It is ordered by its staging
    /// time.
    is_staged: bool,
    outcome: CommitOutcome,
}

/// Commits by group and partition, in the order in which the coordinator received them.
#[derive(Default)]
pub(crate) struct Ledger {
    commits: BTreeMap<(String, Partition), Vec<Commit>>,
    /// Each commit has a unique offset, which identifies it.
    next_offset: u64,
    pub(crate) acknowledged: usize,
}

impl Ledger {
    pub(crate) const fn next_offset(&mut self) -> u64 {
        self.next_offset += 1;
        self.next_offset
    }

    pub(crate) fn record_sent(
        &mut self,
        group: &str,
        partition: &Partition,
        ticket: Ticket,
        offset: u64,
        is_staged: bool,
    ) {
        let key = (group.to_owned(), partition.clone());
        self.commits.entry(key).or_default().push(Commit {
            ticket,
            offset,
            is_staged,
            outcome: CommitOutcome::Unknown,
        });
    }

    pub(crate) fn handle_response(&mut self, ticket: Ticket, response: &Response) {
        let commits = self.commits.values_mut().flatten();
        let Some(commit) = commits.into_iter().find(|commit| commit.ticket == ticket) else {
            return;
        };
        commit.outcome = match response {
            Response::Committed(codes) if commit.is_staged && codes == &[ErrorCode::None] => {
                CommitOutcome::Unknown
            }
            Response::Committed(codes) if codes == &[ErrorCode::None] => {
                CommitOutcome::Acknowledged
            }
            // A failed write may still be in the log.
            Response::Failed(failure) if failure.code.is_retriable() => CommitOutcome::Unknown,
            _ => CommitOutcome::Rejected,
        };
        self.acknowledged += usize::from(commit.outcome == CommitOutcome::Acknowledged);
    }

    /// Records the end of the transaction in which this request staged an offset.
    pub(crate) fn end_transaction(&mut self, staged: Ticket, result: TransactionResult) {
        let commits = self.commits.values_mut().flatten();
        let commit = commits.into_iter().find(|commit| commit.ticket == staged);
        let Some(commit) = commit.filter(|commit| commit.outcome == CommitOutcome::Unknown) else {
            return;
        };
        commit.outcome = match result {
            TransactionResult::Commit => CommitOutcome::Acknowledged,
            TransactionResult::Abort => CommitOutcome::Rejected,
        };
        self.acknowledged += usize::from(commit.outcome == CommitOutcome::Acknowledged);
    }

    /// Checks the coordinator's committed offsets, and discards earlier commits.
    pub(crate) fn check(&mut self, group: &str, offsets: &[DescribedOffset]) {
        for ((_, partition), commits) in self.commits.iter_mut().filter(|((g, _), _)| g == group) {
            let fetched = offsets
                .iter()
                .find(|fetched| fetched.topic == partition.0 && fetched.partition == partition.1)
                .and_then(|fetched| fetched.committed.as_ref());
            let acknowledged = commits
                .iter()
                .rposition(|commit| commit.outcome == CommitOutcome::Acknowledged);
            let Some(fetched) = fetched else {
                assert_eq!(acknowledged, None, "{group} {partition:?} is lost");
                continue;
            };
            let at = commits
                .iter()
                .position(|commit| ClientOffset::from(Offset(commit.offset)) == fetched.offset);
            let at = at.expect("a committed offset was sent");
            assert_ne!(
                commits[at].outcome,
                CommitOutcome::Rejected,
                "{group} {partition:?}"
            );
            assert!(
                acknowledged.is_none_or(|acknowledged| at >= acknowledged),
                "{group} {partition:?} went back to {}",
                fetched.offset
            );
            commits.drain(..at);
        }
    }
}
