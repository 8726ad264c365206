//! The task that keeps a consumer in its share group and finds the leaders of its partitions.

use std::collections::BTreeMap;
use std::time::Duration;

use millrace_model::{ErrorCode, GROUP_OFFSETS_TOPIC, LogId, PartitionId};
use millrace_wire::{JOIN_EPOCH, LEAVE_EPOCH, QueueOpen, QueueRequest, QueueResponse, Request};
use tokio::sync::{mpsc, oneshot};

use super::admin::{queue_response, unexpected};
use super::{Event, Routes};
use crate::group::call_coordinator;
use crate::{Client, ClientError};

/// Minimum time between two attempts; Kafka's `retry.backoff.ms`.
pub(super) const BACKOFF: Duration = Duration::from_millis(100);

/// Timeout of a metadata refresh, which must not delay heartbeats for long.
const METADATA_TIMEOUT: Duration = Duration::from_secs(3);

/// The handle of the task. Dropping it leaves the group.
#[derive(Debug)]
pub(super) struct Membership {
    refresh: mpsc::Sender<()>,
    leave_done: oneshot::Receiver<()>,
}

impl Membership {
    /// Joins the group and starts the task.
    pub(super) async fn join(
        client: &Client,
        identity: QueueOpen,
        topics: Vec<String>,
        events: mpsc::UnboundedSender<Event>,
    ) -> Result<Self, ClientError> {
        let mut member = Member {
            client: client.clone(),
            identity,
            topics,
            epoch: JOIN_EPOCH,
            interval: BACKOFF,
            assignment: Vec::new(),
        };
        let shared = client.shared();
        let deadline = shared.runtime.now() + shared.options.request_timeout;
        // The first assignment shows that the group has its start offsets, so that it will receive
        // the records that are produced after this call.
        loop {
            let is_expired = shared.runtime.now() >= deadline;
            match member.heartbeat().await {
                Ok(()) if is_expired || !member.assignment.is_empty() => break,
                Err(error) if is_expired || !error.is_retriable() => return Err(error),
                _ => shared.runtime.sleep(BACKOFF).await,
            }
        }
        let ((refresh, refreshes), (has_left, leave_done)) = (mpsc::channel(1), oneshot::channel());
        shared.runtime.spawn(async move {
            if let Err(error) = member.run(refreshes, &events).await {
                let _ = events.send(Event::MembershipFailed(error));
            }
            member.epoch = LEAVE_EPOCH;
            // If this fails, the session timeout removes the member.
            let _ = member.heartbeat().await;
            let _ = has_left.send(());
        });
        Ok(Self {
            refresh,
            leave_done,
        })
    }

    /// Looks up the assignment and the leaders again.
    pub(super) fn refresh_routes(&self) {
        // A full channel means that a refresh is pending.
        let _ = self.refresh.try_send(());
    }

    pub(super) async fn leave(self) {
        drop(self.refresh);
        let _ = self.leave_done.await;
    }
}

struct Member {
    client: Client,
    identity: QueueOpen,
    topics: Vec<String>,
    epoch: i32,
    interval: Duration,
    assignment: Vec<LogId>,
}

impl Member {
    /// Sends heartbeats until the handle is dropped.
    async fn run(
        &mut self,
        mut refreshes: mpsc::Receiver<()>,
        events: &mpsc::UnboundedSender<Event>,
    ) -> Result<(), ClientError> {
        let runtime = self.client.shared().runtime.clone();
        let mut reported = (Routes::new(), true);
        loop {
            let routes = self.routes();
            let routed: usize = routes.values().map(|logs| logs.len()).sum();
            let is_complete = routed == self.assignment.len();
            if !is_complete {
                self.interval = self.interval.min(crate::client::LEADER_CHECK_INTERVAL);
            }
            if (&routes, is_complete) != (&reported.0, reported.1) {
                reported = (routes.clone(), is_complete);
                let _ = events.send(Event::Routes {
                    routes,
                    is_complete,
                });
            }
            match runtime.timeout(self.interval, refreshes.recv()).await {
                Some(None) => return Ok(()),
                Some(Some(())) => runtime.sleep(BACKOFF).await,
                None => {}
            }
            let failure = match self.heartbeat().await {
                Err(error) if !error.is_retriable() => return Err(error),
                result => result.err(),
            };
            let mut topics: Vec<&str> = self.topics.iter().map(String::as_str).collect();
            topics.extend(failure.map(|_| GROUP_OFFSETS_TOPIC));
            // After a failure, the known leaders stay in use.
            runtime
                .timeout(METADATA_TIMEOUT, self.client.metadata(Some(&topics)))
                .await;
        }
    }

    async fn heartbeat(&mut self) -> Result<(), ClientError> {
        let request = Request::Queue(Box::new(QueueRequest::Heartbeat {
            group: self.identity.group.clone(),
            member: self.identity.member.clone(),
            epoch: self.epoch,
            topics: self.topics.clone(),
        }));
        self.interval = BACKOFF;
        let response = call_coordinator(&self.client, &self.identity.group, &request).await;
        let response = match queue_response(response) {
            Ok(QueueResponse::Heartbeat(response)) => response,
            Ok(other) => return Err(unexpected(other)),
            Err(error) if self.epoch != JOIN_EPOCH && is_removed(&error) => {
                self.epoch = JOIN_EPOCH;
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        self.epoch = response.epoch;
        self.interval = BACKOFF.max(Duration::from_millis(response.heartbeat_interval_ms.into()));
        if let Some(topics) = response.partitions {
            let logs = topics.iter().flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(|index| LogId {
                    topic: topic.id,
                    partition: PartitionId(*index),
                })
            });
            self.assignment = logs.collect();
        }
        Ok(())
    }

    fn routes(&self) -> Routes {
        let (cache, mut routes) = (self.client.shared().metadata_cache(), BTreeMap::new());
        for log in &self.assignment {
            if let Some(address) = cache.leader_address(*log) {
                routes
                    .entry(address.broker)
                    .or_insert_with(Vec::new)
                    .push(*log);
            }
        }
        routes
            .into_iter()
            .map(|(broker, logs)| (broker, logs.into()))
            .collect()
    }
}

/// Returns whether the coordinator no longer knows the member, which must join again.
fn is_removed(error: &ClientError) -> bool {
    matches!(
        error.code(),
        ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch | ErrorCode::GroupIdNotFound
    )
}
