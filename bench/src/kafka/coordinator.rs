//! Requests to the coordinator of a group or a transactional id, with retries.

use millrace_kafka::{ApiKey, FindCoordinatorRequest};

use super::connection::{Call, Connection};
use super::{Cluster, KafkaError, Retry, address, check_error_code};

/// What a coordinator is responsible for.
pub(crate) enum CoordinatorKey {
    /// A consumer group.
    Group(String),
    /// A transactional id.
    Transaction(String),
    /// Producer ids, which any broker assigns.
    ProducerId,
}

/// A connection that follows a coordinator when it moves.
pub(crate) struct Coordinator {
    cluster: Cluster,
    key: CoordinatorKey,
    connection: Option<Connection>,
}

impl Coordinator {
    pub(crate) fn new(cluster: &Cluster, key: CoordinatorKey) -> Self {
        Self {
            cluster: cluster.clone(),
            key,
            connection: None,
        }
    }

    /// Sends a request until the error code that `code` extracts is not a retriable one. Cancelling
    /// the call closes the connection.
    pub(crate) async fn call<R: Call + Clone>(
        &mut self,
        request: R,
        code: fn(&R::Response) -> i16,
    ) -> Result<R::Response, KafkaError> {
        let mut retry = Retry::new();
        loop {
            match self.attempt(request.clone(), code).await {
                Ok(response) => return Ok(response),
                Err(error) => retry.back_off(error).await?,
            }
        }
    }

    /// Sends requests without waiting for each response, and does not retry them.
    pub(crate) async fn pipeline<R: Call>(
        &mut self,
        requests: Vec<R>,
    ) -> Result<Vec<R::Response>, KafkaError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.find().await?,
        };
        let count = requests.len();
        for request in requests {
            connection.send(request).await?;
        }
        let mut responses = Vec::with_capacity(count);
        for in_flight in (1..=count).rev() {
            responses.push(connection.receive::<R>(in_flight as i32).await?);
        }
        self.connection = Some(connection);
        Ok(responses)
    }

    async fn attempt<R: Call>(
        &mut self,
        request: R,
        code: fn(&R::Response) -> i16,
    ) -> Result<R::Response, KafkaError> {
        use millrace_model::ErrorCode::{CoordinatorNotAvailable, NotCoordinator};
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.find().await?,
        };
        let response = connection.call(request).await?;
        let code = code(&response);
        if code != NotCoordinator as i16 && code != CoordinatorNotAvailable as i16 {
            self.connection = Some(connection);
        }
        check_error_code(R::API, code, None).map(|()| response)
    }

    async fn find(&mut self) -> Result<Connection, KafkaError> {
        let mut connection = self.cluster.connect_to_any().await?;
        let (key, key_type) = match &self.key {
            CoordinatorKey::Group(group) => (group.clone(), 0),
            CoordinatorKey::Transaction(id) => (id.clone(), 1),
            CoordinatorKey::ProducerId => return Ok(connection),
        };
        let response = connection
            .call(FindCoordinatorRequest {
                key,
                key_type,
                ..Default::default()
            })
            .await?;
        check_error_code(
            ApiKey::FindCoordinator,
            response.error_code,
            response.error_message,
        )?;
        self.cluster
            .connect(&address(&response.host, response.port))
            .await
    }
}
