//! Admin requests for consumer groups.

use std::sync::Arc;
use std::time::Duration;

use millrace_model::{ErrorCode, GROUP_OFFSETS_TOPIC, LeaderEpoch, Offset};
use millrace_wire::{
    CommitOffset, CommittedOffset, DescribedGroup, GroupCommit, GroupOffset, GroupRequest,
    GroupResponse, ListedGroup, NO_EPOCH, QueueRequest, Request, Response, TopicPartitions,
    TransactionalCommit,
};

use crate::link::Link;
use crate::producer::TransactionState;
use crate::retry::RetryOn;
use crate::runtime::{Either, race};
use crate::{Client, ClientError, control};

impl Client {
    /// Lists the groups of all brokers, sorted by id. The listing is paged, so a group created or
    /// deleted concurrently may or may not appear.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn list_groups(&self) -> Result<Vec<ListedGroup>, ClientError> {
        let mut groups = self.list_on_all(groups_of).await?;
        groups.sort_unstable_by(|a: &ListedGroup, b| a.group.cmp(&b.group));
        // A group whose coordinator moved during the listing may appear twice.
        groups.dedup_by(|a, b| a.group == b.group);
        Ok(groups)
    }

    /// Describes a group and its members.
    ///
    /// # Errors
    /// `GROUP_ID_NOT_FOUND`.
    pub async fn describe_group(&self, group: &str) -> Result<DescribedGroup, ClientError> {
        let group = group.to_owned();
        match call(self, GroupRequest::Describe { group }).await? {
            GroupResponse::Described(group) => Ok(group),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns a group's committed offsets for these partitions, or for all partitions if `None`. A
    /// group that does not exist has no committed offsets.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn group_offsets(
        &self,
        group: &str,
        partitions: Option<Vec<TopicPartitions>>,
    ) -> Result<Vec<GroupOffset>, ClientError> {
        let group = group.to_owned();
        match call(self, GroupRequest::FetchOffsets { group, partitions }).await? {
            GroupResponse::Offsets(offsets) => Ok(offsets),
            other => Err(unexpected(&other)),
        }
    }

    /// Commits offsets without being a member, for example to rewind the group. Returns a code for
    /// each offset, in order: [`ErrorCode::None`] on success.
    ///
    /// # Errors
    /// `UNKNOWN_MEMBER_ID` while the group has members.
    pub async fn reset_group_offsets(
        &self,
        group: &str,
        offsets: Vec<CommitOffset>,
    ) -> Result<Vec<ErrorCode>, ClientError> {
        let commit = GroupCommit {
            group: group.to_owned(),
            member: String::new(),
            epoch: NO_EPOCH,
            instance: None,
            offsets,
        };
        commit_offsets(self, commit).await
    }

    /// Deletes an empty group and its offsets.
    ///
    /// # Errors
    /// `NON_EMPTY_GROUP`, `GROUP_ID_NOT_FOUND`.
    pub async fn delete_group(&self, group: &str) -> Result<(), ClientError> {
        let group = group.to_owned();
        match call(self, GroupRequest::Delete { group }).await? {
            GroupResponse::Done => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    /// Deletes a group's committed offsets for these partitions. Returns a code for each partition,
    /// in order: [`ErrorCode::None`] on success, `GROUP_SUBSCRIBED_TO_TOPIC` while members
    /// subscribe to the topic.
    ///
    /// # Errors
    /// `GROUP_ID_NOT_FOUND`.
    pub async fn delete_group_offsets(
        &self,
        group: &str,
        partitions: Vec<TopicPartitions>,
    ) -> Result<Vec<ErrorCode>, ClientError> {
        let group = group.to_owned();
        match call(self, GroupRequest::DeleteOffsets { group, partitions }).await? {
            GroupResponse::OffsetsDeleted(codes) => Ok(codes_of(&codes)),
            other => Err(unexpected(&other)),
        }
    }
}

/// Lists the groups of one broker, page by page.
async fn groups_of(link: Arc<Link>) -> Result<Vec<ListedGroup>, ClientError> {
    let mut merged: Vec<ListedGroup> = Vec::new();
    loop {
        let after = merged
            .last()
            .map_or_else(String::new, |last| last.group.clone());
        let request = Request::Group(Box::new(GroupRequest::ListAfter { after }));
        match group_response(control::request(&link, &request).await?)? {
            GroupResponse::ListedPart { groups, is_last } => {
                // Stop on an empty page, which would otherwise be requested forever.
                let is_last = is_last || groups.is_empty();
                merged.extend(groups);
                if is_last {
                    return Ok(merged);
                }
            }
            other => return Err(unexpected(&other)),
        }
    }
}

/// Builds an offset to commit, without metadata.
pub(super) fn commit_offset(topic: &str, partition: u32, offset: Offset) -> CommitOffset {
    let leader_epoch = None::<LeaderEpoch>;
    CommitOffset {
        topic: topic.to_owned(),
        partition,
        committed: CommittedOffset {
            offset,
            leader_epoch,
            metadata: String::new(),
        },
    }
}

/// Commits offsets and returns a code for each.
pub(super) async fn commit_offsets(
    client: &Client,
    commit: GroupCommit,
) -> Result<Vec<ErrorCode>, ClientError> {
    let count = commit.offsets.len();
    send_commit(client, GroupRequest::Commit(commit), count).await
}

/// Commits offsets that take effect when the transaction commits.
pub(super) async fn commit_offsets_in(
    client: &Client,
    transaction: &TransactionState,
    commit: GroupCommit,
) -> Result<Vec<ErrorCode>, ClientError> {
    let count = commit.offsets.len();
    let commit = TransactionalCommit {
        transactional_id: transaction.id().to_string(),
        producer: transaction.producer(),
        commit,
    };
    let request = GroupRequest::CommitInTransaction(Box::new(commit));
    send_commit(client, request, count).await
}

async fn send_commit(
    client: &Client,
    request: GroupRequest,
    count: usize,
) -> Result<Vec<ErrorCode>, ClientError> {
    match call(client, request).await? {
        GroupResponse::Committed(codes) if codes.len() == count => Ok(codes_of(&codes)),
        other => Err(unexpected(&other)),
    }
}

/// Sends a group request to its coordinator.
pub(super) async fn call(
    client: &Client,
    request: GroupRequest,
) -> Result<GroupResponse, ClientError> {
    let group = group_of(&request).to_owned();
    let request = Request::Group(Box::new(request));
    group_response(call_coordinator(client, &group, &request).await?)
}

/// Sends a request to the group's coordinator, retrying if the coordinator has moved.
pub(crate) async fn call_coordinator(
    client: &Client,
    group: &str,
    request: &Request,
) -> Result<Response, ClientError> {
    let is_heartbeat = match request {
        Request::Group(request) => matches!(**request, GroupRequest::Heartbeat(_)),
        Request::Queue(request) => matches!(**request, QueueRequest::Heartbeat { .. }),
        _ => false,
    };
    let client = match is_heartbeat {
        true => &client.with_retry_timeout(HEARTBEAT_RETRY_TIMEOUT),
        false => client,
    };
    let retries = client.retries(match control::is_idempotent(request) {
        true => RetryOn::Failover,
        false => RetryOn::NotCoordinator,
    });
    let no_retry_client = client.without_retries();
    loop {
        match call_once(&no_retry_client, group, request).await {
            Err(error) if retries.should_retry(&error) => {}
            result => return result,
        }
        // Treat a failed lookup as an unchanged coordinator.
        let _ = no_retry_client.metadata(Some(&[GROUP_OFFSETS_TOPIC])).await;
        retries.pause().await;
    }
}

/// This outlasts a leader election. The member then checks its session and sends a new heartbeat.
const HEARTBEAT_RETRY_TIMEOUT: Duration = Duration::from_secs(3);

/// Sends a request to the group's cached coordinator.
async fn call_once(
    client: &Client,
    group: &str,
    request: &Request,
) -> Result<Response, ClientError> {
    let cached_coordinator = |client: &Client| client.shared().metadata_cache().coordinator(group);
    if cached_coordinator(client).is_none() {
        client.metadata(Some(&[GROUP_OFFSETS_TOPIC])).await?;
    }
    // The broker that receives the first group request creates the offsets topic.
    let Some(log) = cached_coordinator(client) else {
        return client.request(request).await;
    };
    let link = client.link(log);
    let moved = || client.poll_leader(log, &link, || client.request_leader(log));
    let message = "the coordinator has moved";
    // Any request may be repeated while it has not been sent.
    match race(link.connection(), moved()).await {
        Either::Left(connection) => drop(connection?),
        Either::Right(()) => {
            let (code, message) = (ErrorCode::NotCoordinator, message.to_owned());
            return Err(ClientError::Broker { code, message });
        }
    }
    match race(control::request(&link, request), moved()).await {
        Either::Left(result) => result,
        Either::Right(()) => Err(link.remote().disconnected(message)),
    }
}

fn group_of(request: &GroupRequest) -> &str {
    match request {
        GroupRequest::Heartbeat(heartbeat) => &heartbeat.group,
        GroupRequest::Commit(commit) => &commit.group,
        GroupRequest::CommitInTransaction(commit) => &commit.commit.group,
        GroupRequest::FetchOffsets { group, .. }
        | GroupRequest::Describe { group }
        | GroupRequest::Delete { group }
        | GroupRequest::DeleteOffsets { group, .. } => group,
        GroupRequest::List | GroupRequest::ListAfter { .. } => "",
    }
}

fn group_response(response: Response) -> Result<GroupResponse, ClientError> {
    match response {
        Response::Group(response) => Ok(*response),
        other => Err(control::unexpected(other)),
    }
}

/// Returns the error for a response that does not match the request.
pub(super) fn unexpected(response: &GroupResponse) -> ClientError {
    control::unexpected(Response::Group(Box::new(response.clone())))
}

fn codes_of(codes: &[i16]) -> Vec<ErrorCode> {
    codes
        .iter()
        .map(|&code| ErrorCode::from_i16(code))
        .collect()
}
