//! Stores and reads the positions of a consumer group and a share group in a [`Script`].

use millrace_kafka::Response;
use millrace_model::ErrorCode;

use crate::brokers::client::CoordinatorType;
use crate::brokers::committer::{OFFSET_COMMIT, OFFSET_FETCH};
use crate::brokers::context::TOPIC;
use crate::brokers::coordinator::Coordinator;
use crate::brokers::queues::admin;
use crate::brokers::requests;
use crate::brokers::tiering::Script;

const GROUP: &str = "consumers";
const SHARE_GROUP: &str = "workers";

impl Script {
    /// Commits the offset of the consumer group, and moves the share group there.
    pub fn store_positions(&self, offset: i64) {
        self.retry("the positions are stored", async move |client| {
            let mut coordinator = Coordinator::new(client, CoordinatorType::Group, GROUP);
            let request = requests::offset_commit(GROUP, TOPIC, [0], offset);
            let (_, code) = coordinator.call(OFFSET_COMMIT, request).await;
            assert_eq!(code, ErrorCode::None);
            admin::alter(client, 0, SHARE_GROUP, offset).await
        });
    }

    /// Returns the positions of both groups.
    #[must_use]
    pub fn positions(&self) -> [i64; 2] {
        let committed = self.committed_offset();
        let shared = self.retry("the share group is described", async |client| {
            admin::describe(client, 0, SHARE_GROUP).await
        });
        [committed, shared.start_offset]
    }

    /// Returns the position of the consumer group.
    #[must_use]
    pub fn committed_offset(&self) -> i64 {
        self.retry("the committed offset is read", async |client| {
            let mut coordinator = Coordinator::new(client, CoordinatorType::Group, GROUP);
            let request = requests::offset_fetch(GROUP, TOPIC, 1);
            let (Response::OffsetFetch(response), _) =
                coordinator.call(OFFSET_FETCH, request).await
            else {
                panic!("expected an OffsetFetch response");
            };
            Some(response.topics[0].partitions[0].committed_offset)
        })
    }
}
