//! Cluster-wide queries, so that a user connected to one broker can see the whole cluster.
//!
//! If this broker has no replica of a partition or does not coordinate a group, it queries the
//! responsible broker over the connections between brokers. A query is never forwarded twice.
//!
//! | file | contents |
//! | --- | --- |
//! | `query` | the wire format of queries |
//! | `handler` | the serving side |
//! | `groups`, `records` | group and partition operations, routed to the responsible broker |
//! | `pages` | latency reports that are merged across brokers |
//! | `lag` | the history of consumer lag |
//! | `dead_letters`, `redrive` | the dead letters of share groups |
//! | `delays` | the counts of delayed records |
//!
//! **Invariant:** a query names its user, and the serving broker applies that user's permissions as
//! if the user had connected directly. Queries about dead letters, delays and restores are instead
//! authorized by the broker that received the request.
//! **Invariant:** an unresponsive broker delays one read by a second. After that it is reported
//! as unavailable immediately, and is probed in the background until it returns. It is probed only
//! while queries arrive. Writes neither use nor update that record.

pub mod clocks;
mod dead_letters;
mod delays;
mod groups;
mod handler;
mod lag;
mod pages;
mod query;
mod records;
mod redrive;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use millrace_controller::QUIC_LISTENER;
use millrace_macros::boxed;
use millrace_model::{BrokerId, ErrorCode, LogId, ShardId};
use millrace_replication::Rejection;
use millrace_replication::cluster::BrokerState;
use millrace_runtime::collections::HashMap;
use millrace_shard::join;
use millrace_shard::shard::Shard;
use millrace_wire::{Request, Response};
use serde::de::DeserializeOwned;

use crate::inter_broker::{self, Text, parse, with_timeout};
use crate::operations::{Caller, CallerIdentity};

pub use lag::LagHistory;
pub(crate) use query::QueryEnvelope;
pub use query::{BrokerOverview, ClusterQuery, Partition, TopicOverview};
use query::{QueryResult, rejection};
pub use redrive::{Redrive, Redrives};

/// Timeout for queries that are served from memory.
const QUICK_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for status queries, some of which sample for a second.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for queries that may read from a device.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The interval between probes of an unavailable broker.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// The default address of a broker's console.
const DEFAULT_CONSOLE_ADDRESS: &str = "127.0.0.1:9645";

/// Maximum brokers queried concurrently.
const MAX_CONCURRENCY: usize = 32;

/// Sends queries to other brokers and tracks which are unavailable.
pub struct ClusterQueries {
    shard: Rc<Shard>,
    outages: RefCell<HashMap<BrokerId, Outage>>,
}

/// A broker that failed to respond.
struct Outage {
    reason: Rejection,
    since: Instant,
    is_probing: bool,
}

/// A broker whose part of a result is missing.
#[derive(Clone, Debug)]
pub struct FailedBroker {
    pub broker: BrokerId,
    pub reason: String,
    /// Whether it did not respond at all.
    pub is_unavailable: bool,
}

/// The responses of the brokers that responded, and the brokers that failed.
pub type Responses<A> = (Vec<(BrokerId, A)>, Vec<FailedBroker>);

impl ClusterQueries {
    pub fn new(shard: &Rc<Shard>) -> Rc<Self> {
        Rc::new(Self {
            shard: Rc::clone(shard),
            outages: RefCell::default(),
        })
    }

    /// Returns all brokers except this one.
    pub fn other_brokers(&self) -> Vec<BrokerId> {
        let cluster = self.shard.metadata().cluster();
        let others = cluster.brokers().map(|broker| broker.id);
        others.filter(|id| *id != self.shard.broker()).collect()
    }

    /// Returns this broker's status, as it would be reported to other brokers.
    #[boxed]
    pub async fn local_status(&self) -> Result<BrokerOverview, Rejection> {
        handler::broker_status(&self.shard).await
    }

    /// Sends the same query to several brokers.
    pub async fn call_all<A: DeserializeOwned + Send + 'static>(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        brokers: Vec<BrokerId>,
        query: &ClusterQuery,
    ) -> Responses<A> {
        self.call_each(caller, brokers.into_iter().map(|it| (it, query.clone())))
            .await
    }

    /// Sends each broker its own query.
    pub(crate) async fn call_each<A: DeserializeOwned + Send + 'static>(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        queries: impl IntoIterator<Item = (BrokerId, ClusterQuery)>,
    ) -> Responses<A> {
        let calls = queries.into_iter().map(|(broker, query)| async move {
            (broker, self.call(caller, broker, &query).await)
        });
        let (mut responses, mut failed_brokers) = (Vec::new(), Vec::new());
        for (broker, response) in join::all(calls, MAX_CONCURRENCY).await {
            match response {
                Ok(response) => responses.push((broker, response)),
                Err(rejection) => failed_brokers.push(FailedBroker {
                    broker,
                    is_unavailable: is_unavailable(rejection.code),
                    reason: rejection.message,
                }),
            }
        }
        (responses, failed_brokers)
    }

    /// Sends a query to another broker.
    ///
    /// # Errors
    /// The broker's own error; `BROKER_NOT_AVAILABLE` or `REQUEST_TIMED_OUT` if it does not
    /// respond; `UNSUPPORTED_VERSION` if its release does not support the query.
    pub async fn call<A: DeserializeOwned + Send + 'static>(
        self: &Rc<Self>,
        caller: &Caller<'_>,
        broker: BrokerId,
        query: &ClusterQuery,
    ) -> Result<A, Rejection> {
        let envelope = QueryEnvelope {
            user: match caller.identity {
                CallerIdentity::User(user) => Some(user.as_str().to_owned()),
                CallerIdentity::Anonymous | CallerIdentity::Broker(_) => None,
            },
            address: caller.address,
            question: query.clone(),
        };
        let call = inter_broker::call(&self.shard, broker, envelope);
        let response = match query.is_write() {
            true => self.send(broker, call).await,
            false => self.send_if_available(broker, call).await,
        };
        match response {
            Ok(Text(text)) => match parse(text).await {
                Ok(QueryResult::Answer(reply)) => Ok(reply),
                Ok(QueryResult::Refused { code, message }) => Err(rejection(code, message)),
                Err(_) => Err(self.version_mismatch_error(broker)),
            },
            // The response of a release that supports no such queries, or not this one.
            Err(rejection) if rejection.code == ErrorCode::InvalidRequest => {
                Err(self.version_mismatch_error(broker))
            }
            Err(rejection) => Err(rejection),
        }
    }

    /// Reads a broker's status at a path that all releases support.
    ///
    /// # Errors
    /// The same as [`ClusterQueries::call`].
    #[boxed]
    pub async fn read_status(
        self: &Rc<Self>,
        broker: BrokerId,
        path: &str,
    ) -> Result<String, Rejection> {
        let request = Request::Observe {
            path: path.to_owned(),
        };
        let call = Box::pin(async {
            let peers = self.shard.relays().other_brokers()?;
            let response = peers.call(broker, ShardId(0), &request);
            with_timeout(broker, STATUS_TIMEOUT, ErrorCode::RequestTimedOut, response).await
        });
        match self.send_if_available(broker, call).await? {
            Response::Text(text) => Ok(text),
            _ => Err(self.version_mismatch_error(broker)),
        }
    }

    /// Like [`Self::send`], but fails immediately during a known outage, and records a new one.
    async fn send_if_available<T>(
        self: &Rc<Self>,
        broker: BrokerId,
        call: impl Future<Output = Result<T, Rejection>>,
    ) -> Result<T, Rejection> {
        self.check_available(broker)?;
        let response = self.send(broker, call).await;
        if let Err(reason) = &response
            && is_unavailable(reason.code)
        {
            let outage = Outage {
                reason: reason.clone(),
                since: millrace_runtime::now(),
                is_probing: false,
            };
            self.outages.borrow_mut().insert(broker, outage);
        }
        response
    }

    /// Connects with the short timeout, whatever the query, and then makes the call.
    async fn send<T>(
        &self,
        broker: BrokerId,
        call: impl Future<Output = Result<T, Rejection>>,
    ) -> Result<T, Rejection> {
        self.check_unfenced(broker)?;
        let code = ErrorCode::BrokerNotAvailable;
        let connected = async {
            let peers = self.shard.relays().other_brokers()?;
            let connection = peers.connection(broker, ShardId(0)).await;
            connection.map_err(|error| Rejection::new(code, error.to_string()))
        };
        with_timeout(broker, QUICK_TIMEOUT, code, connected).await?;
        call.await
    }

    fn check_unfenced(&self, broker: BrokerId) -> Result<(), Rejection> {
        let state = {
            let cluster = self.shard.metadata().cluster();
            cluster.broker(broker).map(|broker| broker.state)
        };
        if state.is_none_or(|state| state == BrokerState::Fenced) {
            self.outages.borrow_mut().remove(&broker);
            let message = format!("broker {broker} is unavailable");
            return Err(Rejection::new(ErrorCode::BrokerNotAvailable, message));
        }
        Ok(())
    }

    /// Fails immediately if the broker is known to be unavailable.
    fn check_available(self: &Rc<Self>, broker: BrokerId) -> Result<(), Rejection> {
        self.check_unfenced(broker)?;
        let mut outages = self.outages.borrow_mut();
        let Some(outage) = outages.get_mut(&broker) else {
            return Ok(());
        };
        if !outage.is_probing && millrace_runtime::elapsed(outage.since) >= PROBE_INTERVAL {
            outage.is_probing = true;
            self.shard.spawn(Rc::clone(self).probe(broker));
        }
        Err(outage.reason.clone())
    }

    async fn probe(self: Rc<Self>, broker: BrokerId) {
        let is_reachable = match self.shard.peers() {
            Some(peers) => peers.connection(broker, ShardId(0)).await.is_ok(),
            None => false,
        };
        let mut outages = self.outages.borrow_mut();
        match is_reachable {
            true => drop(outages.remove(&broker)),
            false => {
                if let Some(outage) = outages.get_mut(&broker) {
                    (outage.since, outage.is_probing) = (millrace_runtime::now(), false);
                }
            }
        }
    }

    /// Builds the error for a broker of another release. It points to that broker's own console,
    /// assuming the default address.
    fn version_mismatch_error(&self, broker: BrokerId) -> Rejection {
        let host = {
            let cluster = self.shard.metadata().cluster();
            let registration = cluster.broker(broker);
            let endpoint = registration.and_then(|broker| broker.endpoint(QUIC_LISTENER));
            endpoint.map(|endpoint| endpoint.host.clone())
        };
        let host = host.unwrap_or_else(|| "its machine".to_owned());
        let message = format!(
            "broker {broker} runs a different release; use its own console, by default http://{DEFAULT_CONSOLE_ADDRESS}/ on {host}"
        );
        Rejection::new(ErrorCode::UnsupportedVersion, message)
    }

    /// Returns the broker to query for a partition, or `None` if this broker has an in-sync
    /// replica.
    ///
    /// # Errors
    /// The partition does not exist or has no leader.
    fn remote_broker_for(&self, log: LogId) -> Result<Option<BrokerId>, Rejection> {
        let partition = self.shard.metadata().partition(log)?;
        if partition.in_sync.contains(&self.shard.broker()) {
            return Ok(None);
        }
        self.leader(log)
    }

    /// Returns the partition's leader, or `None` if it is this broker.
    fn leader(&self, log: LogId) -> Result<Option<BrokerId>, Rejection> {
        let partition = self.shard.metadata().partition(log)?;
        match partition.leader {
            Some(leader) if leader == self.shard.broker() => Ok(None),
            Some(leader) => Ok(Some(leader)),
            None => {
                let message = "the partition currently has no leader";
                Err(Rejection::new(ErrorCode::LeaderNotAvailable, message))
            }
        }
    }
}

/// Returns whether the code means that a broker did not respond.
fn is_unavailable(code: ErrorCode) -> bool {
    [ErrorCode::BrokerNotAvailable, ErrorCode::RequestTimedOut].contains(&code)
}
