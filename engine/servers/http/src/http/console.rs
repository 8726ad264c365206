//! The state that the console keeps between requests. It is small and is computed only on demand.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_lite::future::poll_fn;
use millrace_latency::Document;
use millrace_model::{BrokerId, ErrorCode, TopicId};
use millrace_operations::cluster_queries::{
    BrokerOverview, ClusterQueries, ClusterQuery, FailedBroker, TopicOverview,
};
use millrace_operations::observe::{self, ClusterSummary};
use millrace_operations::operations::Caller;
use millrace_operations::operations::figures::{self, TopicFigures};
use millrace_replication::Rejection;
use millrace_replication::quorum::Index;
use millrace_runtime::collections::HashMap;
use millrace_shard::budget::{BudgetError, MemoryBudget, Permit};
use millrace_shard::shard::Shard;

use super::api::{ConnectWorker, GroupCache};
use super::samples::Samples;
use super::sessions::Sessions;

/// Maximum age of the topic order by size or rate. It is long so that the order stays stable while
/// a user pages.
const ORDER_AGE: Duration = Duration::from_secs(10);

/// Maximum age of the topic rates, which all users share because each sample visits all open
/// partitions.
const RATES_AGE: Duration = Duration::from_secs(2);

/// Maximum age of the cached broker reports.
const BROKERS_AGE: Duration = Duration::from_millis(900);

/// The window over which broker rates are computed.
const WINDOW: Duration = Duration::from_secs(4);

/// Maximum number of concurrent requests that read records.
const MAX_READERS: usize = 4;

/// Maximum number of concurrent `search` and `follow` streams.
const MAX_STREAMS: usize = 16;

/// Maximum number of requests queued for each of these two limits. Further requests are rejected.
const MAX_QUEUED: usize = 32;

/// The console's sessions, caches and concurrency limits.
pub(super) struct Console {
    pub(super) shard: Rc<Shard>,
    pub(super) sessions: Sessions,
    pub(super) cluster_queries: Rc<ClusterQueries>,
    /// Recent samples of each broker's report.
    pub(super) brokers: Samples<HashMap<BrokerId, BrokerOverview>>,
    /// Recent samples of per-topic totals, for computing rates.
    topics: Samples<HashMap<TopicId, TopicFigures>>,
    /// Recent samples of the latencies and per-shard counters of all brokers.
    pub(super) documents: Samples<BTreeMap<BrokerId, Document>>,
    /// The same samples for requests that select a single broker.
    pub(super) broker_documents: Samples<BTreeMap<BrokerId, Document>>,
    pub(super) groups: GroupCache,
    pub(super) connect: ConnectWorker,
    readers: MemoryBudget,
    streams: MemoryBudget,
    summary: RefCell<Option<(Index, Rc<ClusterSummary>)>>,
    order: RefCell<Option<(Instant, Rc<TopicRates>)>>,
    recent_brokers: RefCell<Option<(Instant, Rc<Brokers>)>>,
    /// Total CPU time that console requests have used on this shard.
    cost: Cell<Duration>,
}

/// The size and throughput of each topic.
#[derive(Default)]
pub(super) struct TopicRates {
    pub(super) by_topic: HashMap<TopicId, (TopicFigures, Option<[f64; 2]>)>,
    /// Brokers that did not respond.
    pub(super) failed_brokers: Vec<FailedBroker>,
}

/// The status reports of all brokers.
#[derive(Default)]
pub(super) struct Brokers {
    pub(super) now: Rc<HashMap<BrokerId, BrokerOverview>>,
    /// An earlier sample and its age.
    pub(super) earlier: Option<(Duration, Rc<HashMap<BrokerId, BrokerOverview>>)>,
    pub(super) failed_brokers: Vec<FailedBroker>,
}

impl Console {
    pub(super) fn new(shard: &Rc<Shard>) -> Rc<Self> {
        Rc::new(Self {
            shard: Rc::clone(shard),
            sessions: Sessions::default(),
            cluster_queries: ClusterQueries::new(shard),
            brokers: Samples::default(),
            topics: Samples::default(),
            documents: Samples::default(),
            broker_documents: Samples::default(),
            groups: GroupCache::default(),
            connect: ConnectWorker::default(),
            readers: MemoryBudget::new(MAX_READERS, MAX_QUEUED),
            streams: MemoryBudget::new(MAX_STREAMS, MAX_QUEUED),
            summary: RefCell::default(),
            order: RefCell::default(),
            recent_brokers: RefCell::default(),
            cost: Cell::default(),
        })
    }

    /// Runs a future and adds the time spent polling it to the console's cost.
    pub(super) async fn track_cost<T>(&self, response: impl Future<Output = T>) -> T {
        let mut response = pin!(response);
        poll_fn(|cx| {
            let started_at = millrace_runtime::now();
            let polled = response.as_mut().poll(cx);
            self.add_cost(millrace_runtime::elapsed(started_at));
            match polled {
                Poll::Ready(response) => Poll::Ready(response),
                Poll::Pending => Poll::Pending,
            }
        })
        .await
    }

    /// Acquires a permit to read records.
    pub(super) async fn read_permit(&self) -> Result<Permit, Rejection> {
        self.readers.acquire(1).await.map_err(overloaded)
    }

    /// Acquires a permit for a long-running `search` or `follow` stream.
    pub(super) async fn stream_permit(&self) -> Result<Permit, Rejection> {
        self.streams.acquire(1).await.map_err(overloaded)
    }

    /// Adds `time` to the console's cost.
    pub(super) fn add_cost(&self, time: Duration) {
        self.cost.set(self.cost.get() + time);
    }

    pub(super) fn cost_ms(&self) -> f64 {
        self.cost.get().as_secs_f64() * 1e3
    }

    /// Returns the cluster summary, which is recomputed when the metadata has changed.
    pub(super) async fn cluster_summary(&self) -> Rc<ClusterSummary> {
        let cluster = self.shard.metadata().cluster().clone();
        if let Some((applied, cached)) = &*self.summary.borrow()
            && *applied == cluster.applied()
        {
            return Rc::clone(cached);
        }
        let summary = Rc::new(observe::cluster_summary(&self.shard, &cluster).await);
        self.summary
            .replace(Some((cluster.applied(), Rc::clone(&summary))));
        summary
    }

    /// Returns the status reports of all brokers. They are cached briefly, so that open pages share
    /// them.
    pub(super) async fn all_brokers(&self, caller: &Caller<'_>) -> Result<Rc<Brokers>, Rejection> {
        if let Some((since, cached)) = &*self.recent_brokers.borrow()
            && millrace_runtime::elapsed(*since) < BROKERS_AGE
        {
            return Ok(Rc::clone(cached));
        }
        let (cluster_queries, local_id) = (&self.cluster_queries, self.shard.broker());
        let others = cluster_queries.other_brokers();
        let (responses, failed_brokers) = cluster_queries
            .call_all(caller, others, &ClusterQuery::Broker)
            .await;
        let local = (local_id, cluster_queries.local_status().await?);
        let all: Rc<HashMap<_, _>> = Rc::new(responses.into_iter().chain([local]).collect());
        let now = millrace_runtime::now();
        let brokers = Rc::new(Brokers {
            earlier: self.brokers.compare(now, WINDOW, Rc::clone(&all)),
            now: all,
            failed_brokers,
        });
        self.recent_brokers
            .replace(Some((now, Rc::clone(&brokers))));
        Ok(brokers)
    }

    /// Returns the size and throughput of each topic's open partitions on all brokers. With
    /// `as_order`, the result is cached for longer.
    pub(super) async fn topic_rates(
        &self,
        caller: &Caller<'_>,
        as_order: bool,
    ) -> Result<Rc<TopicRates>, Rejection> {
        // The first sample has no rates, so its order is not worth keeping stable.
        let max = |cached: &TopicRates| {
            let has_rates = cached.by_topic.values().any(|(_, rates)| rates.is_some());
            match as_order && has_rates {
                true => ORDER_AGE,
                false => RATES_AGE,
            }
        };
        if let Some((since, cached)) = &*self.order.borrow()
            && millrace_runtime::elapsed(*since) < max(cached)
        {
            return Ok(Rc::clone(cached));
        }
        let cluster_queries = &self.cluster_queries;
        let others = cluster_queries.other_brokers();
        let (responses, failed_brokers) = cluster_queries
            .call_all(caller, others, &ClusterQuery::Topics)
            .await;
        let mut sums = figures::by_topic(&self.shard).await?;
        let mut pace = self.shard.pace();
        for TopicOverview(topic, sum) in responses
            .into_iter()
            .flat_map(|(_, response): (_, Vec<_>)| response)
        {
            pace.step().await;
            sums.entry(topic).or_default().add(sum.bytes, sum.taken);
        }
        let sums = Rc::new(sums);
        let now = millrace_runtime::now();
        let earlier = self.topics.compare(now, ORDER_AGE, Rc::clone(&sums));
        let rates = sums.iter().map(|(topic, sum)| {
            let rates = earlier.as_ref().map(|(age, earlier)| {
                let before = earlier.get(topic).copied().unwrap_or_default();
                let rate = |now: u64, before| now.saturating_sub(before) as f64 / age.as_secs_f64();
                [
                    rate(sum.taken.bytes, before.taken.bytes),
                    rate(sum.taken.records, before.taken.records),
                ]
            });
            (*topic, (*sum, rates))
        });
        let mut by_topic = HashMap::with_capacity_and_hasher(sums.len(), Default::default());
        pace.for_each(rates, |rate| by_topic.extend([rate])).await;
        let rates = Rc::new(TopicRates {
            by_topic,
            failed_brokers,
        });
        self.order.replace(Some((now, Rc::clone(&rates))));
        Ok(rates)
    }
}

fn overloaded(_: BudgetError) -> Rejection {
    let message = "too many concurrent record reads in the console; try again";
    Rejection::new(ErrorCode::ThrottlingQuotaExceeded, message)
}
