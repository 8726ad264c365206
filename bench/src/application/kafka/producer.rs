//! A producer with one connection to each leader. It sends what the accumulator has ready.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use millrace_kafka::{ApiKey, PartitionProduceData, ProduceRequest, ProduceResponse};
use millrace_model::ErrorCode;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::accumulator::{Accumulator, Batch};
use super::identity::{Transactions, register};
use crate::application::ProducerSettings;
use crate::application::ledger::Ledger;
use crate::application::source::Source;
use crate::application::timer::Timer;
use crate::kafka::{BACKOFF, Cluster, KafkaError, Leaders, pipeline, produce_request};
use crate::{BenchError, payload};

/// The most records that are batched before responses are handled again.
const RECORDS_PER_TURN: usize = 2_048;

/// Kafka's `NETWORK_EXCEPTION`. It is retriable, and Millrace never sends it.
const NETWORK_EXCEPTION: i16 = 13;

pub(crate) struct Producer {
    ledger: Arc<Ledger>,
    index: usize,
    cluster: Cluster,
    batches: Accumulator,
    transactions: Option<Transactions>,
    brokers: Vec<Broker>,
    is_refreshing: bool,
    slack: Duration,
    /// The in-flight limit bounds both this channel and those of the brokers.
    events: mpsc::UnboundedReceiver<Event>,
    notify: mpsc::UnboundedSender<Event>,
    tasks: JoinSet<()>,
}

struct Broker {
    address: Arc<str>,
    requests: Option<mpsc::UnboundedSender<ProduceRequest>>,
    in_flight: VecDeque<Vec<Batch>>,
}

enum Event {
    Response {
        broker: usize,
        at: Duration,
        response: Option<ProduceResponse>,
    },
    Disconnected {
        broker: usize,
        error: KafkaError,
    },
    Metadata(Result<Leaders, KafkaError>),
}

impl Producer {
    pub(in crate::application) async fn open(
        cluster: &Cluster,
        ledger: &Arc<Ledger>,
        index: usize,
    ) -> Result<Self, KafkaError> {
        let (stamp, transactions) = register(cluster, &ledger.plan, index).await?;
        let (notify, events) = mpsc::unbounded_channel();
        let mut producer = Self {
            ledger: Arc::clone(ledger),
            index,
            cluster: cluster.clone(),
            batches: Accumulator::new(ledger, index, stamp),
            transactions,
            brokers: Vec::new(),
            is_refreshing: false,
            slack: ledger.plan.slack(index),
            events,
            notify,
            tasks: JoinSet::new(),
        };
        producer.handle(Event::Metadata(
            cluster.leaders(&ledger.plan.topic(index).name).await,
        ))?;
        for broker in 0..producer.brokers.len() {
            producer.connection(broker);
        }
        Ok(producer)
    }

    pub(in crate::application) async fn run(
        mut self,
        mut source: Source,
    ) -> Result<(), BenchError> {
        let ledger = Arc::clone(&self.ledger);
        let result = ledger.unless_finished(self.send_all(&mut source)).await;
        source.abandon(ledger.now());
        result.unwrap_or(Ok(()))
    }

    async fn send_all(&mut self, source: &mut Source) -> Result<(), BenchError> {
        let mut timer = Timer::new()?;
        self.ledger.started().await;
        loop {
            while let Ok(event) = self.events.try_recv() {
                self.handle(event)?;
            }
            let now = self.ledger.now();
            let is_closing =
                source.due(now).is_none() || self.commit_at().is_some_and(|at| at <= now);
            if is_closing && self.batches.is_empty() {
                match self
                    .transactions
                    .as_mut()
                    .filter(|open| open.commit_at.is_some())
                {
                    Some(transactions) => transactions.commit().await?,
                    None => return Ok(()),
                }
                self.ledger.account(self.index).events.transactions +=
                    u64::from(self.ledger.is_measuring());
                continue;
            }
            if !is_closing {
                self.fill(source, now).await?;
            }
            let next_due = source
                .due(now)
                .filter(|_| !is_closing && self.batches.has_room());
            let linger = next_due.map_or(Duration::ZERO, |_| self.settings().linger);
            let next_request = self.send_ready(now, linger)?;
            let next_fill = next_due.map(|due| match due <= now {
                true => now,
                // Slack beyond the end of the schedule would lower the reported rate.
                false => (due + self.slack).min(source.end()),
            });
            let wake = [
                next_request,
                next_fill,
                self.commit_at().filter(|_| !is_closing),
            ];
            let wake = wake.into_iter().flatten().min().unwrap_or(Duration::MAX);
            tokio::select! {
                biased;
                Some(event) = self.events.recv() => self.handle(event)?,
                result = timer.sleep(wake.saturating_sub(self.ledger.now())) => result?,
            }
        }
    }

    fn commit_at(&self) -> Option<Duration> {
        self.transactions.as_ref()?.commit_at
    }

    fn settings(&self) -> &ProducerSettings {
        &self.ledger.plan.topic(self.index).producers
    }

    async fn fill(&mut self, source: &mut Source, now: Duration) -> Result<(), BenchError> {
        let (timestamp, slack, mut appended) = (payload::now(), self.slack, 0);
        while appended < RECORDS_PER_TURN
            && self.batches.has_room()
            && let Some(mut record) = source.take(now)
        {
            // The slack is part of the linger time.
            record.send_delay = record.send_delay.saturating_sub(slack);
            self.batches.append(&record, timestamp)?;
            appended += 1;
        }
        if let Some(transactions) = &mut self.transactions {
            transactions
                .add(self.batches.waiting().collect(), now)
                .await?;
        }
        Ok(())
    }

    /// Sends the requests that are due, and returns when the next one is.
    fn send_ready(
        &mut self,
        now: Duration,
        linger: Duration,
    ) -> Result<Option<Duration>, BenchError> {
        let mut next: Option<Duration> = None;
        let in_flight = self.batches.max_in_flight;
        for broker in 0..self.brokers.len() {
            while self.brokers[broker].in_flight.len() < in_flight
                && let Some(at) = self.batches.ready_at(broker, linger)
            {
                if at > now {
                    next = Some(next.map_or(at, |next| next.min(at)));
                    break;
                }
                let batches = self.batches.drain(broker, now, linger)?;
                self.send(broker, batches);
            }
        }
        Ok(next)
    }

    fn send(&mut self, broker: usize, batches: Vec<Batch>) {
        let topic = self.ledger.plan.topic(self.index);
        let data = batches.iter().map(|batch| PartitionProduceData {
            index: batch.partition as i32,
            records: Some(batch.bytes.clone()),
        });
        let mut request = produce_request(&topic.name, topic.producers.acks, data.collect());
        request.transactional_id = self
            .transactions
            .as_ref()
            .map(|transactions| transactions.id.clone());
        // If the connection has failed, its event is queued and retries these batches too.
        let _ = self.connection(broker).send(request);
        let events = &mut self.ledger.account(self.index).events;
        let measured = batches.iter().filter(|batch| batch.is_measured()).count() as u64;
        events.requests += measured.min(1);
        events.batches += measured;
        self.brokers[broker].in_flight.push_back(batches);
    }

    fn connection(&mut self, broker: usize) -> &mpsc::UnboundedSender<ProduceRequest> {
        let Broker {
            address, requests, ..
        } = &mut self.brokers[broker];
        requests.get_or_insert_with(|| {
            let (sender, requests) = mpsc::unbounded_channel();
            let (cluster, address) = (self.cluster.clone(), Arc::clone(address));
            let (ledger, notify) = (Arc::clone(&self.ledger), self.notify.clone());
            self.tasks.spawn(async move {
                let respond = |response| {
                    drop(notify.send(Event::Response {
                        broker,
                        at: ledger.now(),
                        response,
                    }))
                };
                let Err(error) = pipeline(&cluster, &address, requests, respond).await;
                let _ = notify.send(Event::Disconnected { broker, error });
            });
            sender
        })
    }

    fn handle(&mut self, event: Event) -> Result<(), KafkaError> {
        match event {
            Event::Response {
                broker,
                at,
                response,
            } => {
                let batches = self.brokers[broker]
                    .in_flight
                    .pop_front()
                    .expect("a response follows its request");
                match response {
                    Some(response) => self.complete(batches, response, at)?,
                    None => batches
                        .into_iter()
                        .for_each(|batch| self.batches.acknowledge(batch, at)),
                }
            }
            Event::Disconnected { error, .. } | Event::Metadata(Err(error))
                if !error.is_retriable() =>
            {
                return Err(error);
            }
            Event::Disconnected { broker, error } => {
                let broker = &mut self.brokers[broker];
                let failure = format!(
                    "a producer's connection to {} failed: {error}",
                    broker.address
                );
                self.ledger.account(self.index).results.error(failure);
                broker.requests = None;
                for batch in std::mem::take(&mut broker.in_flight).into_iter().flatten() {
                    self.retry(batch);
                }
            }
            Event::Metadata(leaders) => {
                self.is_refreshing = false;
                self.set_leaders(leaders.unwrap_or_default());
            }
        }
        Ok(())
    }

    fn complete(
        &mut self,
        mut batches: Vec<Batch>,
        mut response: ProduceResponse,
        at: Duration,
    ) -> Result<(), KafkaError> {
        let mut results = response
            .responses
            .pop()
            .unwrap_or_default()
            .partition_responses;
        results.sort_unstable_by_key(|result| result.index);
        batches.sort_unstable_by_key(|batch| batch.partition);
        if !results
            .iter()
            .map(|result| result.index)
            .eq(batches.iter().map(|batch| batch.partition as i32))
        {
            return Err(KafkaError::Protocol(
                "the response does not match the request's partitions",
            ));
        }
        for (batch, result) in batches.into_iter().zip(results) {
            match ErrorCode::from_i16(result.error_code) {
                ErrorCode::None | ErrorCode::DuplicateSequenceNumber => {
                    self.batches.acknowledge(batch, at)
                }
                code if self.batches.is_retriable(&batch, code)
                    || result.error_code == NETWORK_EXCEPTION =>
                {
                    // A leader change is routine. Other causes would be invisible without this.
                    if !matches!(
                        code,
                        ErrorCode::NotLeaderOrFollower
                            | ErrorCode::OutOfOrderSequenceNumber
                            | ErrorCode::ConcurrentTransactions
                    ) {
                        self.ledger
                            .account(self.index)
                            .results
                            .error(format!("Produce: {code} (retried)"));
                    }
                    self.retry(batch);
                }
                code => {
                    return Err(KafkaError::Rejected {
                        api: ApiKey::Produce,
                        code,
                        message: result.error_message,
                    });
                }
            }
        }
        Ok(())
    }

    fn retry(&mut self, batch: Batch) {
        self.ledger.account(self.index).events.retries += u64::from(batch.is_measured());
        self.batches.retry(batch, self.ledger.now());
        self.refresh();
    }

    /// Requests metadata in the background, in time for the next retry.
    fn refresh(&mut self) {
        if std::mem::replace(&mut self.is_refreshing, true) {
            return;
        }
        while self.tasks.try_join_next().is_some() {}
        let (cluster, notify) = (self.cluster.clone(), self.notify.clone());
        let topic = self.ledger.plan.topic(self.index).name.clone();
        self.tasks.spawn(async move {
            tokio::time::sleep(BACKOFF / 2).await;
            let _ = notify.send(Event::Metadata(cluster.leaders(&topic).await));
        });
    }

    fn set_leaders(&mut self, leaders: Leaders) {
        if leaders.is_empty() || leaders.contains(&None) {
            self.refresh();
        }
        for (partition, address) in leaders.into_iter().enumerate() {
            let leader = address.map(|address| {
                let known = self
                    .brokers
                    .iter()
                    .position(|broker| broker.address == address);
                known.unwrap_or_else(|| {
                    self.brokers.push(Broker {
                        address,
                        requests: None,
                        in_flight: VecDeque::new(),
                    });
                    self.brokers.len() - 1
                })
            });
            self.batches.set_leader(partition, leader);
        }
    }
}
