//! Pipelines commits of a group's offsets and reads back the committed offset.

use std::time::Duration;

use millrace_kafka::OffsetCommitRequest;
use millrace_model::ErrorCode;
use millrace_runtime::{random, sleep};

use super::client::{CoordinatorType, Link, RESPONSE_TIMEOUT, pause};
use super::context::{ClientContext, TOPIC};
use super::requests;

pub(super) const OFFSET_COMMIT: i16 = 7;
pub(super) const OFFSET_FETCH: i16 = 7;

/// The most commits in flight.
const MAX_PIPELINED: u64 = 4;

/// A client that commits increasing offsets and checks what the coordinator returns.
pub(super) struct Committer {
    pub(super) context: ClientContext,
    pub(super) group: String,
}

impl Committer {
    /// Commits until the quiet phase, then reads back the last committed offset.
    pub(super) async fn run(self) {
        let mut next = 0;
        loop {
            let client = &self.context.client;
            match client
                .coordinator(CoordinatorType::Group, &self.group)
                .await
            {
                Some(link) => {
                    if self.commit(link, &mut next).await {
                        return;
                    }
                }
                None => pause().await,
            }
        }
    }

    /// Commits on one connection. Returns whether the work is finished.
    async fn commit(&self, mut link: Link, next: &mut i64) -> bool {
        let ledger = &self.context.ledger;
        loop {
            let request = requests::offset_fetch(&self.group, TOPIC, 1);
            let Some(response) = link.call(OFFSET_FETCH, request).await else {
                return false;
            };
            let fetched = response
                .topics
                .first()
                .and_then(|topic| topic.partitions.first());
            if let (0, Some(fetched)) = (response.error_code, fetched)
                && fetched.error_code == 0
            {
                ledger.check_fetched_offset(&self.group, fetched.committed_offset);
                if self.context.is_quiet.get() {
                    return true;
                }
            } else {
                pause().await;
                return false;
            }
            if self.commit_pipelined(&mut link, next).await.is_none() {
                pause().await;
                return false;
            }
            sleep(Duration::from_millis(random() % 60)).await;
        }
    }

    /// Sends rising commits without waiting for their responses. After a failure, the next attempt
    /// continues with the last one.
    async fn commit_pipelined(&self, link: &mut Link, next: &mut i64) -> Option<()> {
        let ledger = &self.context.ledger;
        let offsets = *next..=*next + (random() % MAX_PIPELINED).cast_signed();
        *next = *offsets.end();
        for offset in offsets.clone() {
            ledger.record_commit(&self.group, offset, false);
            let request = requests::offset_commit(&self.group, TOPIC, [0], offset);
            link.send(OFFSET_COMMIT, &request.into()).await?;
        }
        let mut has_failed = false;
        for offset in offsets {
            let response = link.receive::<OffsetCommitRequest>(OFFSET_COMMIT, RESPONSE_TIMEOUT);
            match ErrorCode::from_i16(response.await.ok()?.topics[0].partitions[0].error_code) {
                ErrorCode::None => ledger.record_commit(&self.group, offset, true),
                _ => has_failed = true,
            }
        }
        (!has_failed).then(|| *next += 1)
    }
}
