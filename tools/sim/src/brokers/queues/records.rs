//! The producer of a queue, and the sequential readers of its topic and its dead letters.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use millrace_kafka::ProduceRequest;
use millrace_model::{
    BatchBuilder, BatchSpec, Compression, Decompressor, ErrorCode, Header, ProducerStamp,
    RecordBatch, Sequence, Timestamp,
};
use millrace_runtime::random;

use super::{DEAD_LETTERS, Queue, now_ms, sleep_ms};
use crate::brokers::client::{Client, Link, PRODUCE, pause, retry};
use crate::brokers::context::TOPIC;
use crate::brokers::fetched::{FETCH, FetchParams, IsolationLevel, next_batch, partition_of};
use crate::brokers::producer::Producer;
use crate::brokers::requests;
use crate::trace::Violation;

const MAX_DELAY_MS: u64 = 2_000;

/// The size of an occasional batch whose records are all due in the same millisecond.
const BURST: u64 = 100;

const FETCH_WAIT: Duration = Duration::from_millis(500);

/// A record whose value is its number, with those of its headers that are numbers.
pub(super) struct Record {
    pub(super) offset: u64,
    pub(super) number: usize,
    headers: BTreeMap<String, u64>,
}

pub(super) fn decode(mut batches: Bytes) -> Vec<Record> {
    let number = |bytes: Option<&[u8]>| std::str::from_utf8(bytes?).ok()?.parse::<u64>().ok();
    let (mut decoded, mut scratch) = (Vec::new(), Decompressor::new());
    while let Some(bytes) = next_batch(&mut batches) {
        let batch = RecordBatch::check(&bytes).expect("the broker returns valid batches");
        for record in batch
            .records(&mut scratch, 16 << 20)
            .expect("the batch can be decompressed")
        {
            let record = record.expect("the broker returns valid records");
            let headers = record.headers().filter_map(|it| {
                Some((
                    String::from_utf8_lossy(it.key).into_owned(),
                    number(it.value)?,
                ))
            });
            decoded.push(Record {
                offset: record.offset.0,
                number: number(record.value).expect("the value is a number") as usize,
                headers: headers.collect(),
            });
        }
    }
    decoded
}

/// Sends one batch at a time until the quiet phase. Some batches are sent again after a success.
pub(super) async fn produce(queue: Rc<Queue>) {
    let (context, partition) = (&queue.context, queue.partition);
    let producer = Producer {
        context: context.clone(),
        number: 0,
        partition,
        is_idempotent: true,
    };
    let (id, epoch) = producer.init_producer_id().await;
    let (mut link, mut base_sequence) = (None, Sequence(0));
    while !context.is_quiet.get() {
        let (numbers, batch) = build(
            &queue,
            ProducerStamp {
                id,
                epoch,
                base_sequence,
            },
        );
        base_sequence = base_sequence.plus(numbers.len() as u32);
        let request = requests::produce(context.topic, [partition], batch);
        for _ in 0..=u8::from(random().is_multiple_of(8)) {
            let base = retry(async || send(&queue, &mut link, &request).await).await;
            for (ticket, number) in (base..).zip(&numbers) {
                queue.note(queue.schedule.borrow_mut().check_ticket(*number, ticket));
            }
            sleep_ms(random() % 150).await;
        }
    }
}

/// Builds a batch that mixes both delay headers and records without one.
fn build(queue: &Queue, stamp: ProducerStamp) -> (Vec<usize>, Bytes) {
    let (mut builder, mut numbers, now) = (BatchBuilder::new(), Vec::new(), now_ms());
    let draw = || (random() % 3, random() % MAX_DELAY_MS);
    let burst = random().is_multiple_of(40).then(draw);
    for _ in 0..burst.map_or(1 + random() % 6, |_| BURST) {
        let (kind, delay) = burst.unwrap_or_else(draw);
        let header = match kind {
            0 if queue.has_delays => Some(("millrace-deliver-at", (now + delay).to_string())),
            1 if queue.has_delays => Some(("millrace-deliver-after", delay.to_string())),
            _ => None,
        };
        let number = queue
            .schedule
            .borrow_mut()
            .send(header.as_ref().map(|_| now + delay));
        let header = header.iter().map(|(key, value)| Header {
            key: key.as_bytes(),
            value: Some(value.as_bytes()),
        });
        // An old timestamp must not shorten the delay.
        let created = Timestamp((now - MAX_DELAY_MS).cast_signed());
        let added = builder.append(None, Some(number.to_string().as_bytes()), header, created);
        added.expect("a few records fit in a batch");
        numbers.push(number);
    }
    let spec = BatchSpec {
        compression: [Compression::None, Compression::Snappy][(random() % 2) as usize],
        producer: Some(stamp),
        level: None,
    };
    (
        numbers,
        builder.build(&spec).expect("there are records").into(),
    )
}

/// Returns the batch's base offset. The connection is kept only after a success.
async fn send(
    queue: &Queue,
    cached_link: &mut Option<Link>,
    request: &ProduceRequest,
) -> Option<u64> {
    let mut link = match cached_link.take() {
        Some(link) => link,
        None => queue.context.client.leader(TOPIC, queue.partition).await?.0,
    };
    let response = link.call(PRODUCE, request.clone()).await?;
    let outcome = &response.responses[0].partition_responses[0];
    let code = ErrorCode::from_i16(outcome.error_code);
    if code == ErrorCode::None {
        *cached_link = Some(link);
        return Some(outcome.base_offset.unsigned_abs());
    }
    if !code.is_retriable() {
        queue.note(Err(Violation(format!("the producer got {outcome:?}"))));
    }
    None
}

pub(super) async fn read(queue: Rc<Queue>) {
    let check = |record: Record| {
        let mut schedule = queue.schedule.borrow_mut();
        let ticket = match queue.has_delays {
            true => record.headers["millrace-ticket"],
            false => record.offset,
        };
        queue.note(schedule.check_received(record.number, record.offset, now_ms()));
        queue.note(schedule.check_ticket(record.number, ticket));
        queue.note(schedule.check_next(record.number, record.offset));
    };
    follow(&queue.context.client, TOPIC, queue.partition, check).await;
}

pub(super) async fn read_dead_letters(queues: Vec<Rc<Queue>>) {
    let check = |letter: Record| {
        let header = |name: &str| letter.headers[&format!("__dlq.errors.{name}")];
        let (queue, offset) = (&queues[header("partition") as usize], header("offset"));
        queue.note(
            queue
                .schedule
                .borrow_mut()
                .check_received(letter.number, offset, now_ms()),
        );
        let count = header("delivery.count") as i16;
        queue.note(queue.deliveries.borrow_mut().dead_letter(offset, count));
    };
    follow(&queues[0].context.client, DEAD_LETTERS, 0, check).await;
}

/// Passes each record of a partition to `check`, forever.
async fn follow(client: &Client, topic: &'static str, partition: i32, check: impl Fn(Record)) {
    let mut from = 0;
    loop {
        let (mut link, leader_epoch) = retry(async || client.leader(topic, partition).await).await;
        loop {
            let fetch = FetchParams {
                topic,
                partition,
                from,
                isolation_level: IsolationLevel::Uncommitted,
                leader_epoch,
                max_bytes: 1 << 20,
                wait: FETCH_WAIT,
            };
            let response = link.call_within(FETCH, fetch.request(), FETCH_WAIT).await;
            let Some(data) = response
                .and_then(partition_of)
                .filter(|it| it.error_code == 0)
            else {
                break;
            };
            for record in decode(data.records.into_bytes()) {
                from = record.offset + 1;
                check(record);
            }
        }
        pause().await;
    }
}
