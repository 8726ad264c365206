//! Commits a group's offsets sequentially and reads back the committed offset.

use std::time::Duration;

use millrace_model::ErrorCode;
use millrace_runtime::{random, sleep};

use super::client::{CoordinatorType, Link, pause};
use super::context::{ClientContext, TOPIC};
use super::requests;

pub(super) const OFFSET_COMMIT: i16 = 7;
pub(super) const OFFSET_FETCH: i16 = 7;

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
            ledger.record_commit(&self.group, *next, false);
            let request = requests::offset_commit(&self.group, TOPIC, [0], *next);
            let Some(commit_response) = link.call(OFFSET_COMMIT, request).await else {
                return false;
            };
            match ErrorCode::from_i16(commit_response.topics[0].partitions[0].error_code) {
                ErrorCode::None => ledger.record_commit(&self.group, *next, true),
                _ => {
                    pause().await;
                    return false;
                }
            }
            *next += 1;
            sleep(Duration::from_millis(random() % 60)).await;
        }
    }
}
