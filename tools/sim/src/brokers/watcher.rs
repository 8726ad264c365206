//! Queries partition leaders for their end offsets.

use std::time::Duration;

use millrace_kafka::{
    ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest, OffsetForLeaderPartition,
    OffsetForLeaderTopic,
};
use millrace_runtime::{random, sleep};

use super::client::{Link, RESPONSE_TIMEOUT};
use super::context::ClientContext;
use super::requests;

const LIST_OFFSETS: i16 = 6;
const OFFSET_FOR_LEADER_EPOCH: i16 = 3;

/// The number of queries to a leader before the metadata is refreshed.
const QUERIES: u32 = 8;

/// The ListOffsets timestamp for the end offset.
const LATEST: i64 = -1;

/// The ListOffsets timestamp for the log start offset.
pub(super) const EARLIEST: i64 = -2;

/// A client that polls one partition's end offset and reports it to the ledger.
pub(super) struct Watcher {
    pub(super) context: ClientContext,
    pub(super) partition: i32,
}

impl Watcher {
    /// Polls forever.
    pub(super) async fn run(self) {
        loop {
            match self.connect_to_leader().await {
                // An error indicates a new leader, whose first moments matter most, so look for it
                // immediately.
                Some((link, epoch)) => drop(self.watch(link, epoch).await),
                None => self.pause().await,
            }
        }
    }

    async fn pause(&self) {
        let max_ms = if self.context.is_quiet.get() { 400 } else { 40 };
        sleep(Duration::from_millis(random() % max_ms)).await;
    }

    /// Finds the leader and pipelines two requests: for the start of its epoch and for the
    /// partition's end offset.
    async fn connect_to_leader(&self) -> Option<(Link, i32)> {
        let Self { context, partition } = self;
        let (mut link, epoch) = context.client.leader(context.topic, *partition).await?;
        context.ledger.record_leader_epoch(*partition, epoch);
        let start = self.start_of(epoch).into();
        let end = requests::list_offsets(context.topic, [*partition], epoch, LATEST).into();
        link.send(OFFSET_FOR_LEADER_EPOCH, &start).await?;
        link.send(LIST_OFFSETS, &end).await?;
        let start = link
            .receive::<OffsetForLeaderEpochRequest>(OFFSET_FOR_LEADER_EPOCH, RESPONSE_TIMEOUT)
            .await
            .ok()?;
        let end = link.receive::<ListOffsetsRequest>(LIST_OFFSETS, RESPONSE_TIMEOUT);
        let end = offset_of(end.await.ok()?)?;
        self.check_end(epoch, end);
        let start = start.topics.first()?.partitions.first()?;
        if let (0, Ok(start)) = (start.error_code, u64::try_from(start.end_offset)) {
            context
                .ledger
                .check_epoch_start(*partition, epoch, start, end);
        }
        Some((link, epoch))
    }

    async fn watch(&self, mut link: Link, epoch: i32) -> Option<()> {
        for _ in 0..QUERIES {
            self.pause().await;
            let topic = self.context.topic;
            let end = offset_at(&mut link, topic, self.partition, epoch, LATEST).await?;
            self.check_end(epoch, end);
        }
        Some(())
    }

    fn check_end(&self, epoch: i32, end: u64) {
        self.context
            .ledger
            .check_end_offset(self.partition, epoch, end);
        self.context
            .ledger
            .check_end_monotonic(self.partition, epoch, end);
    }

    /// Builds a request for the end of the previous epoch, which is the start of `epoch`.
    fn start_of(&self, epoch: i32) -> OffsetForLeaderEpochRequest {
        OffsetForLeaderEpochRequest {
            replica_id: -1,
            topics: vec![OffsetForLeaderTopic {
                topic: self.context.topic.to_owned(),
                partitions: vec![OffsetForLeaderPartition {
                    partition: self.partition,
                    current_leader_epoch: epoch,
                    leader_epoch: epoch - 1,
                }],
            }],
        }
    }
}

/// Queries a partition's start or end offset from the leader of an epoch.
pub(super) async fn offset_at(
    link: &mut Link,
    topic: &str,
    partition: i32,
    epoch: i32,
    at: i64,
) -> Option<u64> {
    let request = requests::list_offsets(topic, [partition], epoch, at);
    offset_of(link.call(LIST_OFFSETS, request).await?)
}

fn offset_of(response: ListOffsetsResponse) -> Option<u64> {
    let partition_response = response.topics.first()?.partitions.first()?;
    (partition_response.error_code == 0).then_some(())?;
    Some(u64::try_from(partition_response.offset).unwrap_or(0))
}
