//! A replica of a compacted topic is offline for longer than `delete.retention.ms` while keys that
//! it holds are deleted. Once it is back in sync, no replica may have a value for these keys.
//!
//! The broker leads one partition and follows two, so its replicas return both to leaders that have
//! seen them in the current epoch and to one that has not.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use millrace_model::{Decompressor, ErrorCode, RecordBatch};
use millrace_runtime::sleep;

use super::client::{Client, Link, PRODUCE, pause};
use super::faults::Fault;
use super::fetched::{FETCH, FetchParams, IsolationLevel, next_batch, partition_of};
use super::history::History;
use super::machine::{Machine, Termination};
use super::requests;
use super::topics::{code_of, create};
use crate::trace::{Violation, ensure};

const TOPIC: &str = "table";
const PARTITIONS: i32 = 3;

const SETTINGS: [(&str, &str); 5] = [
    ("min.insync.replicas", "2"),
    ("cleanup.policy", "compact"),
    ("segment.ms", "200"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("delete.retention.ms", "500"),
];

const DELETED: &[u8] = b"deleted";
const FILLER: &[u8] = b"filler";

/// The number of records after the tombstones. At one per 100 ms, this leaves time for several
/// compaction passes.
const FILLERS: u64 = 60;

/// The timeout for each step.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

impl History {
    /// Runs the scenario and returns the number of acknowledged records.
    pub(super) fn try_long_absence(
        &self,
        offline: &Machine,
        random: &mut fastrand::Rng,
    ) -> Result<u64, Violation> {
        self.step("the keys were not written", |client| async move {
            create(&client, TOPIC, PARTITIONS, 3, &SETTINGS).await;
            write(&client, DELETED, Some(b"a value")).await;
        })?;
        offline.terminate(&self.world, Termination::Kill, random);
        self.context.faults.borrow_mut().add(Fault::LongAbsence);
        self.step("the keys were not deleted", |client| async move {
            write(&client, DELETED, None).await;
            for _ in 0..FILLERS {
                write(&client, FILLER, Some(b"a value")).await;
                sleep(Duration::from_millis(100)).await;
            }
        })?;
        offline.start(&self.world);
        for machine in &self.machines {
            for partition in 0..PARTITIONS {
                let broker = machine.kafka();
                let keys =
                    self.step("a replica cannot be read", |_| live_keys(broker, partition))?;
                ensure!(
                    keys == [FILLER],
                    "partition {partition} on broker {} has the keys {keys:?}",
                    machine.id
                );
            }
        }
        Ok((FILLERS + 2) * PARTITIONS as u64)
    }

    fn step<T: 'static, F: Future<Output = T> + 'static>(
        &self,
        failure: &str,
        work: impl FnOnce(Client) -> F,
    ) -> Result<T, Violation> {
        let outcome = self.client(work(self.context.client.clone()));
        self.wait_for(&outcome, self.world.age() + STEP_TIMEOUT, failure)
    }
}

/// Writes one record to each partition.
async fn write(client: &Client, key: &[u8], value: Option<&[u8]>) {
    for partition in 0..PARTITIONS {
        let batch = requests::batch(Some(key), value, requests::timestamp());
        let request = requests::produce(TOPIC, [partition], batch);
        loop {
            if let Some((mut link, _)) = client.leader(TOPIC, partition).await
                && let Some(response) = link.call(PRODUCE, request.clone()).await
                && code_of(&response) == ErrorCode::None
            {
                break;
            }
            pause().await;
        }
    }
}

/// Returns the keys that have a value in one replica, waiting until it is in sync and can be read.
async fn live_keys(broker: SocketAddr, partition: i32) -> Vec<Bytes> {
    let (mut has_value, mut from) = (BTreeMap::new(), 0);
    while from < FILLERS + 2 {
        let Some(mut rest) = fetch(broker, partition, from).await else {
            pause().await;
            continue;
        };
        while let Some(bytes) = next_batch(&mut rest) {
            let batch = RecordBatch::check(&bytes).expect("the broker returns valid batches");
            from = batch.header().base_offset.0 + u64::from(batch.header().last_offset_delta) + 1;
            let mut scratch = Decompressor::new();
            for record in batch
                .records(&mut scratch, 1 << 20)
                .expect("the batches are not compressed")
            {
                let record = record.expect("the broker returns valid records");
                let key = Bytes::copy_from_slice(record.key.unwrap_or_default());
                has_value.insert(key, record.value.is_some());
            }
        }
    }
    has_value.retain(|_, has_value| *has_value);
    has_value.into_keys().collect()
}

async fn fetch(broker: SocketAddr, partition: i32, from: u64) -> Option<Bytes> {
    let query = FetchParams {
        topic: TOPIC,
        partition,
        from,
        isolation_level: IsolationLevel::Committed,
        leader_epoch: -1,
        max_bytes: 1 << 20,
        wait: Duration::from_millis(100),
    };
    let mut link = Link::connect(broker, "sim").await?;
    let data = partition_of(link.call(FETCH, query.request()).await?)?;
    (data.error_code == 0).then(|| data.records.into_bytes())
}
