//! Offset commits with the member's current epoch, and their retries.

use std::collections::BTreeSet;
use std::time::Duration;

use millrace_model::{ErrorCode, Offset};
use millrace_wire::{CommitOffset, GroupCommit, NO_EPOCH};
use tokio::sync::watch;

use super::GroupPartition;
use super::admin::{commit_offset, commit_offsets, commit_offsets_in};
use super::reader::Slot;
use crate::producer::TransactionState;
use crate::{Client, ClientError};

/// Delay before retrying a commit. It lets a heartbeat response with a newer epoch arrive.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Number of attempts for a commit that must not be lost.
const ATTEMPTS: u32 = 3;

/// Number of attempts for a transactional commit, whose failure aborts the transaction. The
/// previous transaction's markers may be waiting for a broker failover.
const ATTEMPTS_IN_TRANSACTION: u32 = 100;

/// The retry policy of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommitRetries {
    /// One attempt, because another commit will follow.
    Short,
    /// Several attempts, because the partitions are about to be reassigned.
    Long,
}

/// Commits offsets on behalf of a member.
#[derive(Clone, Debug)]
pub(super) struct Committer {
    pub(super) client: Client,
    pub(super) group: String,
    pub(super) member: String,
    pub(super) instance: Option<String>,
    /// The member epoch; `None` while not in the group.
    pub(super) epoch: watch::Receiver<Option<i32>>,
}

impl Committer {
    /// Commits these offsets. Returns the first error among them.
    pub(super) async fn commit(
        &self,
        offsets: &[CommitOffset],
        retries: CommitRetries,
    ) -> Result<(), ClientError> {
        let mut attempt = 1;
        loop {
            let error = match self.try_once(offsets).await {
                Ok(()) => return Ok(()),
                Err(error) => error,
            };
            let should_retry = error.is_retriable() || error.code() == ErrorCode::StaleMemberEpoch;
            if retries == CommitRetries::Short || !should_retry || attempt == ATTEMPTS {
                return Err(error);
            }
            attempt += 1;
            self.client.shared().runtime.sleep(RETRY_BACKOFF).await;
        }
    }

    /// Commits the last offsets of revoked partitions. The reason may be that their topic was
    /// recreated, which a member that is behind has not noticed, so the metadata is refreshed first.
    pub(super) async fn commit_revoked(
        &self,
        partitions: &[GroupPartition],
        mut offsets: Vec<CommitOffset>,
    ) -> Result<(), ClientError> {
        let names: BTreeSet<&str> = partitions.iter().map(|it| &*it.topic).collect();
        let names = Vec::from_iter(names);
        self.client.refresh_topics(&names).await;
        let recreated: BTreeSet<&str> = partitions
            .iter()
            .filter(|partition| is_recreated(&self.client, partition))
            .map(|partition| &*partition.topic)
            .collect();
        offsets.retain(|offset| !recreated.contains(&*offset.topic));
        match offsets.is_empty() {
            true => Ok(()),
            false => self.commit(&offsets, CommitRetries::Long).await,
        }
    }

    /// Commits these offsets in a transaction. After a failure the transaction can only be aborted.
    pub(super) async fn commit_in_transaction(
        &self,
        offsets: &[CommitOffset],
        transaction: &TransactionState,
    ) -> Result<(), ClientError> {
        transaction.mark_used();
        let attempt = async || {
            let commit = self.commit_of(offsets)?;
            let codes = commit_offsets_in(&self.client, transaction, commit).await?;
            all_committed(&codes, offsets)
        };
        let committed = retry_commit(&self.client, attempt).await;
        committed.inspect_err(|error| transaction.fail(error.clone()))
    }

    async fn try_once(&self, offsets: &[CommitOffset]) -> Result<(), ClientError> {
        let codes = commit_offsets(&self.client, self.commit_of(offsets)?).await?;
        all_committed(&codes, offsets)
    }

    fn commit_of(&self, offsets: &[CommitOffset]) -> Result<GroupCommit, ClientError> {
        let epoch = *self.epoch.borrow();
        let Some(epoch) = epoch else {
            return Err(ClientError::rejected(
                ErrorCode::UnknownMemberId,
                "the member was fenced and has not joined again",
            ));
        };
        Ok(GroupCommit {
            group: self.group.clone(),
            member: self.member.clone(),
            epoch,
            instance: self.instance.clone(),
            offsets: offsets.to_vec(),
        })
    }
}

/// Commits a group's offsets in a transaction without being a member. After a failure the
/// transaction can only be aborted.
pub(crate) async fn commit_as_non_member(
    client: &Client,
    group: &str,
    offsets: Vec<CommitOffset>,
    transaction: &TransactionState,
) -> Result<(), ClientError> {
    transaction.mark_used();
    let attempt = async || {
        let commit = GroupCommit {
            group: group.to_owned(),
            member: String::new(),
            epoch: NO_EPOCH,
            instance: None,
            offsets: offsets.clone(),
        };
        let codes = commit_offsets_in(client, transaction, commit).await?;
        all_committed(&codes, &offsets)
    };
    let committed = retry_commit(client, attempt).await;
    committed.inspect_err(|error| transaction.fail(error.clone()))
}

/// Retries a transactional commit while its error is retriable.
async fn retry_commit(
    client: &Client,
    commit: impl AsyncFn() -> Result<(), ClientError>,
) -> Result<(), ClientError> {
    for _ in 1..ATTEMPTS_IN_TRANSACTION {
        match commit().await {
            Err(error) if error.is_retriable() || error.code() == ErrorCode::StaleMemberEpoch => {
                client.shared().runtime.sleep(RETRY_BACKOFF).await;
            }
            done => return done,
        }
    }
    commit().await
}

/// Returns the error of the first offset that was not committed, if any.
fn all_committed(codes: &[ErrorCode], offsets: &[CommitOffset]) -> Result<(), ClientError> {
    let mut results = codes.iter().zip(offsets);
    match results.find(|(code, _)| **code != ErrorCode::None) {
        None => Ok(()),
        Some((&code, offset)) => Err(ClientError::Broker {
            code,
            message: format!(
                "the offset of partition {} of {} was not committed",
                offset.partition, offset.topic
            ),
        }),
    }
}

/// Returns whether the partition's topic has been deleted and created again. Commits name topics,
/// so an offset of the old topic would make the group skip records of the new one.
pub(super) fn is_recreated(client: &Client, partition: &GroupPartition) -> bool {
    let cache = client.shared().metadata_cache();
    cache.is_recreated(&partition.topic, partition.log.topic)
}

/// Returns the partition's processed offset as an offset to commit.
pub(super) fn processed_offset(slot: &Slot) -> CommitOffset {
    let partition = &slot.partition;
    commit_offset(&partition.topic, partition.log.partition.0, slot.processed)
}

/// Converts the application's offsets to offsets to commit.
pub(super) fn to_commit(offsets: &[(GroupPartition, Offset)]) -> Vec<CommitOffset> {
    let offset = |(partition, offset): &(GroupPartition, Offset)| {
        commit_offset(&partition.topic, partition.log.partition.0, *offset)
    };
    offsets.iter().map(offset).collect()
}
