//! The producers and consumers of a sweep. A batch's timestamp follows from its round.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;

use bytes::Bytes;
use millrace_kafka::{FetchRequest, ProduceRequest};
use millrace_model::{BatchHeader, ErrorCode, Timestamp};
use millrace_runtime::simulated::Outcome;

use super::cluster::{Cluster, TIMEOUT, call, connect};
use crate::brokers::client::PRODUCE;
use crate::brokers::context::TOPIC;
use crate::brokers::fetched::{FETCH, next_batch};
use crate::brokers::nemesis::START_WALL_TIME;
use crate::brokers::requests;
use crate::brokers::topics::code_of;

/// The requests that a producer has in flight on a connection.
const IN_FLIGHT: usize = 5;

/// The limit of a Fetch, which most backlogs of a sweep exceed.
const FETCH_BYTES: i32 = 1 << 20;

const LIST_OFFSETS: i16 = 7;

impl Cluster {
    /// Writes one batch to each partition in each round. The clients take turns.
    pub(super) fn produce(&self, rounds: Range<usize>) {
        let (shape, leaders) = (self.shape, self.leaders());
        let mut shares = BTreeMap::<_, Vec<_>>::new();
        for round in rounds {
            let value = vec![b' '; shape.record_len];
            let batch = requests::batch(Some(b"key"), Some(&value), timestamp(round));
            for (partition, leader) in leaders.iter().enumerate() {
                let client = (round * shape.partitions + partition) % shape.clients;
                let share = shares.entry((*leader, client)).or_default();
                share.push((partition as i32, batch.clone()));
            }
        }
        // Batches of one partition would share their writes, which makes few partitions cheaper.
        let in_flight = IN_FLIGHT.min(shape.partitions);
        let start = |((leader, _), batches)| self.spawn(produce(leader, batches, in_flight));
        self.finish(&Vec::from_iter(shares.into_iter().map(start)));
    }

    /// Starts consumers of a standalone broker. They divide the partitions, or share them if there
    /// are too few.
    pub(super) fn start_consumers(&self, offsets: Range<usize>) -> Vec<Outcome<()>> {
        let (partitions, clients) = (self.shape.partitions, self.shape.clients);
        let start = |client| {
            let assigned = (client % partitions..partitions).step_by(clients);
            let positions = assigned
                .map(|it| (it as i32, offsets.start as u64))
                .collect();
            self.spawn(consume(
                self.client.brokers[0],
                positions,
                offsets.end as u64,
            ))
        };
        (0..clients).map(start).collect()
    }

    /// Checks that all partitions of a standalone broker have `offset` for the time of `round`, or
    /// as their end.
    pub(super) fn expect_offsets(&self, round: Option<usize>, offset: usize) {
        let time = round.map_or(-1, |it| timestamp(it).0);
        let request = requests::list_offsets(TOPIC, 0..self.shape.partitions as i32, -1, time);
        let response = self.call(LIST_OFFSETS, request);
        for partition in &response.topics[0].partitions {
            assert_eq!(partition.offset, offset as i64, "{partition:?}");
        }
    }
}

fn timestamp(round: usize) -> Timestamp {
    Timestamp(START_WALL_TIME.as_millis() as i64 - 100_000 + round as i64)
}

async fn produce(leader: SocketAddr, batches: Vec<(i32, Bytes)>, in_flight: usize) {
    let mut link = connect(leader).await;
    for step in 0..batches.len() + in_flight {
        if step >= in_flight {
            let response = link.receive::<ProduceRequest>(PRODUCE, TIMEOUT).await;
            assert_eq!(response.as_ref().map(code_of), Ok(ErrorCode::None));
        }
        if let Some((partition, batch)) = batches.get(step) {
            let request = ProduceRequest {
                timeout_ms: 30_000,
                ..requests::produce(TOPIC, [*partition], batch.clone())
            };
            let sent = link.send(PRODUCE, &request.into()).await;
            sent.expect("the broker reads");
        }
    }
}

/// Reads partitions up to `end` in a fetch session, or without one if the broker has none left.
async fn consume(broker: SocketAddr, mut positions: BTreeMap<i32, u64>, end: u64) {
    let (mut link, mut changed) = (connect(broker).await, BTreeSet::new());
    let (mut session_id, mut session_epoch) = (0, 0);
    let mut remaining: u64 = positions.values().map(|it| end - it).sum();
    while remaining > 0 {
        if session_id == 0 {
            (changed, session_epoch) = (positions.keys().copied().collect(), 0);
        }
        let requested = std::mem::take(&mut changed).into_iter();
        let offsets = requested.map(|it| (it, positions[&it].cast_signed()));
        let request = FetchRequest {
            session_id,
            session_epoch,
            max_wait_ms: 500,
            max_bytes: FETCH_BYTES,
            ..requests::fetch(TOPIC, offsets, FETCH_BYTES)
        };
        let response = call(&mut link, FETCH, request).await;
        assert_eq!(response.error_code, 0);
        (session_id, session_epoch) = (response.session_id, session_epoch + 1);
        for data in response.responses.into_iter().flat_map(|it| it.partitions) {
            assert_eq!(data.error_code, 0);
            let mut rest = data.records.into_bytes();
            while let Some(batch) = next_batch(&mut rest) {
                let position = positions.entry(data.partition_index).or_default();
                let header = BatchHeader::parse(&batch).expect("the batch is valid");
                assert_eq!(header.base_offset.0, *position);
                (*position, remaining) = (*position + 1, remaining - 1);
                changed.insert(data.partition_index);
            }
        }
    }
}
