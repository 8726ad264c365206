//! Consumers that tail every topic from its start across all kills. They must see every record once
//! and in order: no record is delivered that a crash can still remove, and a consumer resumes at
//! its position after a reconnect.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use millrace_client::{Client, ClientError};
use tokio::task::JoinHandle;

use super::checker::ReadRecord;
use super::reader::{check_topic, open};
use super::writers::{SharedLedger, WrittenTopic};

/// Timeout for the consumers to see the last records.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// Polling interval for their progress.
const CATCH_UP_POLL: Duration = Duration::from_millis(2);

/// The records of each partition of a topic.
type ReadRecords = Arc<Mutex<Vec<Vec<ReadRecord>>>>;

/// The running consumers, one per topic.
#[derive(Debug)]
pub(super) struct TailConsumers(Vec<TailConsumer>);

#[derive(Debug)]
struct TailConsumer {
    topic: WrittenTopic,
    records: ReadRecords,
    task: JoinHandle<Result<(), ClientError>>,
}

impl TailConsumers {
    /// Starts consuming these topics.
    pub(super) fn start(client: &Client, topics: &[WrittenTopic]) -> Self {
        Self(
            topics
                .iter()
                .map(|topic| TailConsumer::start(client.clone(), topic.clone()))
                .collect(),
        )
    }

    /// Waits until every record in the ledger has been seen, checks the records and stops.
    ///
    /// # Errors
    /// A description of the failure.
    pub(super) async fn finish(self, ledger: &SharedLedger) -> Result<(), String> {
        let ledger = ledger.snapshot();
        for mut consumer in self.0 {
            let sent = consumer.topic.records_in(&ledger);
            let records = consumer.wait_for(sent).await?;
            check_topic(&consumer.topic, &ledger, &ledger, &records)
                .map_err(|message| format!("in the records that the follower read, {message}"))?;
        }
        Ok(())
    }
}

impl TailConsumer {
    fn start(client: Client, topic: WrittenTopic) -> Self {
        let records = ReadRecords::new(Mutex::new(vec![Vec::new(); topic.partitions as usize]));
        let task = tokio::spawn(follow(client, topic.clone(), Arc::clone(&records)));
        Self {
            topic,
            records,
            task,
        }
    }

    /// Waits until `count` records have been seen, and returns them.
    async fn wait_for(&mut self, count: usize) -> Result<Vec<Vec<ReadRecord>>, String> {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        loop {
            let seen: usize = lock(&self.records).iter().map(Vec::len).sum();
            if seen >= count {
                self.task.abort();
                return Ok(std::mem::take(&mut *lock(&self.records)));
            }
            let name = &self.topic.name;
            if self.task.is_finished() {
                let reason = (&mut self.task).await;
                return Err(format!("the follower of {name} ended: {reason:?}"));
            }
            if Instant::now() > deadline {
                return Err(format!(
                    "the follower of {name} saw {seen} of {count} records"
                ));
            }
            tokio::time::sleep(CATCH_UP_POLL).await;
        }
    }
}

async fn follow(
    client: Client,
    topic: WrittenTopic,
    consumed: ReadRecords,
) -> Result<(), ClientError> {
    let mut consumer = open(&client, &topic).await?;
    loop {
        let record = consumer.next().await?;
        let value = record.value.as_deref().unwrap_or_default();
        lock(&consumed)[record.partition.0 as usize].push(ReadRecord::new(record.offset, value));
    }
}

fn lock(records: &ReadRecords) -> MutexGuard<'_, Vec<Vec<ReadRecord>>> {
    // A consumer that panicked has already failed the test.
    records.lock().unwrap_or_else(PoisonError::into_inner)
}
