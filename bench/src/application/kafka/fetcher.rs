//! Fetches a member's partitions, with an incremental fetch session (KIP-227) for each leader.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use millrace_kafka::{ApiKey, FetchPartition, FetchRequest, FetchTopic, PartitionData};
use millrace_model::{Decompressor, ErrorCode, RecordBatch};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::application::ledger::{Member, State};
use crate::application::plan::TopicPlan;
use crate::kafka::{BACKOFF, Cluster, KafkaError, batches, check_error_code};
use crate::options::StartFrom;
use crate::transport::BATCH_LIMIT;

/// Kafka's `fetch.max.bytes`.
const MAX_BYTES: i32 = 50 << 20;

/// Kafka's `max.poll.records`. An application that commits after each poll does so this often.
const MAX_POLL_RECORDS: u64 = 500;

/// The next offset of each assigned partition.
pub(super) type Positions = BTreeMap<i32, AtomicU64>;

/// The fetch loops of one assignment.
pub(super) struct Fetchers {
    fetcher: Fetcher,
    /// A loop that fails returns its partitions.
    loops: JoinSet<(Vec<i32>, KafkaError)>,
}

#[derive(Clone)]
struct Fetcher {
    cluster: Cluster,
    member: Member,
    positions: Arc<Positions>,
    /// Receives the partitions of each poll, if the member commits after them.
    polls: Option<mpsc::Sender<Vec<i32>>>,
}

impl Fetchers {
    pub(super) fn new(
        cluster: &Cluster,
        member: &Member,
        positions: &Arc<Positions>,
        polls: Option<mpsc::Sender<Vec<i32>>>,
    ) -> Self {
        let fetcher = Fetcher {
            cluster: cluster.clone(),
            member: member.clone(),
            positions: Arc::clone(positions),
            polls,
        };
        Self {
            fetcher,
            loops: JoinSet::new(),
        }
    }

    /// Fetches until an error cannot be retried. A failed leader does not interrupt the others.
    pub(super) async fn run(&mut self) -> Result<Infallible, KafkaError> {
        self.start(self.fetcher.positions.keys().copied().collect())
            .await?;
        while let Some(ended) = self.loops.join_next().await {
            let (partitions, error) = ended.expect("a fetch loop does not panic");
            match error {
                KafkaError::Rejected {
                    code: ErrorCode::OffsetOutOfRange,
                    ..
                } => self.fetcher.reset(&partitions).await?,
                error if !error.is_retriable() => return Err(error),
                _ => {}
            }
            tokio::time::sleep(BACKOFF).await;
            self.start(partitions).await?;
        }
        std::future::pending().await
    }

    /// Stops fetching, after which the positions are final.
    pub(super) async fn stop(&mut self) {
        self.loops.shutdown().await;
    }

    async fn start(&mut self, partitions: Vec<i32>) -> Result<(), KafkaError> {
        let leaders = match self.fetcher.cluster.leaders(self.fetcher.topic()).await {
            Err(error) if error.is_retriable() => Vec::new(),
            leaders => leaders?,
        };
        let mut by_leader = BTreeMap::<_, Vec<i32>>::new();
        for partition in partitions {
            by_leader
                .entry(leaders.get(partition as usize).cloned().flatten())
                .or_default()
                .push(partition);
        }
        for (leader, partitions) in by_leader {
            let fetcher = self.fetcher.clone();
            self.loops.spawn(async move {
                let Err(error) = fetcher.fetch(leader, partitions.clone()).await;
                (partitions, error)
            });
        }
        Ok(())
    }
}

impl Fetcher {
    fn topic(&self) -> &str {
        &self
            .member
            .ledger
            .plan
            .topic_of_group(self.member.group())
            .name
    }

    async fn fetch(
        &self,
        leader: Option<Arc<str>>,
        mut partitions: Vec<i32>,
    ) -> Result<Infallible, KafkaError> {
        let mut connection = self
            .cluster
            .connect(&leader.ok_or(KafkaError::NoLeader)?)
            .await?;
        let mut scratch = Decompressor::new();
        let mut request = self.request(&partitions);
        loop {
            self.member
                .ledger
                .wait_until(|state| state != State::Paused)
                .await;
            let epoch = request.session_epoch;
            let response = connection.call(request).await?;
            check_error_code(ApiKey::Fetch, response.error_code, None)?;
            let (mut changed, mut records) = (Vec::new(), 0);
            for data in response
                .responses
                .into_iter()
                .flat_map(|topic| topic.partitions)
            {
                changed.push(data.partition_index);
                records += self.consume(data, &mut scratch)?;
            }
            if let Some(polls) = &self.polls {
                for _ in 0..records.div_ceil(MAX_POLL_RECORDS) {
                    // If the coordinator is that far behind, a later commit covers this poll.
                    let _ = polls.try_send(changed.clone());
                }
            }
            request = match response.session_id {
                0 => {
                    // Without a session, the broker serves the partitions in the request's order.
                    partitions.rotate_left(1);
                    self.request(&partitions)
                }
                session_id => FetchRequest {
                    session_id,
                    session_epoch: epoch.checked_add(1).unwrap_or(1),
                    ..self.request(&changed)
                },
            };
        }
    }

    /// Builds a request that opens a session.
    fn request(&self, partitions: &[i32]) -> FetchRequest {
        let plan = &self.member.ledger.plan;
        let fetch_partitions = partitions.iter().map(|partition| FetchPartition {
            partition: *partition,
            fetch_offset: self.positions[partition]
                .load(Ordering::Relaxed)
                .cast_signed(),
            partition_max_bytes: plan.fetch_bytes,
            ..Default::default()
        });
        let topic = FetchTopic {
            topic: self.topic().to_owned(),
            partitions: fetch_partitions.collect(),
            ..Default::default()
        };
        let TopicPlan {
            fetch, producers, ..
        } = plan.topic_of_group(self.member.group());
        FetchRequest {
            max_wait_ms: fetch.max_wait.as_millis() as i32,
            min_bytes: fetch.min_bytes as i32,
            max_bytes: MAX_BYTES,
            // The run aborts no transaction and ignores other producers, so nothing is filtered.
            isolation_level: producers.transaction.is_some().into(),
            session_epoch: 0,
            topics: if partitions.is_empty() {
                Vec::new()
            } else {
                vec![topic]
            },
            ..Default::default()
        }
    }

    /// Returns the number of records.
    fn consume(&self, data: PartitionData, scratch: &mut Decompressor) -> Result<u64, KafkaError> {
        let mut count = 0;
        check_error_code(ApiKey::Fetch, data.error_code, None)?;
        let position = self
            .positions
            .get(&data.partition_index)
            .ok_or(KafkaError::Protocol(
                "the response has an unknown partition",
            ))?;
        for batch in batches(data.records.into_bytes())? {
            let (partition, next) = (data.partition_index as usize, batch.next_offset().0);
            let from = position.fetch_max(next, Ordering::Relaxed);
            if batch.header.attributes.is_control() {
                self.member.record_position(partition, next);
                continue;
            }
            count += u64::from(batch.header.record_count);
            let (batch, mut result) = (RecordBatch::check(&batch.bytes)?, Ok(()));
            let records = batch
                .records(scratch, BATCH_LIMIT)?
                .map_while(|record| record.map_err(|error| result = Err(error)).ok());
            let values = records.map(|record| (record.offset.0, record.value.unwrap_or_default()));
            self.member.consume(
                partition,
                next,
                values.filter(|(offset, _)| *offset >= from),
            );
            result?;
        }
        Ok(count)
    }

    /// Moves positions back into their logs, after retention or truncation.
    async fn reset(&self, partitions: &[i32]) -> Result<(), KafkaError> {
        let starts = self
            .cluster
            .offsets(self.topic(), StartFrom::Beginning)
            .await?;
        let ends = self.cluster.offsets(self.topic(), StartFrom::Tail).await?;
        self.member
            .account()
            .results
            .error("Fetch: OFFSET_OUT_OF_RANGE; records were deleted or truncated");
        for partition in partitions {
            let (index, position) = (*partition as usize, &self.positions[partition]);
            position.fetch_min(ends.get(index).copied().unwrap_or(0), Ordering::Relaxed);
            position.fetch_max(starts.get(index).copied().unwrap_or(0), Ordering::Relaxed);
            self.member
                .record_position(index, position.load(Ordering::Relaxed));
        }
        Ok(())
    }
}
