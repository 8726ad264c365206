//! Admin requests for topics.

use millrace_model::{ErrorCode, LogId, Offset, PartitionId, TopicId};
use millrace_wire::{OffsetSpec, Request, Response, TopicDescription};

use crate::{Client, ClientError, FoundOffset, control};

impl Client {
    /// Creates a topic and returns its id. `partitions` defaults to the broker's `num.partitions`.
    /// Settings use Kafka's names.
    ///
    /// # Errors
    /// `TOPIC_ALREADY_EXISTS`, `INVALID_TOPIC_EXCEPTION`, `INVALID_PARTITIONS`, `INVALID_CONFIG`.
    pub async fn create_topic(
        &self,
        name: &str,
        partitions: Option<u32>,
        configs: &[(&str, &str)],
    ) -> Result<TopicId, ClientError> {
        self.create_replicated_topic(name, partitions, None, configs)
            .await
    }

    /// Like [`Self::create_topic`], with a replication factor. It defaults to the broker's
    /// `default.replication.factor`.
    ///
    /// # Errors
    /// The errors of [`Self::create_topic`], and `INVALID_REPLICATION_FACTOR`.
    pub async fn create_replicated_topic(
        &self,
        name: &str,
        partitions: Option<u32>,
        replication: Option<u8>,
        configs: &[(&str, &str)],
    ) -> Result<TopicId, ClientError> {
        let name = name.to_owned();
        let configs = configs
            .iter()
            .map(|(key, value)| (str::to_owned(key), str::to_owned(value)))
            .collect();
        match self
            .request(&Request::CreateTopic {
                name,
                partitions,
                replication,
                configs,
            })
            .await?
        {
            Response::TopicCreated(id) => Ok(id),
            other => Err(control::unexpected(other)),
        }
    }

    /// Deletes a topic and its data.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn delete_topic(&self, name: &str) -> Result<(), ClientError> {
        self.request_done(&Request::DeleteTopic {
            name: name.to_owned(),
        })
        .await
    }

    /// Changes a topic's settings or increases its partition count. A value of `None` resets a
    /// setting to the broker's default.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION`, `INVALID_PARTITIONS`, `INVALID_CONFIG`.
    pub async fn alter_topic(
        &self,
        name: &str,
        partitions: Option<u32>,
        configs: &[(&str, Option<&str>)],
    ) -> Result<(), ClientError> {
        let name = name.to_owned();
        let configs = configs
            .iter()
            .map(|(key, value)| (str::to_owned(key), value.map(str::to_owned)))
            .collect();
        self.request_done(&Request::AlterTopic {
            name,
            partitions,
            configs,
        })
        .await
    }

    /// Returns a topic's effective settings and the replicas of its partitions.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn describe_topic(&self, name: &str) -> Result<TopicDescription, ClientError> {
        match self
            .request(&Request::DescribeTopic {
                name: name.to_owned(),
            })
            .await?
        {
            Response::Topic(description) => Ok(description),
            other => Err(control::unexpected(other)),
        }
    }

    /// Returns the ID of a partition's log, for methods such as [`Self::list_offset`] and
    /// [`Self::delete_records`].
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn log_id(&self, topic: &str, partition: PartitionId) -> Result<LogId, ClientError> {
        let metadata = self.topic(topic).await?;
        let count = metadata.partitions();
        if partition.0 >= count {
            return Err(ClientError::rejected(
                ErrorCode::UnknownTopicOrPartition,
                format!("{topic} has {count} partitions, so partition {partition} does not exist"),
            ));
        }
        let topic = metadata.id;
        Ok(LogId { topic, partition })
    }

    /// Like [`Self::list_offset`], by topic name. Each call also requests the topic's metadata.
    ///
    /// # Errors
    /// The errors of [`Self::log_id`] and [`Self::list_offset`].
    pub async fn list_offset_by_name(
        &self,
        topic: &str,
        partition: PartitionId,
        at: OffsetSpec,
    ) -> Result<FoundOffset, ClientError> {
        let log = self.log_id(topic, partition).await?;
        self.list_offset(log, at).await
    }

    /// Like [`Self::delete_records`], by topic name.
    ///
    /// # Errors
    /// The errors of [`Self::log_id`] and [`Self::delete_records`].
    pub async fn delete_records_by_name(
        &self,
        topic: &str,
        partition: PartitionId,
        before: Option<Offset>,
    ) -> Result<Offset, ClientError> {
        let log = self.log_id(topic, partition).await?;
        self.delete_records(log, before).await
    }

    /// Advances the log start offset to `before`, or to the high watermark if `None`. Returns the
    /// new log start offset.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE`, `UNKNOWN_TOPIC_ID`.
    pub async fn delete_records(
        &self,
        log: LogId,
        before: Option<Offset>,
    ) -> Result<Offset, ClientError> {
        let request = Request::DeleteRecords { log, before };
        match self.call_leader(log, &request).await? {
            Response::Offset { offset, .. } => Ok(offset),
            other => Err(control::unexpected(other)),
        }
    }
}
