//! Measures a queue: the members of one share group receive and accept numbered records.
//!
//! Without a rate, all records are produced first and the run measures how fast they are drained.
//! With a rate, it also measures the latency from each record's due time to its receipt.

use std::fmt;
use std::num::NonZeroU64;
use std::time::{Duration, Instant, SystemTime};

use millrace_client::{Client, ClientError, ProducerRecord, QueueConsumer, QueueOptions};
use serde::Serialize;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::BenchError;
use crate::measure::Latencies;
use crate::options::{QueueLoad, Setting};
use crate::target::Target;
use crate::transactions::{Records, producer_options};

/// Default number of records without a rate.
const BACKLOG: u64 = 100_000;

/// Maximum records of a run, which keeps a byte for each.
pub(crate) const MAX_RECORDS: u64 = 1 << 30;

/// A value starts with the number of its record.
pub(crate) const NUMBER_LEN: usize = size_of::<u64>();

/// A run fails after this long without progress. It exceeds the default lock duration.
const STALL_TIMEOUT: Duration = Duration::from_secs(45);

/// Maximum records whose produce result has not been checked.
const DELIVERY_WINDOW: usize = 1 << 16;

/// The results of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// Number of consumers.
    pub consumers: usize,
    /// Distinct records whose acceptance the broker confirmed.
    pub records: u64,
    /// Records that were accepted more than once, which is a fault.
    pub duplicates: u64,
    /// Accepted records per second.
    pub records_per_s: f64,
    /// The fraction of their time that the consumers spent in `--work`.
    pub utilization: f64,
    /// The broker's CPU time per record, unless it is unknown or the broker is embedded.
    pub broker_cpu_us_per_record: Option<f64>,
    /// Median latency from the due time to the receipt, with a rate.
    pub latency_p50_us: Option<f64>,
    /// The 99th percentile of that latency.
    pub latency_p99_us: Option<f64>,
}

/// The records of one fetch, once they are accepted.
struct Receipt {
    /// The number and receive time of each record.
    records: Vec<(u64, Instant)>,
    work: Duration,
}

impl QueueLoad {
    pub(crate) fn records(&self) -> u64 {
        let paced_count = self
            .load
            .rate()
            .map(|rate| (self.load.duration() * rate.get()).as_secs().max(1));
        self.load
            .count
            .map(NonZeroU64::get)
            .or(paced_count)
            .unwrap_or(BACKLOG)
    }

    /// Returns the time from the start until a record is sent, if there is a rate.
    fn send_time(&self, number: u64) -> Option<Duration> {
        self.load
            .rate()
            .map(|rate| Duration::from_secs(number) / rate.get())
    }
}

/// Runs the workload on a new topic and group, and deletes them.
///
/// # Errors
/// The broker is unreachable, rejects a request or stops delivering records.
pub async fn run(options: &QueueLoad) -> Result<Report, BenchError> {
    let mut load = options.load.clone();
    if let Some(delay) = options.delay {
        // The margin allows for a difference between the clocks.
        let setting = format!(
            "delivery.delay.max.ms={}",
            (delay + STALL_TIMEOUT).as_millis()
        );
        load.topic_config.push(
            setting
                .parse::<Setting>()
                .expect("the setting has a name and a value"),
        );
    }
    let target = Target::open(&load).await?;
    let topics = target.topics(&load).await?;
    let report = measure(&target, topics.first(), options).await;
    let deleted = target
        .delete_group(topics.first())
        .await
        .and(target.delete(&topics).await);
    target.close().await?;
    report.and_then(|report| deleted.map(|()| report))
}

async fn measure(target: &Target, topic: &str, options: &QueueLoad) -> Result<Report, BenchError> {
    let (client, is_paced) = (target.client(), options.load.rate().is_some());
    let mut queues = Vec::new();
    for _ in 0..options.load.consumers() {
        let member = QueueOptions::new(topic)
            .topic(topic)
            .max_records(options.max_records.get());
        queues.push(client.queue_consumer(member).await?);
    }
    if !is_paced {
        produce(client, topic, options, Instant::now()).await?;
    }
    let (meter, start) = (target.meter(&options.load)?, Instant::now());
    let metering = meter.start(start);
    let ((sender, receipts), (stop, stopped)) = (mpsc::unbounded_channel(), watch::channel(()));
    let mut workers = JoinSet::new();
    for mut queue in queues {
        let (sender, mut stopped, work) = (sender.clone(), stopped.clone(), options.work);
        workers.spawn(async move {
            tokio::select! {
                Err(error) = consume(&mut queue, work, &sender) => drop(sender.send(Err(error))),
                _ = stopped.changed() => {}
            }
            queue.close().await;
        });
    }
    let paced = async {
        match is_paced {
            true => produce(client, topic, options, start).await,
            false => Ok(()),
        }
    };
    let measured = tokio::try_join!(paced, count(receipts, options, start));
    let usage = metering.end().await;
    drop(stop);
    workers.join_all().await;
    let ((), mut report) = measured?;
    let broker = usage?.broker.filter(|it| !it.embedded);
    report.broker_cpu_us_per_record = broker.map(|it| it.cpu_seconds * 1e6 / report.records as f64);
    Ok(report)
}

async fn produce(
    client: &Client,
    topic: &str,
    options: &QueueLoad,
    start: Instant,
) -> Result<(), BenchError> {
    let wall_start = SystemTime::now() - start.elapsed();
    let (values, count) = (Records::new(&options.load)?, options.records());
    let producer = client
        .producer(producer_options(topic, &options.load))
        .await?;
    let mut deliveries = std::collections::VecDeque::new();
    for number in 0..count {
        let value = values.next().value.unwrap_or_default();
        let mut record =
            ProducerRecord::new([&number.to_be_bytes()[..], &value[NUMBER_LEN..]].concat());
        if let Some(time) = options.send_time(number) {
            if start.elapsed() < time {
                tokio::time::sleep_until((start + time).into()).await;
            }
            if let Some(delay) = options.delay {
                record = record.deliver_at(wall_start + time + delay);
            }
        }
        deliveries.push_back(producer.send(record).await?);
        let outstanding = if number + 1 < count {
            DELIVERY_WINDOW
        } else {
            0
        };
        for delivery in deliveries.drain(..deliveries.len().saturating_sub(outstanding)) {
            delivery.await?;
        }
    }
    Ok(())
}

/// Accepts records. The next fetch does not wait for the confirmations, as in Kafka's clients.
async fn consume(
    queue: &mut QueueConsumer,
    work: Duration,
    receipts: &mpsc::UnboundedSender<Result<Receipt, ClientError>>,
) -> Result<(), ClientError> {
    loop {
        let mut receipt = Receipt {
            records: Vec::new(),
            work: Duration::ZERO,
        };
        let (mut next, mut acknowledgements) = (Some(queue.receive().await?), Vec::new());
        while let Some(job) = next {
            let (received, value) = (
                Instant::now(),
                job.record.value.as_deref().unwrap_or_default(),
            );
            receipt.records.extend(
                value
                    .first_chunk()
                    .map(|it| (u64::from_be_bytes(*it), received)),
            );
            if !work.is_zero() {
                tokio::time::sleep(work).await;
                receipt.work += received.elapsed();
            }
            acknowledgements.push(job.accept());
            next = queue.try_receive()?;
        }
        let receipts = receipts.clone();
        tokio::spawn(async move {
            let mut confirmed = Ok(());
            for acknowledgement in acknowledgements {
                confirmed = confirmed.and(acknowledgement.await);
            }
            // The receiver is gone if the run has failed.
            let _ = receipts.send(confirmed.map(|()| receipt));
        });
    }
}

/// Collects receipts until every record has been accepted.
async fn count(
    mut receipts: mpsc::UnboundedReceiver<Result<Receipt, ClientError>>,
    options: &QueueLoad,
    start: Instant,
) -> Result<Report, BenchError> {
    let (total, delay) = (options.records(), options.delay.unwrap_or_default());
    let mut seen = vec![false; total as usize];
    let (mut records, mut duplicates, mut work, mut latencies) =
        (0, 0, Duration::ZERO, Latencies::default());
    let after = STALL_TIMEOUT + delay + options.work * options.max_records.get();
    while records < total {
        let receipt = tokio::time::timeout(after, receipts.recv())
            .await
            .ok()
            .flatten();
        let receipt = receipt.ok_or(ClientError::TimedOut {
            what: "the wait for the next record",
            after,
        })??;
        work += receipt.work;
        for (number, received) in receipt.records {
            match seen
                .get_mut(number as usize)
                .map(|it| std::mem::replace(it, true))
            {
                Some(false) => records += 1,
                _ => duplicates += 1,
            }
            if let Some(time) = options.send_time(number) {
                latencies.record(received.saturating_duration_since(start + time + delay));
            }
        }
    }
    let (seconds, consumers) = (
        start.elapsed().saturating_sub(delay).as_secs_f64(),
        options.load.consumers(),
    );
    let latency = |quantile| {
        (latencies.count() > 0).then(|| latencies.quantile(quantile).as_secs_f64() * 1e6)
    };
    Ok(Report {
        consumers,
        records,
        duplicates,
        records_per_s: records as f64 / seconds,
        utilization: work.as_secs_f64() / seconds / consumers as f64,
        broker_cpu_us_per_record: None,
        latency_p50_us: latency(0.5),
        latency_p99_us: latency(0.99),
    })
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "queue, {} consumers", self.consumers)?;
        writeln!(
            f,
            "  accepted     {} records, {:.0} per second, {} duplicates",
            self.records, self.records_per_s, self.duplicates
        )?;
        if self.utilization > 0.0 {
            writeln!(f, "  utilization  {:.0} %", self.utilization * 100.0)?;
        }
        if let Some((p50, p99)) = self.latency_p50_us.zip(self.latency_p99_us) {
            writeln!(
                f,
                "  latency      p50 {p50:.0} us, p99 {p99:.0} us after the due time"
            )?;
        }
        if let Some(cpu) = self.broker_cpu_us_per_record {
            writeln!(f, "  broker CPU   {cpu:.2} us per record")?;
        }
        Ok(())
    }
}
