//! Admin requests for queues and delayed records. Share groups are listed, described and deleted
//! like other groups.

use millrace_model::{ErrorCode, Offset};
use millrace_wire::{
    DeadLetterPage, DecodeError, DelayedRecords, OffsetSpec, QueuePartition, QueueRequest,
    QueueResponse, Redriven, Request, Response, TopicConfig,
};

use crate::retry::RetryOn;
use crate::{Client, ClientError, control};

impl Client {
    /// Counts a share group's records in each partition. An unknown group has no partitions.
    ///
    /// # Errors
    /// `UNSUPPORTED_VERSION` if the broker's release has no queues. This also applies to the other
    /// requests about queues and delays.
    pub async fn describe_queue(&self, group: &str) -> Result<Vec<QueuePartition>, ClientError> {
        let group = group.to_owned();
        match self.call_queue(QueueRequest::Describe { group }).await? {
            QueueResponse::Partitions(partitions) => Ok(partitions),
            other => Err(unexpected(other)),
        }
    }

    /// Returns the settings that a share group overrides.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn queue_configs(&self, group: &str) -> Result<Vec<TopicConfig>, ClientError> {
        let group = group.to_owned();
        match self.call_queue(QueueRequest::Configs { group }).await? {
            QueueResponse::Configs(configs) => Ok(configs),
            other => Err(unexpected(other)),
        }
    }

    /// Sets (`Some`) or resets (`None`) settings of a share group, which need not exist yet.
    ///
    /// # Errors
    /// `INVALID_CONFIG`.
    pub async fn alter_queue(
        &self,
        group: &str,
        configs: &[(&str, Option<&str>)],
    ) -> Result<(), ClientError> {
        let configs = configs
            .iter()
            .map(|&(name, value)| (name.to_owned(), value.map(str::to_owned)));
        let request = QueueRequest::Alter {
            group: group.to_owned(),
            configs: configs.collect(),
        };
        self.call_queue(request).await.map(drop)
    }

    /// Sets the start offsets of a share group in these partitions, and discards their
    /// acknowledgements and delivery counts. A missing group is created.
    ///
    /// # Errors
    /// `NON_EMPTY_GROUP`, or the first error of a partition, in which case others may have changed.
    pub async fn reset_queue(
        &self,
        group: &str,
        topic: &str,
        partitions: Vec<(u32, OffsetSpec)>,
    ) -> Result<(), ClientError> {
        let request = QueueRequest::Reset {
            group: group.to_owned(),
            topic: topic.to_owned(),
            partitions,
        };
        self.call_queue(request).await.map(drop)
    }

    /// Lists a page of the group's dead letters that have not been sent back. `from` is the previous
    /// page's [`DeadLetterPage::next`].
    ///
    /// # Errors
    /// `INVALID_CONFIG` if the group has no dead-letter topic.
    pub async fn dead_letters(
        &self,
        group: &str,
        from: Option<(u32, Offset)>,
    ) -> Result<DeadLetterPage, ClientError> {
        let group = group.to_owned();
        match self
            .call_queue(QueueRequest::DeadLetters { group, from })
            .await?
        {
            QueueResponse::DeadLetters(page) => Ok(page),
            other => Err(unexpected(other)),
        }
    }

    /// Appends the records of the group's dead letters to their original partitions. The cluster
    /// stores the progress, so a later call continues without repeating records, also after an error.
    /// The counts omit the work of a request that a failover interrupted.
    ///
    /// # Errors
    /// `INVALID_RECORD` at a letter that cannot be sent back, unless `skip_unusable` is set;
    /// `INVALID_CONFIG` if the group has no dead-letter topic.
    pub async fn redrive(&self, group: &str, skip_unusable: bool) -> Result<Redriven, ClientError> {
        let no_retry_client = self.without_retries();
        let mut total = Redriven::default();
        loop {
            let request = QueueRequest::Redrive {
                group: group.to_owned(),
                skip_unusable,
                until: total.until,
            };
            let attempt = || no_retry_client.call_queue(request.clone());
            let response = match attempt().await {
                Err(error)
                    if self
                        .retries(RetryOn::ForwardedFailover)
                        .should_retry(&error) =>
                {
                    self.retrying(RetryOn::RunningAttempt, attempt).await
                }
                response => response,
            };
            total = match response? {
                QueueResponse::Redriven(step) => Redriven {
                    sent: total.sent.saturating_add(step.sent),
                    skipped: total.skipped.saturating_add(step.skipped),
                    until: step.until,
                },
                other => return Err(unexpected(other)),
            };
            if total.until.is_none() {
                return Ok(total);
            }
        }
    }

    /// Counts the records of a topic that wait for their due time.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn delayed_records(&self, topic: &str) -> Result<DelayedRecords, ClientError> {
        let topic = topic.to_owned();
        match self.call_queue(QueueRequest::Delayed { topic }).await? {
            QueueResponse::Delayed(delayed) => Ok(delayed),
            other => Err(unexpected(other)),
        }
    }

    /// Checks that a topic supports delayed delivery, and returns its `delivery.delay.max.ms`.
    ///
    /// # Errors
    /// `INVALID_RECORD` if the topic would deliver delayed records immediately.
    pub async fn max_delay_ms(&self, topic: &str) -> Result<u64, ClientError> {
        match self
            .call_queue(QueueRequest::MaxDelay {
                topic: topic.to_owned(),
            })
            .await?
        {
            QueueResponse::MaxDelayMs(0) => {
                let message = format!(
                    "topic {topic} cannot delay records because it was not created with delivery.delay.max.ms"
                );
                Err(ClientError::rejected(ErrorCode::InvalidRecord, message))
            }
            QueueResponse::MaxDelayMs(ms) => Ok(ms),
            other => Err(unexpected(other)),
        }
    }

    async fn call_queue(&self, request: QueueRequest) -> Result<QueueResponse, ClientError> {
        queue_response(self.request(&Request::Queue(Box::new(request))).await)
    }
}

/// Unwraps a response. An older broker reports a request that it does not know as malformed.
pub(super) fn queue_response(
    response: Result<Response, ClientError>,
) -> Result<QueueResponse, ClientError> {
    match response {
        Ok(Response::Queue(response)) => Ok(*response),
        Ok(other) => Err(control::unexpected(other)),
        Err(ClientError::Broker {
            code: ErrorCode::InvalidRequest,
            message,
        }) if message.starts_with(&DecodeError::Archive(String::new()).to_string()) => {
            let message = "the broker does not support queues or delayed delivery; upgrade it";
            Err(ClientError::Broker {
                code: ErrorCode::UnsupportedVersion,
                message: message.to_owned(),
            })
        }
        Err(error) => Err(error),
    }
}

pub(super) fn unexpected(response: QueueResponse) -> ClientError {
    control::unexpected(Response::Queue(Box::new(response)))
}
