//! Routes requests to the coordinator of a transactional id, on any broker.

use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{BrokerId, ErrorCode, LogId, ShardId};
use millrace_replication::Rejection;
use millrace_replication::cluster::TRANSACTIONS;
use millrace_runtime::sleep;
use millrace_shard::shard::Shard;
use millrace_transactions::{Input, ListFilter, ListedTransaction, Request, Response};
use millrace_wire::{TransactionRequest, TransactionResponse};

use super::{TransactionMachine, wire};
use crate::coordinator::machine::Machine;
use crate::coordinator::{ShardCoordinators, all_local, code_of};

/// Timeout for a coordinator on another broker. A request that waits there for a transaction to end
/// does so for a tenth of a second.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a producer waits for its id, and the interval between attempts.
const PRODUCER_ID_TIMEOUT: Duration = Duration::from_secs(1);
const PRODUCER_ID_BACKOFF: Duration = Duration::from_millis(5);

/// The kind of client that refers to a transactional id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientKind {
    /// A client that only looks up the id, which may not exist.
    Observer,
    /// The producer that owns the id. The topic therefore exists, even if this broker was cut off
    /// before it was created.
    Producer,
}

/// Routes transaction requests from one shard to their coordinators.
#[derive(Clone, Copy)]
pub struct Transactions<'a> {
    shard: &'a Rc<Shard>,
}

impl<'a> Transactions<'a> {
    /// Returns a handle to the transaction coordinators on all shards and brokers.
    pub fn of(shard: &'a Rc<Shard>) -> Self {
        Self { shard }
    }

    /// Returns the broker that coordinates an id. Enables transactions on first use.
    ///
    /// # Errors
    /// No coordinator is available, or a broker of the cluster does not support transactions yet.
    pub async fn coordinator_of(self, id: &str) -> Result<BrokerId, Rejection> {
        let log = self.find_or_create_log(id).await?;
        let missing = || {
            let message = "the transaction coordinator's partition currently has no leader";
            Rejection::new(ErrorCode::CoordinatorNotAvailable, message)
        };
        let leader = self.shard.metadata().partition(log)?.leader;
        leader.ok_or_else(missing)
    }

    /// Sends a request to its coordinator, which must be on this broker.
    pub async fn call_local(self, request: Request) -> Response {
        let log = match (&request, request.transactional_id()) {
            (Request::Init(_), Some(id)) => self.find_or_create_log(id).await,
            (Request::Describe { .. }, Some(id)) => self.log_of(id, ClientKind::Observer),
            (_, Some(id)) => self.log_of(id, ClientKind::Producer),
            (_, None) => {
                let message = "the request has no transactional id";
                Err(Rejection::new(ErrorCode::InvalidRequest, message))
            }
        };
        let response = match log {
            Ok(log) => self.call_with_retries(log, request).await,
            Err(rejection) => Err(rejection),
        };
        response.unwrap_or_else(|rejection| Response::Failed(undelivered_error_code(&rejection)))
    }

    /// Retries while a freshly loaded coordinator has no producer ids yet. A client that got the
    /// error would wait half a second.
    async fn call_with_retries(self, log: LogId, request: Request) -> Result<Response, Rejection> {
        let until = millrace_runtime::now() + PRODUCER_ID_TIMEOUT;
        loop {
            let response = self.call_log(log, request.clone()).await?;
            let lacks_producer_ids = matches!(request, Request::Init(_))
                && response == Response::Failed(ErrorCode::CoordinatorLoadInProgress);
            if !lacks_producer_ids || millrace_runtime::now() >= until {
                return Ok(response);
            }
            sleep(PRODUCER_ID_BACKOFF).await;
        }
    }

    /// Sends a native protocol request to its coordinator on any broker.
    ///
    /// # Errors
    /// The coordinator rejects the request or is unreachable.
    pub async fn call(self, request: TransactionRequest) -> Result<TransactionResponse, Rejection> {
        let id = match &request {
            TransactionRequest::Begin { id, .. }
            | TransactionRequest::End { id, .. }
            | TransactionRequest::Describe { id }
            | TransactionRequest::Join { id, .. } => id,
            TransactionRequest::List { .. }
            | TransactionRequest::WriteMarkers(_)
            | TransactionRequest::LocalStart { .. }
            | TransactionRequest::LeaderEpoch { .. } => {
                let message = "the request has no transactional id";
                return Err(Rejection::new(ErrorCode::InvalidRequest, message));
            }
        };
        let log = match request {
            TransactionRequest::Begin { .. } => self.find_or_create_log(id).await,
            TransactionRequest::Describe { .. } => self.log_of(id, ClientKind::Observer),
            _ => self.log_of(id, ClientKind::Producer),
        }?;
        let leader = self.shard.metadata().partition(log)?.leader;
        match leader {
            Some(broker) if broker == self.shard.broker() => {
                let request = wire::request(request).expect("the request has a transactional id");
                let response = self.call_with_retries(log, request).await;
                let code = |rejection| Rejection::new(code_of(&rejection), rejection.message);
                wire::response(response.map_err(code)?).map_err(rejection_of)
            }
            Some(broker) => self.forward(broker, log, request).await,
            None => {
                let message = "the transaction coordinator's partition currently has no leader";
                let code = ErrorCode::CoordinatorNotAvailable;
                Err(Rejection::new(code, message))
            }
        }
    }

    /// Lists the transactions that this broker coordinates.
    ///
    /// # Errors
    /// A coordinator cannot be loaded.
    pub async fn list(self, filter: &ListFilter) -> Result<Vec<ListedTransaction>, Rejection> {
        let mut transactions = Vec::new();
        let filter = filter.clone();
        let list = move |shard: Rc<Shard>| async move { list_local(&shard, filter).await };
        for listed in self.shard.on_all(list).await {
            transactions.extend(listed??);
        }
        Ok(transactions)
    }

    async fn call_log(self, log: LogId, request: Request) -> Result<Response, Rejection> {
        self.shard.metadata().leading_epoch(log)?;
        let query = async move |shard: Rc<Shard>| {
            let coordinators = shard.coordinators::<TransactionMachine>();
            let coordinator = coordinators.get_or_load(&shard, log).await?;
            let response = coordinator
                .call(|ticket| Input::Request { ticket, request })
                .await;
            if is_from_memory(&response) && !shard.is_still_leader(coordinator.partition()).await {
                return Ok(TransactionMachine::not_coordinator());
            }
            Ok(response)
        };
        self.shard.on(self.shard.owner(log), query).await?
    }

    async fn forward(
        self,
        broker: BrokerId,
        log: LogId,
        request: TransactionRequest,
    ) -> Result<TransactionResponse, Rejection> {
        let shards = {
            let cluster = self.shard.metadata().cluster();
            cluster.broker(broker).map(|broker| broker.shards)
        };
        let to = shards.and_then(millrace_model::ShardCount::new);
        let to = to.map_or(ShardId(0), |shards| log.shard(shards));
        let timed_out = async {
            sleep(RESPONSE_TIMEOUT).await;
            let message = format!("broker {broker} did not answer in time");
            Err(Rejection::new(ErrorCode::RequestTimedOut, message))
        };
        let response = self
            .shard
            .relays()
            .send_transaction_request(broker, to, request);
        // Clients retry only the coordinator's errors.
        or(response, timed_out).await.map_err(|it| match it.code {
            ErrorCode::BrokerNotAvailable => {
                Rejection::new(ErrorCode::CoordinatorNotAvailable, it.message)
            }
            _ => it,
        })
    }

    /// Returns the coordinator's log, if the transaction topic exists.
    fn log_of(self, id: &str, client_kind: ClientKind) -> Result<LogId, Rejection> {
        let topic = TransactionMachine::TOPIC.find(self.shard);
        let unknown = || match client_kind {
            ClientKind::Observer => rejection_of(ErrorCode::InvalidProducerIdMapping),
            ClientKind::Producer => {
                let message = "the transaction state topic is not yet known to this broker";
                Rejection::new(ErrorCode::CoordinatorNotAvailable, message)
            }
        };
        Ok(topic.ok_or_else(unknown)?.log_of(id))
    }

    /// Returns the coordinator's log, creating the transaction topic on first use.
    async fn find_or_create_log(self, id: &str) -> Result<LogId, Rejection> {
        self.shard.require_feature_level(TRANSACTIONS).await?;
        let topic = TransactionMachine::TOPIC.find_or_create(self.shard).await?;
        Ok(topic.log_of(id))
    }
}

/// Returns whether a response reflects in-memory state without a write, and so needs leadership to
/// be confirmed. `Added` does not: the partition was added by a write, and if the transaction has
/// ended since, its leader has or will get the marker.
fn is_from_memory(response: &Response) -> bool {
    match response {
        Response::Verified { .. } | Response::Described(_) => true,
        Response::Failed(code) => !code.is_retriable(),
        Response::Initialized(_) | Response::Added | Response::Ended(_) | Response::Listed(_) => {
            false
        }
    }
}

async fn list_local(
    shard: &Rc<Shard>,
    filter: ListFilter,
) -> Result<Vec<ListedTransaction>, Rejection> {
    let (mut transactions, mut pace) = (Vec::new(), shard.pace());
    for coordinator in all_local::<TransactionMachine>(shard).await? {
        // The filter also visits transactions that it does not return.
        let scanned = coordinator.machine(|machine| machine.0.max_scanned(&filter));
        pace.steps(scanned).await;
        let request = Request::List(filter.clone());
        let listed = coordinator.call(|ticket| Input::Request { ticket, request });
        let current = coordinator.once_stalled(shard, |machine| {
            let now = shard.clock().now().wall;
            Response::Listed(machine.0.list(now, &filter))
        });
        match or(listed, current).await {
            Response::Listed(listed) => transactions.extend(listed),
            Response::Failed(code) => return Err(rejection_of(code)),
            _ => {}
        }
    }
    Ok(transactions)
}

/// Returns the error code for a request that did not reach its coordinator.
fn undelivered_error_code(rejection: &Rejection) -> ErrorCode {
    match rejection.code {
        code @ (ErrorCode::InvalidProducerIdMapping | ErrorCode::InvalidRequest) => code,
        _ => code_of(rejection),
    }
}

/// Adds a readable message to a coordinator's error code.
pub fn rejection_of(code: ErrorCode) -> Rejection {
    let message = match code {
        ErrorCode::ProducerFenced | ErrorCode::InvalidProducerEpoch => {
            "a newer producer has taken over the transactional id, or the transaction timed out and was aborted"
        }
        ErrorCode::InvalidProducerIdMapping => {
            "the producer id does not match the transactional id; reinitialize the producer"
        }
        ErrorCode::InvalidTxnState => "the operation is not valid in the current transaction state",
        ErrorCode::ConcurrentTransactions => {
            "the previous transaction is still completing; try again"
        }
        ErrorCode::InvalidTransactionTimeout => {
            "the timeout must be greater than 0 and at most transaction.max.timeout.ms"
        }
        ErrorCode::TransactionAbortable => {
            "the partition is not in the transaction, which can only be aborted"
        }
        ErrorCode::TransactionalIdNotFound => "there is no such transactional id",
        _ => "the transaction coordinator cannot handle the request now; try again",
    };
    Rejection::new(code, message)
}
