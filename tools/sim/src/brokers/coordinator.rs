//! A client's connection to a coordinator, with discovery and retries.

use std::net::SocketAddr;
use std::time::Duration;

use millrace_kafka::{Request, Response};
use millrace_model::ErrorCode;

use super::client::{Client, CoordinatorType, Link, pause};

/// The timeout for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Sends requests to the coordinator of one group or transactional id.
pub(super) struct Coordinator {
    client: Client,
    kind: CoordinatorType,
    /// The group, or the transactional id.
    key: String,
    link: Option<Link>,
}

impl Coordinator {
    pub(super) fn new(client: &Client, kind: CoordinatorType, key: &str) -> Self {
        Self {
            client: client.clone(),
            kind,
            key: key.to_owned(),
            link: None,
        }
    }

    /// Sends a request, retrying until the response has no retriable error.
    pub(super) async fn call(
        &mut self,
        version: i16,
        request: impl Into<Request>,
    ) -> (Response, ErrorCode) {
        let request = request.into();
        loop {
            let response = self.try_call(version, &request).await;
            let code = response.as_ref().map(code_of);
            tracing::trace!(
                key = self.key,
                ?request,
                ?code,
                "sent a request to a coordinator"
            );
            match (response, code) {
                (Some(response), Some(code)) if !code.is_retriable() => return (response, code),
                (_, Some(code)) if can_retry_same_coordinator(code) => {}
                _ => self.disconnect(),
            }
            pause().await;
        }
    }

    /// Sends a request without waiting for the response.
    pub(super) async fn send_only(&mut self, version: i16, request: impl Into<Request>) {
        if let Some(link) = self.link().await {
            // The result is deliberately ignored.
            let _ = link.send(version, &request.into()).await;
        }
        self.disconnect();
    }

    /// Returns the coordinator's address, if connected.
    pub(super) fn broker(&self) -> Option<SocketAddr> {
        self.link.as_ref().map(Link::address)
    }

    /// Closes the connection.
    pub(super) fn disconnect(&mut self) {
        self.link = None;
    }

    async fn link(&mut self) -> Option<&mut Link> {
        if self.link.is_none() {
            self.link = self.client.coordinator(self.kind, &self.key).await;
        }
        self.link.as_mut()
    }

    async fn try_call(&mut self, version: i16, request: &Request) -> Option<Response> {
        let link = self.link().await?;
        link.exchange(version, request, RESPONSE_TIMEOUT).await
    }
}

/// Whether a request that failed with this code can be retried on the same coordinator.
fn can_retry_same_coordinator(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::ConcurrentTransactions
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::UnstableOffsetCommit
    )
}

/// Returns the first error code in a response.
fn code_of(response: &Response) -> ErrorCode {
    let first = |mut codes: Box<dyn Iterator<Item = i16> + '_>| codes.find(|code| *code != 0);
    let code = match response {
        Response::InitProducerId(it) => it.error_code,
        Response::AddOffsetsToTxn(it) => it.error_code,
        Response::EndTxn(it) => it.error_code,
        Response::AddPartitionsToTxn(it) => {
            let topics = it.results_by_topic.iter();
            let partitions = topics.flat_map(|topic| &topic.results_by_partition);
            first(Box::new(partitions.map(|it| it.partition_error_code))).unwrap_or(0)
        }
        Response::TxnOffsetCommit(it) => {
            let partitions = it.topics.iter().flat_map(|topic| &topic.partitions);
            first(Box::new(partitions.map(|it| it.error_code))).unwrap_or(0)
        }
        Response::OffsetCommit(it) => {
            let partitions = it.topics.iter().flat_map(|topic| &topic.partitions);
            first(Box::new(partitions.map(|it| it.error_code))).unwrap_or(0)
        }
        Response::OffsetFetch(it) => {
            let partitions = it.topics.iter().flat_map(|topic| &topic.partitions);
            let codes = partitions.map(|it| it.error_code);
            first(Box::new(std::iter::once(it.error_code).chain(codes))).unwrap_or(0)
        }
        other => panic!("unexpected response from a coordinator: {other:?}"),
    };
    ErrorCode::from_i16(code)
}
