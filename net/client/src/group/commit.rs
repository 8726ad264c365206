//! Commits of a member: under its present epoch, tried again while that may help.

use std::time::Duration;

use millrace_model::{ErrorCode, Offset};
use millrace_wire::{CommitOffset, GroupCommit, NO_EPOCH};
use tokio::sync::watch;

use super::GroupPartition;
use super::admin::{commit_offset, commit_offsets, commit_offsets_in};
use super::reader::Slot;
use crate::producer::Writer;
use crate::{Client, ClientError};

/// Wait before a commit is tried again. An epoch that has risen is known by then: its answer was on
/// the way.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// How often a commit that must not be lost is tried.
const ATTEMPTS: u32 = 3;

/// The same in a transaction, which is lost otherwise. The markers of the one before may be on their way to a broker that is to be
/// replaced first.
const ATTEMPTS_IN_TRANSACTION: u32 = 100;

/// How hard a commit is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommitRetries {
    /// Once: there is a next time.
    Short,
    /// A few times: the partitions are about to go to others.
    Long,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Committer {
    pub(super) client: Client,
    pub(super) group: String,
    pub(super) member: String,
    pub(super) instance: Option<String>,
    /// `None` while the member is none.
    pub(super) epoch: watch::Receiver<Option<i32>>,
}

impl Committer {
    /// Commits these offsets. Fails with the first of their errors.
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
            let again = error.is_retriable() || error.code() == ErrorCode::StaleMemberEpoch;
            if retries == CommitRetries::Short || !again || attempt == ATTEMPTS {
                return Err(error);
            }
            attempt += 1;
            self.client.shared().runtime.sleep(RETRY_BACKOFF).await;
        }
    }

    /// Commits these offsets as part of a transaction, which can only be aborted if that fails.
    pub(super) async fn commit_in_transaction(
        &self,
        offsets: &[CommitOffset],
        writer: &Writer,
    ) -> Result<(), ClientError> {
        writer.begin();
        let attempt = async || {
            let commit = self.commit_of(offsets)?;
            let codes = commit_offsets_in(&self.client, writer, commit).await?;
            all_committed(&codes, offsets)
        };
        let committed = patiently(&self.client, attempt).await;
        committed.inspect_err(|error| writer.fail(error.clone()))
    }

    async fn try_once(&self, offsets: &[CommitOffset]) -> Result<(), ClientError> {
        let codes = commit_offsets(&self.client, self.commit_of(offsets)?).await?;
        all_committed(&codes, offsets)
    }

    fn commit_of(&self, offsets: &[CommitOffset]) -> Result<GroupCommit, ClientError> {
        let epoch = *self.epoch.borrow();
        let Some(epoch) = epoch else {
            return Err(ClientError::refused(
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

/// Commits offsets of a group from outside of it, as part of a transaction, which can only be aborted if that fails.
pub(crate) async fn commit_from_outside(
    client: &Client,
    group: &str,
    offsets: Vec<CommitOffset>,
    writer: &Writer,
) -> Result<(), ClientError> {
    writer.begin();
    let attempt = async || {
        let commit = GroupCommit {
            group: group.to_owned(),
            member: String::new(),
            epoch: NO_EPOCH,
            instance: None,
            offsets: offsets.clone(),
        };
        let codes = commit_offsets_in(client, writer, commit).await?;
        all_committed(&codes, &offsets)
    };
    let committed = patiently(client, attempt).await;
    committed.inspect_err(|error| writer.fail(error.clone()))
}

/// Tries a commit in a transaction again while that may help.
async fn patiently(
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

/// That every offset is committed, or the first that is not.
fn all_committed(codes: &[ErrorCode], offsets: &[CommitOffset]) -> Result<(), ClientError> {
    let mut fates = codes.iter().zip(offsets);
    match fates.find(|(code, _)| **code != ErrorCode::None) {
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

/// What was processed of a partition.
pub(super) fn processed_of(slot: &Slot) -> CommitOffset {
    let partition = &slot.partition;
    commit_offset(&partition.topic, partition.log.partition.0, slot.processed)
}

/// What the application wants to be committed.
pub(super) fn to_commit(offsets: &[(GroupPartition, Offset)]) -> Vec<CommitOffset> {
    let offset = |(partition, offset): &(GroupPartition, Offset)| {
        commit_offset(&partition.topic, partition.log.partition.0, *offset)
    };
    offsets.iter().map(offset).collect()
}
