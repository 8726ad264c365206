//! Repeats requests while a cluster fails over.
//!
//! **Invariant:** a request that may have taken effect is repeated only if it is idempotent.

use std::time::{Duration, Instant};

use millrace_model::ErrorCode;
use millrace_wire::{QueueRequest, Request, TransactionRequest};

use crate::{Client, ClientError, control};

/// Kafka's `retry.backoff.ms`.
const BACKOFF: Duration = Duration::from_millis(100);

/// The errors after which an operation is repeated. Each variant includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RetryOn {
    /// Those that show that the request was not sent.
    NotSent,
    /// Also the rejections of a broker that is not the coordinator.
    NotCoordinator,
    /// All errors of a failover.
    Failover,
    /// Also the absence of a leader to which the broker forwards the request.
    ForwardedFailover,
    /// Also the rejection of a request while its earlier attempt is still running.
    RunningAttempt,
}

impl RetryOn {
    /// Classifies a request that is sent to an arbitrary broker.
    pub(crate) fn for_request(request: &Request) -> Self {
        let needs_routing = match request {
            Request::ListOffset { .. }
            | Request::DescribePartition { .. }
            | Request::DeleteRecords { .. }
            | Request::Logs(_)
            | Request::Group(_) => true,
            Request::Transaction(request) => {
                !matches!(**request, TransactionRequest::Describe { .. })
            }
            _ => false,
        };
        let is_reset =
            matches!(request, Request::Queue(it) if matches!(**it, QueueRequest::Reset { .. }));
        match control::is_idempotent(request) && !needs_routing {
            true if matches!(request, Request::Queue(_)) => Self::ForwardedFailover,
            true => Self::Failover,
            false if is_reset => Self::NotCoordinator,
            false => Self::NotSent,
        }
    }

    fn includes(self, code: ErrorCode) -> bool {
        match code {
            ErrorCode::NotCoordinator
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress => self != Self::NotSent,
            ErrorCode::NotLeaderOrFollower
            | ErrorCode::LeaderNotAvailable
            | ErrorCode::OffsetNotAvailable
            | ErrorCode::NotController
            | ErrorCode::RequestTimedOut => self >= Self::Failover,
            ErrorCode::BrokerNotAvailable => self >= Self::ForwardedFailover,
            ErrorCode::DuplicateResource => self == Self::RunningAttempt,
            _ => false,
        }
    }
}

/// The retries of one operation.
pub(crate) struct Retries<'a> {
    client: &'a Client,
    retry_on: RetryOn,
    started_at: Instant,
}

impl Retries<'_> {
    /// Returns whether another attempt is safe, may succeed and is in time. A standalone broker has
    /// no failover, so its absence is reported at once.
    pub(crate) fn should_retry(&self, error: &ClientError) -> bool {
        let shared = self.client.shared();
        let is_cluster = shared.metadata_cache().is_cluster();
        let is_transient = match error {
            ClientError::Connect { .. } => is_cluster,
            ClientError::Disconnected { .. } => is_cluster && self.retry_on >= RetryOn::Failover,
            ClientError::Broker { code, .. } => self.retry_on.includes(*code),
            _ => false,
        };
        is_transient
            && shared.runtime.now().duration_since(self.started_at) < self.client.retry_timeout()
    }

    pub(crate) async fn pause(&self) {
        self.client.shared().runtime.sleep(BACKOFF).await;
    }
}

impl Client {
    pub(crate) fn retries(&self, retry_on: RetryOn) -> Retries<'_> {
        self.retries_since(retry_on, self.shared().runtime.now())
    }

    pub(crate) fn retries_since(&self, retry_on: RetryOn, started_at: Instant) -> Retries<'_> {
        Retries {
            client: self,
            retry_on,
            started_at,
        }
    }

    /// Returns a clone for callers that have retries and deadlines of their own.
    pub(crate) fn without_retries(&self) -> Self {
        self.with_retry_timeout(Duration::ZERO)
    }

    /// Repeats `attempt` for as long as [`Retries::should_retry`] permits.
    pub(crate) async fn retrying<T, F>(
        &self,
        retry_on: RetryOn,
        attempt: impl Fn() -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let retries = self.retries(retry_on);
        loop {
            match attempt().await {
                Err(error) if retries.should_retry(&error) => {}
                result => return result,
            }
            retries.pause().await;
        }
    }
}
