//! The broker under test, embedded or external, with the run's topics and the connections to their
//! partitions.

use std::num::NonZeroU8;
use std::time::Duration;

use millrace_client::{Acks, Client, ErrorCode, OffsetSpec};
use millrace_model::{LogId, Offset, PartitionId, TopicId};

use crate::broker_settings::{self, BrokerSettings};
use crate::embedded::{DIRECTORY_SETTINGS, Embedded};
use crate::endpoint::{Address, Endpoint};
use crate::follow::{self, FollowingFrames};
use crate::kafka::Cluster;
use crate::options::{AcksOption, Connections, Load, Setting, StartFrom};
use crate::payload::{BatchFactory, Pool, WireFormat};
use crate::stages::Probe;
use crate::transport::{Acknowledgements, BatchReceiver, BatchSender};
use crate::usage::{BrokerProcess, Meter};
use crate::{BenchError, protocols};

/// Timeout for a request after the run, in case the broker has died.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A broker and its clients.
pub(crate) struct Target {
    endpoint: Endpoint,
    broker: BrokerClients,
    embedded: Option<Embedded>,
    /// Reads the stages of a Millrace cluster that is loaded over the Kafka protocol.
    observer: Option<Client>,
    scratch: tempfile::TempDir,
}

/// The clients of a broker, by protocol.
enum BrokerClients {
    /// Independent native-protocol clients; at least one.
    Quic(Vec<Client>),
    /// A Kafka-protocol cluster.
    Kafka(Cluster),
}

/// The topics of one run.
#[derive(Clone, Debug)]
pub(crate) struct BenchTopics {
    topics: Vec<(String, TopicId)>,
    /// Partitions per topic, if the run created them.
    partitions: u32,
    /// Whether the run created the topics, and so may delete them.
    created_by_run: bool,
}

/// The index of a partition across all topics of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartitionIndex(pub(crate) usize);

impl BenchTopics {
    /// Returns all partitions.
    pub(crate) fn partition_indexes(&self) -> impl Iterator<Item = PartitionIndex> + use<> {
        (0..self.topics.len() * self.partitions as usize).map(PartitionIndex)
    }

    /// Returns the partitions of client `index` out of `clients`: one each, or round-robin if there
    /// are fewer clients.
    pub(crate) fn partitions_of(&self, index: usize, clients: usize) -> Vec<PartitionIndex> {
        let partitions = self.partition_indexes().count();
        match clients >= partitions {
            true => vec![PartitionIndex(index % partitions)],
            false => (index..partitions)
                .step_by(clients)
                .map(PartitionIndex)
                .collect(),
        }
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.topics.iter().map(|(name, _)| name.as_str())
    }

    /// Returns the name of the first topic.
    pub(crate) fn first(&self) -> &str {
        &self.topics[0].0
    }

    fn partition(&self, partition_index: PartitionIndex) -> PartitionId {
        // Topics are interleaved, so that a few clients reach many topics.
        let partition = partition_index.0 / self.topics.len();
        PartitionId(u32::try_from(partition).expect("the index is below the partition count"))
    }

    fn name(&self, partition_index: PartitionIndex) -> &str {
        &self.topics[partition_index.0 % self.topics.len()].0
    }

    fn log(&self, partition_index: PartitionIndex) -> LogId {
        LogId {
            topic: self.topics[partition_index.0 % self.topics.len()].1,
            partition: self.partition(partition_index),
        }
    }
}

/// Identifies a client of the run, to select its connection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ClientRole {
    /// The producer with this index.
    Producer(usize),
    /// The consumer with this index.
    Consumer(usize),
}

impl ClientRole {
    /// Returns the index among all clients.
    fn number(self, load: &Load) -> usize {
        match self {
            Self::Producer(index) => index,
            Self::Consumer(index) => load.producers.get() + index,
        }
    }
}

impl Target {
    /// Starts or connects to the broker that `load` specifies, with the requested number of
    /// connections.
    ///
    /// # Errors
    /// The broker fails to start or is unreachable.
    pub(crate) async fn open(load: &Load) -> Result<Self, BenchError> {
        millrace_engine::checks::raise_limits();
        let scratch = scratch(load)?;
        let (endpoint, embedded) = match Address::for_load(load) {
            Some(address) => (
                Endpoint::new(&address, &load.access, scratch.path()).await?,
                None,
            ),
            None => {
                let broker = Embedded::start(load, scratch.path())?;
                (broker.endpoint(load)?, Some(broker))
            }
        };
        let observer = match &endpoint {
            Endpoint::Kafka(cluster) => protocols::observer(cluster, load, scratch.path()).await,
            Endpoint::Quic(_) => None,
        };
        Ok(Self {
            broker: BrokerClients::connect(&endpoint, load).await?,
            observer,
            endpoint,
            embedded,
            scratch,
        })
    }

    /// Restarts the embedded broker on its existing data, with empty caches.
    ///
    /// # Errors
    /// The broker is not embedded, does not stop cleanly or fails to start.
    pub(crate) async fn restart(&mut self, load: &Load) -> Result<(), BenchError> {
        let Some(embedded) = self.embedded.take() else {
            let reason = "only an embedded broker can be restarted";
            return Err(BenchError::Options(reason.to_owned()));
        };
        if let BrokerClients::Quic(clients) = &mut self.broker {
            close_clients(std::mem::take(clients)).await;
        }
        embedded.stop()?;
        let embedded = Embedded::start(load, self.scratch.path())?;
        self.endpoint = embedded.endpoint(load)?;
        self.broker = BrokerClients::connect(&self.endpoint, load).await?;
        self.embedded = Some(embedded);
        Ok(())
    }

    /// Looks up the topics of `--topic`, or creates topics with random names.
    ///
    /// # Errors
    /// The broker rejects a topic.
    pub(crate) async fn topics(&self, load: &Load) -> Result<BenchTopics, BenchError> {
        let existing = &load.application.topic;
        let mut topics = BenchTopics {
            topics: Vec::new(),
            partitions: load.partitions.get(),
            created_by_run: existing.is_empty(),
        };
        for name in existing {
            let id = match &self.broker {
                BrokerClients::Quic(clients) => clients[0].topic(name).await?.id,
                BrokerClients::Kafka(cluster) => {
                    cluster.leaders(name).await.map(|_| TopicId::default())?
                }
            };
            topics.topics.push((name.clone(), id));
        }
        if topics.created_by_run
            && let Err(error) = self.create(load, &mut topics).await
        {
            // The first error is the one to report.
            let _ = self.delete(&topics).await;
            return Err(error);
        }
        Ok(topics)
    }

    async fn create(&self, load: &Load, topics: &mut BenchTopics) -> Result<(), BenchError> {
        let captured = load.application.captured.as_ref().map(|it| &it.topics);
        for index in 0..captured.map_or(load.topics.get() as usize, Vec::len) {
            let shape = captured.map(|topics| &topics[index]);
            let partitions = shape.map_or(load.partitions, |it| it.partitions).get();
            let replicas = load.replicas.or(shape.and_then(|it| it.replicas));
            let mut settings = load.topic_settings();
            for Setting { name, value } in shape.iter().flat_map(|it| &it.config) {
                if settings.iter().all(|(existing, _)| existing != name) {
                    settings.push((name, value));
                }
            }
            if crate::interrupt::is_signalled() {
                return Err(BenchError::Interrupted);
            }
            let name = format!("bench-{:016x}", fastrand::u64(..));
            let id = match &self.broker {
                BrokerClients::Quic(clients) => {
                    let replicas = replicas.map(NonZeroU8::get);
                    let client = &clients[0];
                    let created = client.create_replicated_topic(
                        &name,
                        Some(partitions),
                        replicas,
                        &settings,
                    );
                    created.await?
                }
                BrokerClients::Kafka(cluster) => {
                    cluster
                        .create_topic(&name, partitions, replicas, &settings)
                        .await?
                }
            };
            topics.topics.push((name, id));
        }
        if let BrokerClients::Kafka(_) = self.broker {
            // Waits for the leaders.
            self.offsets(topics, StartFrom::Tail).await?;
        }
        Ok(())
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Returns the start or end offsets, by topic and partition.
    pub(crate) async fn offsets(
        &self,
        topics: &BenchTopics,
        at: StartFrom,
    ) -> Result<Vec<Vec<u64>>, BenchError> {
        let mut topic_offsets = Vec::new();
        for name in topics.names() {
            topic_offsets.push(match &self.broker {
                BrokerClients::Kafka(cluster) => cluster.offsets(name, at).await?,
                BrokerClients::Quic(clients) => {
                    let (topic, mut offsets) = (clients[0].topic(name).await?, Vec::new());
                    for partition in (0..topic.partitions()).map(PartitionId) {
                        let log = LogId {
                            topic: topic.id,
                            partition,
                        };
                        offsets.push(clients[0].list_offset(log, at.into()).await?.offset.0);
                    }
                    offsets
                }
            });
        }
        Ok(topic_offsets)
    }

    /// Returns the ids of the live brokers.
    pub(crate) async fn brokers(&self) -> Result<Vec<i64>, BenchError> {
        Ok(match &self.broker {
            BrokerClients::Kafka(cluster) => cluster.brokers().await?,
            BrokerClients::Quic(clients) => {
                let brokers = clients[0].metadata(Some(&[])).await?.brokers.into_iter();
                brokers
                    .filter(|broker| broker.serves)
                    .map(|broker| broker.id.0.into())
                    .collect()
            }
        })
    }

    /// Returns the brokers' settings, if they report them in time.
    pub(crate) async fn settings(&self) -> Option<BrokerSettings> {
        let reading = async {
            match &self.broker {
                BrokerClients::Quic(clients) => broker_settings::over_quic(&clients[0]).await,
                BrokerClients::Kafka(cluster) => broker_settings::over_kafka(cluster).await,
            }
        };
        let mut settings = tokio::time::timeout(CLOSE_TIMEOUT, reading).await.ok()??;
        if self.embedded.is_some() {
            settings.retain(|name, _| !DIRECTORY_SETTINGS.contains(&name.as_str()));
        }
        Some(settings)
    }

    /// Deletes a group, if it exists.
    pub(crate) async fn delete_group(&self, group: &str) -> Result<(), BenchError> {
        match &self.broker {
            BrokerClients::Kafka(cluster) => Ok(cluster.delete_group(group).await?),
            BrokerClients::Quic(clients) => match clients[0].delete_group(group).await {
                Err(error) if error.code() != ErrorCode::GroupIdNotFound => Err(error.into()),
                _ => Ok(()),
            },
        }
    }

    /// Returns a usage meter for the named broker processes or the embedded broker.
    ///
    /// # Errors
    /// A process does not exist.
    pub(crate) fn meter(&self, load: &Load) -> Result<Meter, BenchError> {
        let process = match (&*load.broker_pid, &self.embedded) {
            ([], Some(_)) => BrokerProcess::This,
            ([], None) => BrokerProcess::Unknown,
            (pids, _) => BrokerProcess::Pids(pids.to_vec()),
        };
        Ok(Meter::new(process)?)
    }

    /// Returns a probe for the brokers' histograms and, in a ramp, for their bottlenecks.
    pub(crate) fn probe(&self, load: &Load) -> Probe {
        let client = match &self.broker {
            BrokerClients::Quic(clients) => clients.first().cloned(),
            BrokerClients::Kafka(_) => self.observer.clone(),
        };
        Probe {
            client,
            diagnoses: load.ramp.is_some(),
        }
    }

    /// Returns a native-protocol client.
    ///
    /// # Panics
    /// If the target uses the Kafka protocol.
    pub(crate) fn client(&self) -> &Client {
        match &self.broker {
            BrokerClients::Quic(clients) => &clients[0],
            BrokerClients::Kafka(_) => unreachable!("the options were checked"),
        }
    }

    /// Returns a batch builder for one producer and partition.
    pub(crate) fn batch_factory(
        &self,
        topics: &BenchTopics,
        partition_index: PartitionIndex,
        load: &Load,
        pool: &Pool,
        seed: u64,
    ) -> BatchFactory {
        let format = match self.broker {
            BrokerClients::Quic(_) => WireFormat::Frame(topics.log(partition_index)),
            BrokerClients::Kafka(_) => WireFormat::Bare,
        };
        BatchFactory::new(format, load, pool.clone(), seed)
    }

    /// Opens a producer's stream to a partition.
    ///
    /// # Errors
    /// The broker is unreachable or rejects the request.
    pub(crate) async fn producer(
        &self,
        topics: &BenchTopics,
        partition_index: PartitionIndex,
        role: ClientRole,
        load: &Load,
        acks: AcksOption,
    ) -> Result<(BatchSender, Acknowledgements), BenchError> {
        Ok(match &self.broker {
            BrokerClients::Quic(clients) => {
                let client = &clients[role.number(load) % clients.len()];
                let log = topics.log(partition_index);
                let (sender, acks) = follow::produce(client, log, acks.into()).await?;
                (BatchSender::Quic(sender), Acknowledgements::Quic(acks))
            }
            BrokerClients::Kafka(cluster) => {
                let partition = topics.partition(partition_index);
                let (sender, acks) = cluster
                    .producer(topics.name(partition_index), partition, acks)
                    .await?;
                (BatchSender::Kafka(sender), Acknowledgements::Kafka(acks))
            }
        })
    }

    /// Opens a consumer's stream from a partition.
    ///
    /// # Errors
    /// The broker is unreachable or rejects the request.
    pub(crate) async fn consumer(
        &self,
        topics: &BenchTopics,
        partition_index: PartitionIndex,
        role: ClientRole,
        load: &Load,
        from: StartFrom,
    ) -> Result<BatchReceiver, BenchError> {
        Ok(match &self.broker {
            BrokerClients::Quic(clients) => {
                let client = &clients[role.number(load) % clients.len()];
                let log = topics.log(partition_index);
                BatchReceiver::Quic(FollowingFrames::open(client, log, from.into()).await?)
            }
            BrokerClients::Kafka(cluster) => {
                let (name, partition) = (
                    topics.name(partition_index),
                    topics.partition(partition_index),
                );
                let position = match from {
                    StartFrom::Beginning => Offset::ZERO,
                    StartFrom::Tail => cluster.end_offset(name, partition).await?,
                };
                let fetches = cluster.consumer(name, partition, position, load.fetch());
                BatchReceiver::Kafka(fetches.await?)
            }
        })
    }

    /// Returns the offset after the last record visible to the partition's consumers.
    ///
    /// # Errors
    /// The broker is unreachable or rejects the request.
    pub(crate) async fn end_offset(
        &self,
        topics: &BenchTopics,
        partition_index: PartitionIndex,
    ) -> Result<Offset, BenchError> {
        Ok(match &self.broker {
            BrokerClients::Quic(clients) => {
                let end = clients[0].list_offset(topics.log(partition_index), OffsetSpec::Latest);
                end.await?.offset
            }
            BrokerClients::Kafka(cluster) => {
                let partition = topics.partition(partition_index);
                cluster
                    .end_offset(topics.name(partition_index), partition)
                    .await?
            }
        })
    }

    /// Deletes the topics if the run created them.
    ///
    /// # Errors
    /// The broker rejects the request or times out.
    pub(crate) async fn delete(&self, topics: &BenchTopics) -> Result<(), BenchError> {
        let names = topics.names().filter(|_| topics.created_by_run).collect();
        let deleted = crate::cleanup::delete_each(names, CLOSE_TIMEOUT, |name| async move {
            match &self.broker {
                BrokerClients::Quic(clients) => Ok(clients[0].delete_topic(name).await?),
                BrokerClients::Kafka(cluster) => Ok(cluster.delete_topic(name).await?),
            }
        });
        deleted.await.map_err(|(_, error)| error)
    }

    /// Closes the clients and stops the broker if it is embedded.
    ///
    /// # Errors
    /// The embedded broker does not stop cleanly.
    pub(crate) async fn close(self) -> Result<(), BenchError> {
        if let BrokerClients::Quic(clients) = self.broker {
            close_clients(clients).await;
        }
        close_clients(self.observer.into_iter().collect()).await;
        match self.embedded {
            Some(embedded) => embedded.stop(),
            None => Ok(()),
        }
    }
}

/// Closes the clients concurrently, because each waits briefly for its close to be sent.
async fn close_clients(clients: Vec<Client>) {
    let close_tasks: Vec<_> = clients
        .into_iter()
        .map(|client| tokio::spawn(client.close()))
        .collect();
    for close_task in close_tasks {
        // A task that panics has dropped its connections anyway.
        let _ = close_task.await;
    }
}

fn scratch(load: &Load) -> Result<tempfile::TempDir, BenchError> {
    let mut directory = tempfile::Builder::new();
    directory.prefix("millrace-bench.");
    match &load.data_dir {
        Some(parent) => directory.tempdir_in(parent).map_err(|error| {
            let parent = parent.display();
            BenchError::Options(format!("--data-dir: {parent}: {error}"))
        }),
        None => Ok(directory.tempdir()?),
    }
}

impl BrokerClients {
    async fn connect(endpoint: &Endpoint, load: &Load) -> Result<Self, BenchError> {
        let quic = match endpoint {
            Endpoint::Quic(quic) => quic,
            Endpoint::Kafka(cluster) => return Ok(Self::Kafka(cluster.clone())),
        };
        let client_count = load.producers.get() + load.consumers();
        let connection_count = match load.connections {
            None => 1,
            Some(Connections::Shared(number)) => number.min(client_count),
            Some(Connections::PerClient) => client_count,
        };
        let mut clients = Vec::with_capacity(connection_count);
        for _ in 0..connection_count {
            clients.push(quic.connect().await?);
        }
        Ok(Self::Quic(clients))
    }
}

impl From<StartFrom> for OffsetSpec {
    fn from(start: StartFrom) -> Self {
        match start {
            StartFrom::Beginning => Self::Earliest,
            StartFrom::Tail => Self::Latest,
        }
    }
}

impl From<AcksOption> for Acks {
    fn from(option: AcksOption) -> Self {
        match option {
            AcksOption::None => Self::None,
            AcksOption::Leader => Self::Leader,
            AcksOption::All => Self::All,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topics(topics: usize, partitions: u32) -> BenchTopics {
        let topic = |index| (format!("topic {index}"), TopicId([index; 16]));
        let topics = (0..u8::try_from(topics).unwrap()).map(topic).collect();
        BenchTopics {
            topics,
            partitions,
            created_by_run: true,
        }
    }

    #[test]
    fn clients_reach_every_partition_of_every_topic() {
        for (clients, topic_count, partitions) in
            [(1, 3, 5), (4, 3, 5), (15, 3, 5), (40, 3, 5), (7, 1, 1)]
        {
            let topics = topics(topic_count, partitions);
            let mut logs: Vec<LogId> = (0..clients)
                .flat_map(|index| topics.partitions_of(index, clients))
                .map(|partition_index| topics.log(partition_index))
                .collect();
            logs.sort();
            let log_count = logs.len();
            logs.dedup();
            assert_eq!(logs.len(), topic_count * partitions as usize);
            assert_eq!(
                log_count,
                logs.len().max(clients),
                "clients share no partition"
            );
        }
    }
}
