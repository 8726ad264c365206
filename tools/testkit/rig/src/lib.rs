//! An in-process broker on a temporary directory, and native clients for it.
//!
//! This is separate from `millrace-testkit` because it depends on the engine.

#![allow(missing_docs, reason = "only tests use this crate")]
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::net::SocketAddr;
use std::num::NonZeroU8;
use std::path::Path;

use millrace_client::{
    Client, ConnectOptions, Consumer, ConsumerOptions, ConsumerRecord, LogId, OffsetSpec,
    PartitionId, Producer, ProducerOptions, ProducerRecord, Trust,
};
use millrace_engine::config::{Config, Cores, Layers, Listener};
use millrace_engine::{Broker, RunningBroker, StartError};
use millrace_net::tls::ServerIdentity;

/// A broker that stops when the test ends.
pub struct Rig {
    broker: Option<RunningBroker>,
    config: Config,
    _directory: tempfile::TempDir,
}

/// Returns a configuration on `directory` with two shards and free ports.
fn config(directory: &Path) -> Config {
    let mut config = Layers::default().build().unwrap().config;
    config.data_dir = directory.join("data");
    config.quic = "127.0.0.1:0".parse().unwrap();
    config.kafka = Listener(Some("127.0.0.1:0".parse().unwrap()));
    config.http = Listener(Some("127.0.0.1:0".parse().unwrap()));
    config.cores = Cores::Count(NonZeroU8::new(2).unwrap());
    config.shard_pinned = false;
    config
}

impl Rig {
    pub fn start() -> Self {
        Self::start_with(|_| {})
    }

    pub fn start_with(change: impl FnOnce(&mut Config)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut config = config(directory.path());
        change(&mut config);
        let broker = Some(start(&config));
        Self {
            broker,
            config,
            _directory: directory,
        }
    }

    pub fn broker(&self) -> &RunningBroker {
        self.broker.as_ref().unwrap()
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the configuration of the next start.
    pub fn config_mut(&mut self) -> &mut Config {
        &mut self.config
    }

    pub fn addr(&self) -> SocketAddr {
        self.broker().quic()
    }

    pub fn data_dir(&self) -> &Path {
        &self.config.data_dir
    }

    pub fn shut_down(&mut self) {
        self.broker.take().unwrap().shutdown().unwrap();
    }

    pub fn restart(&mut self) {
        self.broker = Some(start(&self.config));
    }

    /// Returns the error of a restart that is expected to fail.
    pub fn start_rejected(&self) -> StartError {
        Broker::start(self.config.clone()).unwrap_err()
    }

    pub fn options(&self) -> ConnectOptions {
        let identity = ServerIdentity::in_data_dir(self.data_dir()).unwrap();
        let fingerprint = identity.fingerprint().0;
        ConnectOptions::new(self.addr(), Trust::Fingerprint(fingerprint))
    }

    pub async fn client(&self) -> Client {
        Client::connect(self.options()).await.unwrap()
    }
}

fn start(config: &Config) -> RunningBroker {
    Broker::start(config.clone()).unwrap()
}

/// Produces values one by one and waits for all acknowledgements.
pub async fn produce(producer: &Producer, values: impl IntoIterator<Item = String>) {
    let mut deliveries = Vec::new();
    for value in values {
        deliveries.push(producer.send(ProducerRecord::new(value)).await.unwrap());
    }
    for delivery in deliveries {
        delivery.await.unwrap();
    }
}

/// Returns all records that are currently in a topic.
pub async fn consume_all(client: &Client, topic: &str) -> Vec<ConsumerRecord> {
    let options = ConsumerOptions::new(topic).from(OffsetSpec::Earliest);
    let mut consumer = client.consumer(options).await.unwrap();
    drain(&mut consumer).await
}

pub async fn drain(consumer: &mut Consumer) -> Vec<ConsumerRecord> {
    let mut records = Vec::new();
    while let Some(record) = consumer.next_before_end().await.unwrap() {
        records.push(record);
    }
    records
}

/// Returns the record values as text.
pub fn texts(records: &[ConsumerRecord]) -> Vec<String> {
    let text = |record: &ConsumerRecord| {
        String::from_utf8(record.value.as_ref().unwrap().to_vec()).unwrap()
    };
    records.iter().map(text).collect()
}

pub async fn producer(client: &Client, topic: &str) -> Producer {
    client.producer(ProducerOptions::new(topic)).await.unwrap()
}

/// The log of a topic's partition.
pub async fn log_of(client: &Client, topic: &str, partition: u32) -> LogId {
    let topic = client.topic(topic).await.unwrap().id;
    LogId {
        topic,
        partition: PartitionId(partition),
    }
}
