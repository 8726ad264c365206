//! Measures the cost of transactions. A producer runs alternately with and without them, and a
//! single-record commit is compared with a durable record.
//!
//! Unlike the other modes, this one uses the Rust client's producers on both sides, so that the
//! runs of a pair differ only in transactions.

use std::fmt;
use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_client::{
    Client, ClientError, Producer, ProducerOptions, ProducerRecord, TransactionalOptions,
    TransactionalProducer,
};
use serde::Serialize;

use crate::BenchError;
use crate::measure::Latencies;
use crate::options::{Load, TransactionsOptions};
use crate::payload::Pool;
use crate::target::Target;

/// The fraction of a pair's time spent measuring single records.
const SINGLE_RECORD_FRACTION: f64 = 0.2;

/// Medians over all pairs. The ratios are medians of the per-pair ratios.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// Number of pairs.
    pub pairs: usize,
    /// How long a transaction is open.
    pub commit_every_ms: f64,
    /// Committed value throughput, in MB/s.
    pub with_mb_per_s: f64,
    /// Value throughput without transactions, in MB/s.
    pub without_mb_per_s: f64,
    /// Throughput with transactions divided by throughput without.
    pub throughput_ratio: f64,
    /// Median commit latency of those transactions.
    pub commit_us: f64,
    /// Median commit latency of a transaction with one record that is already acknowledged.
    pub single_commit_us: f64,
    /// Median acknowledgement latency of a durable record without transactions.
    pub single_record_us: f64,
    /// Single-record commit latency divided by durable-record latency.
    pub latency_ratio: f64,
}

/// The results of one repetition.
#[derive(Clone, Copy, Debug)]
struct Pair {
    transactional: f64,
    plain: f64,
    commit: f64,
    single_commit: f64,
    single_record: f64,
}

/// Measures all pairs.
///
/// # Errors
/// The broker is unreachable, rejects a request or does not support transactions.
pub async fn run(options: &TransactionsOptions) -> Result<Report, BenchError> {
    let load = &options.load;
    let target = Target::open(load).await?;
    let topics = target.topics(load).await?;
    let client = target.client();
    let bench = Bench {
        client,
        topic: topics.first(),
        records: Records::new(load)?,
        load,
        commit_every: options.commit_every,
    };
    let measured = bench.pairs(options.pairs.get()).await;
    let deleted = target.delete(&topics).await;
    target.close().await?;
    let pairs = measured?;
    deleted?;
    Ok(Report::from_pairs(&pairs, options.commit_every))
}

/// Creates records from the payload pool.
pub(crate) struct Records {
    pool: Bytes,
    sizes: std::ops::RangeInclusive<usize>,
}

impl Records {
    pub(crate) fn new(load: &Load) -> Result<Self, BenchError> {
        Ok(Self {
            pool: Pool::new(load)?.into_bytes(),
            sizes: load.record_size.from..=load.record_size.to,
        })
    }

    pub(crate) fn next(&self) -> ProducerRecord {
        let len = fastrand::usize(self.sizes.clone());
        let from = fastrand::usize(0..=self.pool.len() - len);
        ProducerRecord::new(self.pool.slice(from..from + len))
    }
}

struct Bench<'a> {
    client: &'a Client,
    topic: &'a str,
    records: Records,
    load: &'a Load,
    commit_every: Duration,
}

impl Bench<'_> {
    async fn pairs(&self, number: usize) -> Result<Vec<Pair>, BenchError> {
        let options = producer_options(self.topic, self.load);
        let id = format!("{}-transactions", self.topic);
        let mut txn_options = TransactionalOptions::new(id);
        txn_options.records = options.clone();
        let mut txn_producer = self.client.transactional_producer(txn_options).await?;
        let plain_producer = self.client.producer(options).await?;
        let warm_up = self.load.warm_up() / 2;
        self.run_transactional(&mut txn_producer, warm_up).await?;
        self.run_plain(&plain_producer, warm_up).await?;

        let single = self.load.duration().mul_f64(SINGLE_RECORD_FRACTION / 2.0);
        let stream = self.load.duration() / 2 - single;
        let mut pairs = Vec::with_capacity(number);
        for _ in 0..number {
            let (with_rate, commits) = self.run_transactional(&mut txn_producer, stream).await?;
            let without_rate = self.run_plain(&plain_producer, stream).await?;
            pairs.push(Pair {
                transactional: with_rate,
                plain: without_rate,
                commit: median(&commits),
                single_commit: median(&self.single_commits(&mut txn_producer, single).await?),
                single_record: median(&self.single_records(&plain_producer, single).await?),
            });
        }
        plain_producer.close().await;
        Ok(pairs)
    }

    /// Returns the throughput in MB/s and the commit latencies.
    async fn run_transactional(
        &self,
        producer: &mut TransactionalProducer,
        time: Duration,
    ) -> Result<(f64, Latencies), BenchError> {
        let (started_at, mut bytes, mut commits) = (Instant::now(), 0, Latencies::default());
        while started_at.elapsed() < time {
            let opened_at = Instant::now();
            let mut transaction = producer.begin().await.map_err(ClientError::from)?;
            loop {
                let record = self.records.next();
                bytes += len(&record);
                transaction.send(self.topic, record).await?;
                if opened_at.elapsed() >= self.commit_every {
                    break;
                }
            }
            let sent_at = Instant::now();
            transaction.commit().await.map_err(ClientError::from)?;
            commits.record(sent_at.elapsed());
        }
        Ok((rate(bytes, started_at.elapsed()), commits))
    }

    async fn run_plain(&self, producer: &Producer, time: Duration) -> Result<f64, BenchError> {
        let (started_at, mut bytes) = (Instant::now(), 0);
        while started_at.elapsed() < time {
            let record = self.records.next();
            bytes += len(&record);
            producer.send(record).await?;
        }
        producer.flush().await;
        Ok(rate(bytes, started_at.elapsed()))
    }

    async fn single_commits(
        &self,
        producer: &mut TransactionalProducer,
        time: Duration,
    ) -> Result<Latencies, BenchError> {
        let (started_at, mut commits) = (Instant::now(), Latencies::default());
        while started_at.elapsed() < time {
            let mut transaction = producer.begin().await.map_err(ClientError::from)?;
            transaction
                .send(self.topic, self.records.next())
                .await?
                .await?;
            let sent_at = Instant::now();
            transaction.commit().await.map_err(ClientError::from)?;
            commits.record(sent_at.elapsed());
        }
        Ok(commits)
    }

    async fn single_records(
        &self,
        producer: &Producer,
        time: Duration,
    ) -> Result<Latencies, BenchError> {
        let (started_at, mut records) = (Instant::now(), Latencies::default());
        while started_at.elapsed() < time {
            let sent = Instant::now();
            producer.send(self.records.next()).await?.await?;
            records.record(sent.elapsed());
        }
        Ok(records)
    }
}

pub(crate) fn producer_options(topic: &str, load: &Load) -> ProducerOptions {
    let mut options = ProducerOptions::new(topic);
    options.compression = load.compression.into();
    options.max_in_flight = load.in_flight();
    options.linger = load.linger.unwrap_or(options.linger);
    if let Some(bytes) = load.batch_bytes {
        options.batch_bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
    }
    options
}

fn len(record: &ProducerRecord) -> usize {
    record.value.as_ref().map_or(0, Bytes::len)
}

fn rate(bytes: usize, time: Duration) -> f64 {
    bytes as f64 / 1e6 / time.as_secs_f64()
}

/// Returns the median in microseconds.
fn median(latencies: &Latencies) -> f64 {
    latencies.quantile(0.5).as_secs_f64() * 1e6
}

impl Report {
    fn from_pairs(pairs: &[Pair], commit_every: Duration) -> Self {
        let median_of = |metric: &dyn Fn(&Pair) -> f64| {
            let mut values: Vec<f64> = pairs.iter().map(metric).collect();
            values.sort_by(f64::total_cmp);
            values[values.len() / 2]
        };
        Self {
            pairs: pairs.len(),
            commit_every_ms: commit_every.as_secs_f64() * 1e3,
            with_mb_per_s: median_of(&|pair| pair.transactional),
            without_mb_per_s: median_of(&|pair| pair.plain),
            throughput_ratio: median_of(&|pair| pair.transactional / pair.plain),
            commit_us: median_of(&|pair| pair.commit),
            single_commit_us: median_of(&|pair| pair.single_commit),
            single_record_us: median_of(&|pair| pair.single_record),
            latency_ratio: median_of(&|pair| pair.single_commit / pair.single_record),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "transactions, medians of {} pairs", self.pairs)?;
        writeln!(
            f,
            "  a commit every {} ms   {:.1} MB/s   without transactions {:.1} MB/s   ratio {:.2}   (a commit takes {:.0} us)",
            self.commit_every_ms,
            self.with_mb_per_s,
            self.without_mb_per_s,
            self.throughput_ratio,
            self.commit_us
        )?;
        writeln!(
            f,
            "  commit of one record   {:.0} us   a durable record {:.0} us   ratio {:.2}",
            self.single_commit_us, self.single_record_us, self.latency_ratio
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ratio_is_the_median_of_ratios_and_not_of_medians() {
        let pair = |transactional, plain| Pair {
            transactional,
            plain,
            commit: 1.0,
            single_commit: 2.0,
            single_record: 1.0,
        };
        let pairs = [pair(1.0, 2.0), pair(9.0, 10.0), pair(8.0, 8.0)];
        let report = Report::from_pairs(&pairs, Duration::from_millis(100));
        assert_eq!(report.with_mb_per_s, 8.0);
        assert_eq!(report.without_mb_per_s, 8.0);
        assert_eq!(report.throughput_ratio, 0.9);
        assert_eq!(report.latency_ratio, 2.0);
    }
}
