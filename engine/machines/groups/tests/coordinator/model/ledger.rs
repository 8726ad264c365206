//! The clients' record of commits. An acknowledged commit must not be lost, and a rejected commit
//! must not become visible.

use std::collections::BTreeMap;

use millrace_groups::{DescribedOffset, Response, SaidOffset, Ticket};
use millrace_model::{ErrorCode, Offset, TransactionResult};

use super::blobs::Partition;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// The commit was sent and has no response.
    Unknown,
    Acknowledged,
    Refused,
}

struct Commit {
    ticket: Ticket,
    offset: u64,
    /// Whether the commit takes effect only with its transaction. It is ordered by its staging
    /// time.
    is_staged: bool,
    fate: Fate,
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

    pub(crate) fn sent(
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
            fate: Fate::Unknown,
        });
    }

    pub(crate) fn answered(&mut self, ticket: Ticket, response: &Response) {
        let all = self.commits.values_mut().flatten();
        let Some(commit) = all.into_iter().find(|commit| commit.ticket == ticket) else {
            return;
        };
        commit.fate = match response {
            Response::Committed(codes) if commit.is_staged && codes == &[ErrorCode::None] => {
                Fate::Unknown
            }
            Response::Committed(codes) if codes == &[ErrorCode::None] => Fate::Acknowledged,
            // A failed write may still be in the log.
            Response::Failed(failure) if failure.code.is_retriable() => Fate::Unknown,
            _ => Fate::Refused,
        };
        self.acknowledged += usize::from(commit.fate == Fate::Acknowledged);
    }

    /// Records the end of the transaction in which this request staged an offset.
    pub(crate) fn ended(&mut self, staged: Ticket, result: TransactionResult) {
        let all = self.commits.values_mut().flatten();
        let commit = all.into_iter().find(|commit| commit.ticket == staged);
        let Some(commit) = commit.filter(|commit| commit.fate == Fate::Unknown) else {
            return;
        };
        commit.fate = match result {
            TransactionResult::Commit => Fate::Acknowledged,
            TransactionResult::Abort => Fate::Refused,
        };
        self.acknowledged += usize::from(commit.fate == Fate::Acknowledged);
    }

    /// Checks the coordinator's committed offsets, and discards earlier commits.
    pub(crate) fn check(&mut self, group: &str, found: &[DescribedOffset]) {
        for ((_, partition), commits) in self.commits.iter_mut().filter(|((g, _), _)| g == group) {
            let said = found
                .iter()
                .find(|said| said.topic == partition.0 && said.partition == partition.1)
                .and_then(|said| said.committed.as_ref());
            let acknowledged = commits
                .iter()
                .rposition(|commit| commit.fate == Fate::Acknowledged);
            let Some(said) = said else {
                assert_eq!(acknowledged, None, "{group} {partition:?} is lost");
                continue;
            };
            let at = commits
                .iter()
                .position(|commit| SaidOffset::from(Offset(commit.offset)) == said.offset);
            let at = at.expect("what is committed was sent");
            assert_ne!(commits[at].fate, Fate::Refused, "{group} {partition:?}");
            assert!(
                acknowledged.is_none_or(|acknowledged| at >= acknowledged),
                "{group} {partition:?} went back to {}",
                said.offset
            );
            commits.drain(..at);
        }
    }
}
