//! A queue consumer that accepts, releases, rejects and abandons records.
//!
//! Share responses do not state the leader epoch. The consumer therefore verifies it with a
//! ListOffsets request on the same connection, before and after each step.

use std::rc::Rc;
use std::time::Duration;

use millrace_kafka::{
    AcknowledgementBatch, ShareAcknowledgeRequest, ShareFetchPartitionData, ShareFetchRequest,
    SharePartition, ShareTopic,
};
use millrace_runtime::random;

use super::deliveries::{Delivery, Verdict};
use super::records::decode;
use super::{GROUP, LOCK_MS, Queue, now_ms, sleep_ms};
use crate::brokers::client::{CoordinatorType, Link, pause, retry};
use crate::brokers::context::{ClientContext, TOPIC};
use crate::brokers::requests;
use crate::brokers::watcher::{EARLIEST, offset_at};
use crate::trace::Violation;

const HEARTBEAT: i16 = 1;
const SHARE_SESSION: i16 = 2;
const FETCH_WAIT: Duration = Duration::from_millis(500);

/// Joins the group until it has an assignment, which initializes its state. Leaders do not check
/// membership, so the consumers need no heartbeats.
pub(super) async fn join(context: ClientContext) {
    retry(async || {
        let mut link = context
            .client
            .coordinator(CoordinatorType::Group, GROUP)
            .await?;
        let request = requests::share_heartbeat(GROUP, "first", TOPIC);
        let response = link.call(HEARTBEAT, request).await?;
        response.assignment?.topic_partitions.pop()
    })
    .await;
}

pub(super) async fn run(queue: Rc<Queue>) {
    loop {
        let (link, leader_epoch) =
            retry(async || queue.context.client.leader(TOPIC, queue.partition).await).await;
        let mut session = Session {
            queue: &queue,
            link,
            leader_epoch,
            member: random().to_string(),
            epoch: -1,
        };
        if session.verify_epoch().await.is_some() {
            while session.poll().await.is_some() {}
        }
        drop(session);
        pause().await;
    }
}

/// A share session with one leader. It ends at the first error.
struct Session<'a> {
    queue: &'a Queue,
    link: Link,
    leader_epoch: i32,
    member: String,
    /// The session epoch of the last request.
    epoch: i32,
}

impl Session<'_> {
    async fn poll(&mut self) -> Option<()> {
        let mut acquired = self.fetch().await?;
        if acquired.is_empty() {
            return Some(());
        }
        let outcome = self.process(&mut acquired).await;
        for (offset, delivery) in acquired {
            self.queue
                .note(self.queue.deliveries.borrow_mut().add(offset, delivery));
        }
        outcome
    }

    async fn fetch(&mut self) -> Option<Vec<(u64, Delivery)>> {
        self.epoch += 1;
        let request = ShareFetchRequest {
            group_id: Some(GROUP.to_owned()),
            member_id: Some(self.member.clone()),
            share_session_epoch: self.epoch,
            max_wait_ms: FETCH_WAIT.as_millis() as i32,
            min_bytes: 1,
            max_records: [2, 7, 50][(random() % 3) as usize],
            batch_size: 50,
            share_acquire_mode: (random() % 2) as i8,
            topics: self.topics(Vec::new()),
            ..Default::default()
        };
        let requested_ms = now_ms();
        let response = self
            .link
            .call_within(SHARE_SESSION, request, FETCH_WAIT)
            .await;
        let Some(mut response) = response else {
            self.queue.deliveries.borrow_mut().lose_fetch();
            return None;
        };
        let data = response
            .responses
            .pop()
            .and_then(|mut it| it.partitions.pop())
            .unwrap_or_default();
        tracing::debug!(at = now_ms(), to = %self.link.address(), self.queue.partition, response.error_code, data.error_code, ?data.acquired_records, "fetched");
        (response.error_code == 0 && data.error_code == 0)
            .then(|| self.deliveries(data, requested_ms))
    }

    fn deliveries(&self, data: ShareFetchPartitionData, requested_ms: u64) -> Vec<(u64, Delivery)> {
        let (records, mut acquired) = (decode(data.records.into_bytes()), Vec::new());
        for range in data.acquired_records {
            let delivery = Delivery {
                count: range.delivery_count,
                epoch: self.leader_epoch,
                requested_ms,
                received_ms: now_ms(),
                held_ms: None,
                verdict: None,
                confirmed_ms: None,
            };
            for offset in range.first_offset.unsigned_abs()..=range.last_offset.unsigned_abs() {
                self.queue
                    .note(match records.iter().find(|it| it.offset == offset) {
                        Some(record) => self.queue.schedule.borrow_mut().check_received(
                            record.number,
                            offset,
                            now_ms(),
                        ),
                        None => Err(Violation(format!(
                            "offset {offset} is acquired without its record"
                        ))),
                    });
                acquired.push((offset, delivery));
            }
        }
        acquired
    }

    async fn process(&mut self, acquired: &mut [(u64, Delivery)]) -> Option<()> {
        let context = &self.queue.context;
        let one_in = |count| !context.is_quiet.get() && random().is_multiple_of(count);
        sleep_ms(random() % if one_in(30) { 2 * LOCK_MS } else { 60 }).await;
        let held_ms = now_ms();
        self.verify_epoch().await?;
        let should_abandon = one_in(20);
        for (_, delivery) in &mut *acquired {
            delivery.held_ms = Some(held_ms);
            delivery.verdict = match random() % 10 {
                _ if should_abandon => None,
                0 => Some(Verdict::Reject),
                1 | 2 => Some(Verdict::Release),
                _ => Some(Verdict::Accept),
            };
        }
        self.acknowledge(acquired).await?;
        let confirmed_ms = now_ms();
        self.verify_epoch().await?;
        for (_, delivery) in acquired {
            delivery.confirmed_ms = Some(confirmed_ms);
        }
        if one_in(60) {
            context.fault_target.set(Some(self.link.address()));
        }
        Some(())
    }

    /// Sends the verdicts. Returns `None` if there are none or they are not confirmed.
    async fn acknowledge(&mut self, acquired: &[(u64, Delivery)]) -> Option<()> {
        let batches = acquired.iter().map(|(offset, delivery)| {
            Some(AcknowledgementBatch {
                first_offset: offset.cast_signed(),
                last_offset: offset.cast_signed(),
                acknowledge_types: vec![delivery.verdict? as i8],
            })
        });
        self.epoch += 1;
        let request = ShareAcknowledgeRequest {
            group_id: Some(GROUP.to_owned()),
            member_id: Some(self.member.clone()),
            share_session_epoch: self.epoch,
            is_renew_ack: false,
            topics: self.topics(batches.collect::<Option<_>>()?),
        };
        let response = self.link.call(SHARE_SESSION, request).await?;
        let code = response.responses.first()?.partitions.first()?.error_code;
        tracing::debug!(
            at = now_ms(),
            self.queue.partition,
            first = acquired[0].0,
            code,
            "acknowledged"
        );
        (code == 0).then_some(())
    }

    async fn verify_epoch(&mut self) -> Option<()> {
        let (partition, epoch) = (self.queue.partition, self.leader_epoch);
        offset_at(&mut self.link, TOPIC, partition, epoch, EARLIEST)
            .await
            .map(drop)
    }

    fn topics(&self, acknowledgement_batches: Vec<AcknowledgementBatch>) -> Vec<ShareTopic> {
        let partition = SharePartition {
            partition_index: self.queue.partition,
            acknowledgement_batches,
        };
        vec![ShareTopic {
            topic_id: self.queue.topic,
            partitions: vec![partition],
        }]
    }
}
