//! A producer that takes the topic with each record.

use std::collections::HashMap;
use std::sync::{Arc, PoisonError, RwLock};

use super::sender::Sender;
use super::topic_writer::{self, TopicWriter};
use super::{
    Delivery, ProducerOptions, ProducerRecord, RecordMetadata, TransactionState, Troubles,
};
use crate::{Client, ClientError};

/// A producer for any number of topics, which share its buffer and its streams. Otherwise it behaves
/// like a [`crate::Producer`].
///
/// ```no_run
/// # use millrace_client::{Client, ClientError, ProducerOptions, ProducerRecord};
/// # async fn send(client: Client) -> Result<(), ClientError> {
/// let producer = client.multi_topic_producer(ProducerOptions::default())?;
/// producer.send("orders", ProducerRecord::new("placed")).await?;
/// producer.send("payments", ProducerRecord::new("received")).await?;
/// producer.close().await;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct MultiTopicProducer {
    sender: Arc<Sender>,
    topics: RwLock<HashMap<String, Arc<TopicWriter>>>,
}

impl Client {
    /// Creates a producer that takes the topic with each record.
    ///
    /// # Errors
    /// [`ClientError::Options`], also if the options name a topic.
    pub fn multi_topic_producer(
        &self,
        options: ProducerOptions,
    ) -> Result<MultiTopicProducer, ClientError> {
        if !options.topic.is_empty() {
            return Err(ClientError::Options {
                name: "topic",
                reason: "must be empty, because each record is sent with its topic".to_owned(),
            });
        }
        MultiTopicProducer::new(self.clone(), options, None)
    }
}

impl MultiTopicProducer {
    pub(crate) fn new(
        client: Client,
        options: ProducerOptions,
        transaction: Option<Arc<TransactionState>>,
    ) -> Result<Self, ClientError> {
        Ok(Self {
            sender: Sender::new(client, options, transaction)?,
            topics: RwLock::default(),
        })
    }

    /// Queues a record and returns a future for its result. Waits while the producer's buffer is
    /// full, and for the metadata of a topic's first record.
    ///
    /// # Errors
    /// The errors of [`crate::Producer::send`], and `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn send(&self, topic: &str, record: ProducerRecord) -> Result<Delivery, ClientError> {
        let writer = match self.writer(topic) {
            Some(writer) => writer,
            None => Box::pin(self.open(topic)).await?,
        };
        writer.send(record).await
    }

    /// Calls [`Self::send`] and waits until the record is stored.
    ///
    /// # Errors
    /// The errors of [`Self::send`], and the error of the delivery.
    pub async fn deliver(
        &self,
        topic: &str,
        record: ProducerRecord,
    ) -> Result<RecordMetadata, ClientError> {
        self.send(topic, record).await?.await
    }

    /// See [`crate::Producer::flush`].
    pub async fn flush(&self) {
        topic_writer::flush(&self.sender, || self.writers()).await;
    }

    /// Calls [`Self::flush`] and drops the producer.
    pub async fn close(self) {
        self.flush().await;
    }

    /// See [`crate::Producer::troubles`].
    #[must_use]
    pub fn troubles(&self) -> Troubles {
        self.sender.reports.subscribe()
    }

    /// See [`crate::Producer::buffered_bytes`].
    #[must_use]
    pub fn buffered_bytes(&self) -> usize {
        self.sender.buffered_bytes()
    }

    /// Looks up a topic, unless it is known.
    pub(crate) async fn prepare(&self, topic: &str) -> Result<(), ClientError> {
        match self.writer(topic) {
            Some(_) => Ok(()),
            None => Box::pin(self.open(topic)).await.map(drop),
        }
    }

    /// Stops a transactional producer and discards its unsent records.
    pub(crate) fn abandon(self) {
        self.sender.abandon();
    }

    fn writer(&self, topic: &str) -> Option<Arc<TopicWriter>> {
        let topics = self.topics.read().unwrap_or_else(PoisonError::into_inner);
        topics.get(topic).cloned()
    }

    fn writers(&self) -> Vec<Arc<TopicWriter>> {
        let topics = self.topics.read().unwrap_or_else(PoisonError::into_inner);
        topics.values().cloned().collect()
    }

    async fn open(&self, topic: &str) -> Result<Arc<TopicWriter>, ClientError> {
        let writer = Arc::new(TopicWriter::open(&self.sender, topic).await?);
        let mut topics = self.topics.write().unwrap_or_else(PoisonError::into_inner);
        Ok(Arc::clone(topics.entry(topic.to_owned()).or_insert(writer)))
    }
}

impl Drop for MultiTopicProducer {
    fn drop(&mut self) {
        topic_writer::end(&self.writers());
    }
}
