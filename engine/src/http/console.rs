//! What the console remembers between two requests. All of it is made when somebody looks, and small.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_lite::future::poll_fn;
use millrace_latency::Document;
use millrace_model::{BrokerId, ErrorCode, TopicId};
use millrace_replication::Refusal;
use millrace_replication::quorum::Index;
use millrace_runtime::collections::HashMap;

use super::api::SeenGroups;
use super::looks::Looks;
use super::sessions::Sessions;
use crate::budget::{BudgetError, MemoryBudget, Permit};
use crate::neighbours::{AboutBroker, AboutTopic, Neighbours, Question, Unheard};
use crate::observe::{self, Glance};
use crate::operations::Caller;
use crate::operations::figures::{self, Sum};
use crate::shard::Shard;

/// The order of topics by size or by rate is so old at most: who turns pages wants it to hold still.
const ORDER_AGE: Duration = Duration::from_secs(10);

/// The rates of topics are so old at most, whoever looks: each look walks over all open partitions.
const RATES_AGE: Duration = Duration::from_secs(2);

/// What brokers tell of themselves is so old at most.
const BROKERS_AGE: Duration = Duration::from_millis(900);

/// How long rates are taken over.
const WINDOW: Duration = Duration::from_secs(4);

/// Requests that read records at a time.
const READERS: usize = 4;

/// Searches, and tabs that follow a topic, at a time.
const WATCHERS: usize = 16;

/// More than so many of either that wait are turned away.
const WAITING: usize = 32;

/// See the module's documentation.
pub(super) struct Console {
    pub(super) shard: Rc<Shard>,
    pub(super) sessions: Sessions,
    pub(super) neighbours: Rc<Neighbours>,
    /// What each broker had told of itself.
    pub(super) brokers: Looks<HashMap<BrokerId, AboutBroker>>,
    /// What topics had, for their rates.
    topics: Looks<HashMap<TopicId, Sum>>,
    /// What the latencies were, and what each shard had counted.
    pub(super) documents: Looks<BTreeMap<BrokerId, Document>>,
    /// The same, for who looks at one broker only.
    pub(super) one_document: Looks<BTreeMap<BrokerId, Document>>,
    pub(super) groups: SeenGroups,
    readers: MemoryBudget,
    watchers: MemoryBudget,
    glance: RefCell<Option<(Index, Rc<Glance>)>>,
    order: RefCell<Option<(Instant, Rc<TopicRates>)>>,
    lately: RefCell<Option<(Instant, Rc<Brokers>)>>,
    /// Processor time on this shard that all requests have taken.
    cost: Cell<Duration>,
}

/// What each topic has, and what came a second.
#[derive(Default)]
pub(super) struct TopicRates {
    pub(super) of: HashMap<TopicId, (Sum, Option<[f64; 2]>)>,
    /// Brokers whose part is missing.
    pub(super) unheard: Vec<Unheard>,
}

/// What brokers tell of themselves.
#[derive(Default)]
pub(super) struct Brokers {
    pub(super) now: Rc<HashMap<BrokerId, AboutBroker>>,
    /// The same some seconds ago, and how long ago that was.
    pub(super) earlier: Option<(Duration, Rc<HashMap<BrokerId, AboutBroker>>)>,
    pub(super) unheard: Vec<Unheard>,
}

impl Console {
    pub(super) fn new(shard: &Rc<Shard>) -> Rc<Self> {
        Rc::new(Self {
            shard: Rc::clone(shard),
            sessions: Sessions::default(),
            neighbours: Neighbours::new(shard),
            brokers: Looks::default(),
            topics: Looks::default(),
            documents: Looks::default(),
            one_document: Looks::default(),
            groups: SeenGroups::default(),
            readers: MemoryBudget::new(READERS, WAITING),
            watchers: MemoryBudget::new(WATCHERS, WAITING),
            glance: RefCell::default(),
            order: RefCell::default(),
            lately: RefCell::default(),
            cost: Cell::default(),
        })
    }

    /// Answers a request, and counts the time in which it ran.
    pub(super) async fn counting<T>(&self, answer: impl Future<Output = T>) -> T {
        let mut answer = pin!(answer);
        poll_fn(|cx| {
            let begun = millrace_runtime::now();
            let polled = answer.as_mut().poll(cx);
            self.spent(millrace_runtime::elapsed(begun));
            match polled {
                Poll::Ready(answer) => Poll::Ready(answer),
                Poll::Pending => Poll::Pending,
            }
        })
        .await
    }

    /// Waits for a place among those who read records.
    pub(super) async fn turn(&self) -> Result<Permit, Refusal> {
        self.readers.acquire(1).await.map_err(crowded)
    }

    /// Waits for a place among those who read for as long as they like.
    pub(super) async fn long_turn(&self) -> Result<Permit, Refusal> {
        self.watchers.acquire(1).await.map_err(crowded)
    }

    /// Counts time that was taken elsewhere.
    pub(super) fn spent(&self, time: Duration) {
        self.cost.set(self.cost.get() + time);
    }

    pub(super) fn cost_ms(&self) -> f64 {
        self.cost.get().as_secs_f64() * 1e3
    }

    /// The cluster at a glance: looked at anew when it has changed.
    pub(super) async fn glance(&self) -> Rc<Glance> {
        let cluster = self.shard.metadata().cluster().clone();
        if let Some((applied, known)) = &*self.glance.borrow()
            && *applied == cluster.applied()
        {
            return Rc::clone(known);
        }
        let glance = Rc::new(observe::glance(&self.shard, &cluster).await);
        self.glance
            .replace(Some((cluster.applied(), Rc::clone(&glance))));
        glance
    }

    /// What all brokers tell of themselves. Pages that are open at the same time share it.
    pub(super) async fn all_brokers(&self, caller: &Caller<'_>) -> Result<Rc<Brokers>, Refusal> {
        if let Some((since, known)) = &*self.lately.borrow()
            && millrace_runtime::elapsed(*since) < BROKERS_AGE
        {
            return Ok(Rc::clone(known));
        }
        let (neighbours, here) = (&self.neighbours, self.shard.broker());
        let others = neighbours.others();
        let (heard, unheard) = neighbours.ask_all(caller, others, &Question::Broker).await;
        let own = (here, neighbours.own().await?);
        let all: Rc<HashMap<_, _>> = Rc::new(heard.into_iter().chain([own]).collect());
        let now = millrace_runtime::now();
        let brokers = Rc::new(Brokers {
            earlier: self.brokers.compare(now, WINDOW, Rc::clone(&all)),
            now: all,
            unheard,
        });
        self.lately.replace(Some((now, Rc::clone(&brokers))));
        Ok(brokers)
    }

    /// What topics have in their open partitions, on all brokers, and their rates. It holds still for longer where it is to be an order.
    pub(super) async fn topic_rates(
        &self,
        caller: &Caller<'_>,
        as_order: bool,
    ) -> Result<Rc<TopicRates>, Refusal> {
        // A first look has no rates, and is no order to hold on to.
        let most = |known: &TopicRates| {
            let has_rates = known.of.values().any(|(_, rates)| rates.is_some());
            match as_order && has_rates {
                true => ORDER_AGE,
                false => RATES_AGE,
            }
        };
        if let Some((since, known)) = &*self.order.borrow()
            && millrace_runtime::elapsed(*since) < most(known)
        {
            return Ok(Rc::clone(known));
        }
        let neighbours = &self.neighbours;
        let others = neighbours.others();
        let (heard, unheard) = neighbours.ask_all(caller, others, &Question::Topics).await;
        let mut sums = figures::by_topic(&self.shard).await?;
        let mut pace = self.shard.pace();
        for AboutTopic(topic, sum) in heard.into_iter().flat_map(|(_, told): (_, Vec<_>)| told) {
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
        let mut of = HashMap::with_capacity_and_hasher(sums.len(), Default::default());
        pace.for_each(rates, |rate| of.extend([rate])).await;
        let rates = Rc::new(TopicRates { of, unheard });
        self.order.replace(Some((now, Rc::clone(&rates))));
        Ok(rates)
    }
}

fn crowded(_: BudgetError) -> Refusal {
    let message = "too many read records by the console already; try again";
    Refusal::new(ErrorCode::ThrottlingQuotaExceeded, message)
}
