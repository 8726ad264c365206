//! Writers: ordinary clients that produce continuously and record in the ledger what they sent and
//! what was acknowledged. They are not notified when the broker is killed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use fastrand::Rng;
use millrace_client::{
    Client, ClientError, Compression, ConnectOptions, Delivery, Producer, ProducerOptions,
    ProducerRecord,
};
use millrace_model::PartitionId;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::ledger::{Ledger, MAX_VALUE_LEN, RECORD_ID_LEN, RecordId};

/// Maximum number of unacknowledged records per writer.
const MAX_OUTSTANDING: usize = 2_000;

/// Maximum number of records in one burst.
const MAX_BURST: usize = 25;

/// Maximum pause between bursts. The pauses limit the data to check and produce batches of all
/// sizes.
const MAX_PAUSE: Duration = Duration::from_millis(16);

/// Delivery timeout, far above any outage in the test. A failed record is therefore a bug in the
/// broker or the client.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The ledger, shared by the writers and the checks.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedLedger(Arc<Mutex<Ledger>>);

impl SharedLedger {
    /// Reads or writes the ledger.
    pub(super) fn with<T>(&self, access: impl FnOnce(&mut Ledger) -> T) -> T {
        // A writer that panicked has failed the test already.
        access(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns a copy of the current ledger.
    pub(super) fn snapshot(&self) -> Ledger {
        self.with(|ledger| ledger.clone())
    }
}

/// A topic that the writers write to.
#[derive(Clone, Debug)]
pub(super) struct WrittenTopic {
    /// The topic name.
    pub(super) name: String,
    /// The ledger index of partition 0. The other partitions follow it.
    pub(super) first_partition: usize,
    /// The number of partitions.
    pub(super) partitions: u32,
}

impl WrittenTopic {
    /// Returns the number of records sent to this topic.
    pub(super) fn records_in(&self, ledger: &Ledger) -> usize {
        let partitions = self.first_partition..self.first_partition + self.partitions as usize;
        let lanes = ledger
            .lanes
            .iter()
            .filter(|lane| partitions.contains(&lane.partition));
        lanes.map(|lane| lane.sent.len()).sum()
    }
}

/// Running writers.
#[derive(Debug)]
pub(super) struct Writers {
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<Result<(), ClientError>>>,
}

/// One writer's producer for one topic, and its lanes by partition.
struct Stream {
    producer: Producer,
    lanes: Vec<u32>,
}

struct Writer {
    streams: Vec<Stream>,
    ledger: SharedLedger,
    rng: Rng,
    stop: Arc<AtomicBool>,
}

impl Writers {
    /// Starts `count` writers, each with its own connection.
    pub(super) async fn start(
        count: usize,
        options: &ConnectOptions,
        topics: &[WrittenTopic],
        ledger: &SharedLedger,
        rng: &mut Rng,
    ) -> Result<Self, ClientError> {
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = Vec::new();
        for index in 0..count {
            let client = Client::connect(options.clone()).await?;
            let compression = Compression::ALL[index % Compression::ALL.len()];
            let mut streams = Vec::new();
            for topic in topics {
                streams.push(Stream::open(&client, topic, compression, ledger).await?);
            }
            let (ledger, stop) = (ledger.clone(), Arc::clone(&stop));
            tasks.push(tokio::spawn(
                Writer {
                    streams,
                    ledger,
                    rng: rng.fork(),
                    stop,
                }
                .run(),
            ));
        }
        Ok(Self { stop, tasks })
    }

    /// Checks that all writers are still running.
    ///
    /// # Errors
    /// A description of why a writer stopped.
    pub(super) async fn check_running(&mut self) -> Result<(), String> {
        let Some(ended) = self.tasks.iter_mut().find(|task| task.is_finished()) else {
            return Ok(());
        };
        Err(match ended.await {
            Ok(Err(error)) => format!("a writer failed: {error}"),
            Ok(Ok(())) => "a writer exited early".into(),
            Err(panic) => format!("a writer panicked: {panic}"),
        })
    }

    /// Stops the writers after their outstanding records are acknowledged.
    pub(super) async fn finish(self) -> Result<(), ClientError> {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            match task.await {
                Ok(outcome) => outcome?,
                Err(panic) => std::panic::resume_unwind(panic.into_panic()),
            }
        }
        Ok(())
    }
}

impl Stream {
    async fn open(
        client: &Client,
        topic: &WrittenTopic,
        compression: Compression,
        ledger: &SharedLedger,
    ) -> Result<Self, ClientError> {
        let mut options = ProducerOptions::new(&topic.name);
        options.compression = compression;
        options.delivery_timeout = DELIVERY_TIMEOUT;
        options.linger = Duration::from_millis(1);
        let producer = client.producer(options).await?;
        let partitions = topic.first_partition..topic.first_partition + topic.partitions as usize;
        let lanes = ledger.with(|ledger| {
            partitions
                .map(|partition| ledger.open_lane(partition))
                .collect()
        });
        Ok(Self { producer, lanes })
    }
}

impl Writer {
    async fn run(mut self) -> Result<(), ClientError> {
        let (sender, deliveries) = mpsc::channel(MAX_OUTSTANDING);
        let ack_task = tokio::spawn(record_acks(deliveries, self.ledger.clone()));
        let outcome = self.write(&sender).await;
        drop(sender);
        let acknowledged = match ack_task.await {
            Ok(acknowledged) => acknowledged,
            Err(panic) => std::panic::resume_unwind(panic.into_panic()),
        };
        acknowledged.and(outcome)
    }

    async fn write(
        &mut self,
        deliveries: &mpsc::Sender<(RecordId, Delivery)>,
    ) -> Result<(), ClientError> {
        let mut noise = vec![0; MAX_VALUE_LEN - RECORD_ID_LEN];
        while !self.stop.load(Ordering::Relaxed) {
            let stream = &self.streams[self.rng.usize(..self.streams.len())];
            let mut partition = self.rng.u32(..stream.lanes.len() as u32);
            for _ in 0..self.rng.usize(1..=MAX_BURST) {
                if stream.lanes.len() > MAX_BURST {
                    // With many partitions, spread each burst so that many are written
                    // concurrently.
                    partition = self.rng.u32(..stream.lanes.len() as u32);
                }
                self.rng.fill(&mut noise[..64]);
                // Mostly short values, with an occasional long one.
                let len = (self.rng.f64().powi(4) * noise.len() as f64) as usize;
                let (id, value) = self.ledger.with(|ledger| {
                    let id = ledger.next_id(stream.lanes[partition as usize]);
                    let value = id.value(&noise[..len]);
                    ledger.record_send(id, &value);
                    (id, value)
                });
                let record = ProducerRecord::new(value).to_partition(PartitionId(partition));
                let delivery = stream.producer.send(record).await?;
                if deliveries.send((id, delivery)).await.is_err() {
                    // The acknowledgement task has failed and reports the error.
                    return Ok(());
                }
            }
            tokio::time::sleep(MAX_PAUSE.mul_f64(self.rng.f64())).await;
        }
        for stream in &self.streams {
            stream.producer.flush().await;
        }
        Ok(())
    }
}

async fn record_acks(
    mut deliveries: mpsc::Receiver<(RecordId, Delivery)>,
    ledger: SharedLedger,
) -> Result<(), ClientError> {
    while let Some((id, delivery)) = deliveries.recv().await {
        let stored = delivery.await?;
        ledger.with(|ledger| ledger.record_ack(id, stored.offset));
    }
    Ok(())
}
