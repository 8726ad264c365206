//! Counts what a broker reads from its device while a consumer reads a backlog.

use std::rc::Rc;
use std::time::Duration;

use millrace_kafka::FetchRequest;
use millrace_model::{BatchHeader, ErrorCode};

use super::client::{Client, Link, MAX_RESPONSE_TIME, PRODUCE, pause};
use super::fetched::next_batch;
use super::machine::{Machine, Termination};
use super::requests;
use super::scripted::ScriptedCluster;
use super::topics::{code_of, create, produce_filler, ready_leader};

/// An odd seed gives a machine no journal.
const SEED: u64 = 1;
const LIMIT: Duration = Duration::from_secs(600);
const TOPIC: &str = "backlog";
const FETCH: i16 = 12;

/// A topic that is not in memory, and a consumer with a fetch session.
#[derive(Clone, Copy, Debug)]
pub struct BacklogRead {
    /// The broker's shards.
    pub shards: u8,
    /// The value of `shard.cache.bytes`.
    pub cache_bytes: usize,
    /// The topic's partitions.
    pub partitions: usize,
    /// The batches in each partition.
    pub batches: usize,
    /// The size of the only record of each batch.
    pub record_len: usize,
    /// The consumer's `fetch.max.bytes`.
    pub max_bytes: i32,
    /// Its `max.partition.fetch.bytes`.
    pub partition_max_bytes: i32,
}

/// The totals for reading a whole backlog.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadTotals {
    /// Bytes read from the device.
    pub device_bytes: u64,
    /// Bytes of batches in responses.
    pub delivered_bytes: u64,
    /// The number of Fetch requests.
    pub fetches: u64,
    /// The most responses that had records of one partition before every partition had some.
    pub lead: u64,
}

impl BacklogRead {
    /// Writes the topic, restarts the broker and reads the topic.
    ///
    /// # Panics
    /// If a request fails, or a response is empty, exceeds its limits or skips a batch.
    #[must_use]
    pub fn measure(self) -> ReadTotals {
        let settings = format!("shard.cache.bytes = {}", self.cache_bytes);
        let cluster = ScriptedCluster::start(TOPIC, SEED, 1, self.shards, &settings);
        let (client, machine) = (&cluster.client, &cluster.machines[0]);
        cluster.complete_within(LIMIT, self.produce(client.clone()));
        machine.terminate(
            &cluster.world,
            Termination::Kill,
            &mut fastrand::Rng::with_seed(SEED),
        );
        machine.start(&cluster.world);
        cluster.complete_within(LIMIT, self.consume(client.clone(), Rc::clone(machine)))
    }

    async fn produce(self, client: Client) {
        let partitions = i32::try_from(self.partitions).expect("the count is valid");
        let settings = [("segment.bytes", "4194304")];
        create(&client, TOPIC, partitions, 1, &settings).await;
        // This writes one more batch to the first partition.
        let mut link = ready_leader(&client, TOPIC, 0).await;
        for partition in 0..partitions {
            let request = produce_filler(TOPIC, partition, self.record_len);
            for _ in 0..self.batches {
                let response = link.call(PRODUCE, request.clone()).await;
                assert_eq!(response.as_ref().map(code_of), Some(ErrorCode::None));
            }
        }
    }

    async fn consume(self, client: Client, machine: Rc<Machine>) -> ReadTotals {
        let mut ends = vec![self.batches as u64; self.partitions];
        ends[0] += 1;
        let mut link = self.recover(&client, &ends).await;
        machine.pace.delay_reads();
        machine.pace.take_read_bytes();
        let (mut positions, mut response_counts) = (vec![0; ends.len()], vec![0; ends.len()]);
        let (mut totals, mut session_id, mut session_epoch) = (ReadTotals::default(), 0, 0);
        while positions != ends {
            let request = FetchRequest {
                session_id,
                session_epoch,
                ..self.request(&positions)
            };
            let response = link.call_within(FETCH, request, MAX_RESPONSE_TIME).await;
            let response = response.expect("the broker responds");
            (session_id, session_epoch) = (response.session_id, session_epoch + 1);
            let mut response_len = 0;
            for data in response.responses.into_iter().flat_map(|it| it.partitions) {
                let index = data.partition_index.unsigned_abs() as usize;
                response_counts[index] += u64::from(!data.records.is_empty());
                let (mut rest, before) = (data.records.into_bytes(), response_len);
                while let Some(batch) = next_batch(&mut rest) {
                    let header = BatchHeader::parse(&batch).expect("the batch is valid");
                    assert_eq!(header.base_offset.0, positions[index]);
                    positions[index] += 1;
                    let len = i32::try_from(batch.len()).expect("the length is valid");
                    let limit = self.max_bytes.min(before + self.partition_max_bytes);
                    assert!(response_len == 0 || response_len + len <= limit, "{self:?}");
                    response_len += len;
                }
            }
            assert!(response_len > 0, "{self:?}");
            totals.delivered_bytes += u64::from(response_len.unsigned_abs());
            totals.fetches += 1;
            if response_counts.contains(&0) {
                totals.lead = response_counts.iter().copied().fold(0, u64::max);
            }
        }
        totals.device_bytes = machine.pace.take_read_bytes();
        totals
    }

    /// Returns a connection once all logs are open, so that their recovery is not counted.
    async fn recover(self, client: &Client, ends: &[u64]) -> Link {
        loop {
            if let Some(mut link) = client.connect_to_any().await
                && let Some(response) = link.call(FETCH, self.request(ends)).await
                && response.responses[0]
                    .partitions
                    .iter()
                    .all(|it| it.high_watermark > 0)
            {
                return link;
            }
            pause().await;
        }
    }

    fn request(self, positions: &[u64]) -> FetchRequest {
        let offsets = (0..).zip(positions.iter().map(|it| it.cast_signed()));
        FetchRequest {
            max_bytes: self.max_bytes,
            ..requests::fetch(TOPIC, offsets, self.partition_max_bytes)
        }
    }
}
