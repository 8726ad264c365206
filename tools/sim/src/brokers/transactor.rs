//! A transactional producer that behaves like Kafka's clients, with either protocol version. It
//! writes to several partitions and commits a group's offset. It commits, aborts, times out,
//! crashes mid-transaction, and returns under the same transactional id. Occasionally it triggers a
//! fault in the broker that has just responded, whose guarantees must still hold.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use millrace_kafka::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, EndTxnRequest,
    InitProducerIdRequest, OffsetFetchRequest, Response, TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use millrace_model::{ErrorCode, ProducerEpoch, ProducerId, ProducerStamp, Sequence};
use millrace_runtime::{elapsed, now, random, sleep};

use super::client::CoordinatorType;
use super::context::{ClientContext, TOPIC};
use super::coordinator::Coordinator;
use super::producer::request;
use super::requests;
use super::sending::{Batch, PendingBatches, SendParams};
use super::transactions::TransactionName;
use crate::trace::Violation;

const INIT_PRODUCER_ID: i16 = 4;
const ADD_PARTITIONS: i16 = 3;
const ADD_OFFSETS: i16 = 3;
const OFFSET_COMMIT: i16 = 7;
const OFFSET_FETCH: i16 = 7;

/// The minimum transaction timeout, and the maximum random addition to it.
const MIN_TIMEOUT: Duration = Duration::from_millis(2_500);
const MAX_EXTRA_TIMEOUT_MS: u64 = 2_000;

/// The longest pause within a transaction that is meant to commit in time.
const PAUSE_MS: u64 = 1_000;

/// The maximum skew between wall clocks. A new coordinator measures timeouts with its own clock.
const MAX_CLOCK_SKEW: Duration = Duration::from_millis(1_500);

/// The transaction protocol version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flow {
    /// The producer adds partitions and groups explicitly, and keeps its epoch.
    Tv1,
    /// Partitions and groups are added implicitly, and each transaction has its own epoch.
    Tv2,
}

impl Flow {
    fn produce_version(self) -> i16 {
        match self {
            Self::Tv1 => 11,
            Self::Tv2 => 12,
        }
    }

    fn offset_commit_version(self) -> i16 {
        match self {
            Self::Tv1 => 3,
            Self::Tv2 => 5,
        }
    }

    fn end_txn_version(self) -> i16 {
        match self {
            Self::Tv1 => 4,
            Self::Tv2 => 5,
        }
    }
}

/// How the producer intends to end a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Plan {
    Commit,
    Abort,
    /// Commit too late.
    CommitLate,
    /// Crash while batches are in flight.
    Crash,
    /// Crash right after requesting the commit.
    CommitAndCrash,
}

impl Plan {
    fn random() -> Self {
        match random() % 16 {
            0..=9 => Self::Commit,
            10..=11 => Self::Abort,
            12 => Self::CommitLate,
            13..=14 => Self::Crash,
            _ => Self::CommitAndCrash,
        }
    }
}

/// The producer's next step after a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextStep {
    Continue,
    /// The producer reinitializes its transactional id, fencing its previous instance.
    Reinitialize,
}

/// A producer id with its epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Identity {
    id: i64,
    epoch: i16,
}

/// A transactional producer that reports its transactions to the checker.
pub(super) struct Transactor {
    context: ClientContext,
    partitions: i32,
    number: u32,
    flow: Flow,
    id: String,
    timeout: Duration,
    coordinator: Coordinator,
    group: Coordinator,
    identity: Identity,
    /// The next sequence of each partition.
    sequences: BTreeMap<i32, i32>,
    /// The number of the next transaction.
    next: u64,
    /// The fenced previous instance of this producer, and its next sequence.
    zombie: Option<(Identity, i32)>,
}

impl Transactor {
    pub(super) fn new(context: &ClientContext, partitions: i32, number: u32, flow: Flow) -> Self {
        let id = format!("copier-{number}");
        let client = &context.client;
        Self {
            partitions,
            number,
            flow,
            timeout: MIN_TIMEOUT,
            coordinator: Coordinator::new(client, CoordinatorType::Transactions, &id),
            group: Coordinator::new(client, CoordinatorType::Group, &id),
            identity: Identity { id: -1, epoch: -1 },
            sequences: BTreeMap::new(),
            next: 0,
            zombie: None,
            id,
            context: context.clone(),
        }
    }

    /// Runs transactions until the quiet phase. The coordinator aborts any that is left open.
    pub(super) async fn run(mut self) {
        while !self.context.is_quiet.get() {
            let sequence = self.sequences.get(&0).copied().unwrap_or(0);
            let before = (self.identity, sequence);
            self.timeout = MIN_TIMEOUT + Duration::from_millis(random() % MAX_EXTRA_TIMEOUT_MS);
            self.init_producer_id(Identity { id: -1, epoch: -1 }).await;
            self.check_stable_offset().await;
            self.zombie = Some(before).filter(|(before, _)| before.id >= 0);
            if random().is_multiple_of(8) {
                self.act_as_zombie().await;
            }
            while !self.context.is_quiet.get() && self.transact().await == NextStep::Continue {
                sleep(Duration::from_millis(random() % 20)).await;
            }
            self.coordinator.disconnect();
            self.group.disconnect();
        }
        self.check_stable_offset().await;
    }

    fn report_violation(&self, message: &str) {
        let (number, flow) = (self.number, self.flow);
        let message = format!("producer {number} in the flow {flow:?} {message}");
        self.context.note(Err(Violation(message)));
    }

    /// Initializes the transactional id, either as a new instance or as the producer `before`.
    async fn init_producer_id(&mut self, before: Identity) {
        let request = InitProducerIdRequest {
            transactional_id: Some(self.id.clone()),
            transaction_timeout_ms: i32::try_from(self.timeout.as_millis()).unwrap_or(i32::MAX),
            producer_id: before.id,
            producer_epoch: before.epoch,
        };
        match self.coordinator.call(INIT_PRODUCER_ID, request).await {
            (Response::InitProducerId(initialized), ErrorCode::None) => {
                self.adopt_identity(initialized.producer_id, initialized.producer_epoch);
            }
            (_, code) => self.report_violation(&format!("cannot begin after {before:?}: {code:?}")),
        }
    }

    fn adopt_identity(&mut self, id: i64, epoch: i16) {
        tracing::debug!(
            number = self.number,
            id,
            epoch,
            "a producer received an epoch"
        );
        self.context
            .note(self.context.transactions.check_identity(id, epoch));
        self.identity = Identity { id, epoch };
        self.sequences.clear();
    }

    async fn transact(&mut self) -> NextStep {
        let (plan, started_at) = (Plan::random(), now());
        let name = self.next_name();
        tracing::debug!(?name, ?plan, flow = ?self.flow, "a transaction begins");
        let written = self.write(name, plan).await;
        if plan == Plan::Crash {
            return NextStep::Reinitialize;
        }
        if let Err(code) = written {
            self.check_expected(code, elapsed(started_at));
            return self.recover(name, started_at).await;
        }
        if random().is_multiple_of(4) {
            self.act_as_zombie().await;
        }
        self.pause_mid_transaction(plan).await;
        if plan == Plan::CommitAndCrash {
            self.context.transactions.record_commit_request(name);
            let request = self.end_request(self.identity, true);
            let coordinator = self.coordinator.broker();
            self.coordinator
                .send_only(self.flow.end_txn_version(), request)
                .await;
            self.inject_fault(coordinator).await;
            return NextStep::Reinitialize;
        }
        self.end(name, plan != Plan::Abort, started_at).await
    }

    /// Pauses in the middle of a transaction, until after its timeout if that is the plan.
    async fn pause_mid_transaction(&self, plan: Plan) {
        if plan == Plan::CommitLate && random().is_multiple_of(2) {
            sleep(self.timeout + Duration::from_millis(random() % MAX_EXTRA_TIMEOUT_MS)).await;
        } else if random().is_multiple_of(8) {
            sleep(Duration::from_millis(random() % PAUSE_MS)).await;
        }
    }

    /// Occasionally requests an immediate fault in the broker that has just acted, before other
    /// brokers may know of the action.
    async fn inject_fault(&self, broker: Option<SocketAddr>) {
        if random().is_multiple_of(16) {
            sleep(Duration::from_micros(random() % 3_000)).await;
            self.context.fault_target.set(broker);
        }
    }

    fn next_name(&mut self) -> TransactionName {
        let number = self.next;
        self.next += 1;
        TransactionName {
            producer: self.number,
            number,
        }
    }

    /// Checks that a fatal error is explained by the transaction's timeout, because no other
    /// producer uses the id.
    fn check_expected(&self, code: ErrorCode, age: Duration) {
        if age + MAX_CLOCK_SKEW < self.timeout {
            let timeout = self.timeout;
            self.report_violation(&format!(
                "got {code:?} after {age:?} of a transaction with a timeout of {timeout:?}"
            ));
        }
    }

    /// Aborts a transaction that cannot be committed. If batches may or may not have arrived, only
    /// a new epoch restores known sequences.
    async fn recover(&mut self, name: TransactionName, started_at: Instant) -> NextStep {
        let after = self.end(name, false, started_at).await;
        if after == NextStep::Continue && self.flow == Flow::Tv1 {
            self.init_producer_id(self.identity).await;
        }
        after
    }

    async fn end(&mut self, name: TransactionName, commits: bool, started_at: Instant) -> NextStep {
        if commits {
            self.context.transactions.record_commit_request(name);
        }
        let request = self.end_request(self.identity, commits);
        let (response, code) = self
            .coordinator
            .call(self.flow.end_txn_version(), request)
            .await;
        tracing::debug!(?name, commits, ?code, "a transaction ends");
        let Response::EndTxn(ended) = response else {
            panic!("expected an EndTxn response, got {response:?}");
        };
        self.inject_fault(self.coordinator.broker()).await;
        let is_done = code == ErrorCode::None;
        self.context
            .transactions
            .record_outcome(name, is_done && commits);
        if !is_done {
            // The transaction may have timed out while the coordinator was unreachable.
            self.check_expected(code, elapsed(started_at));
            return NextStep::Reinitialize;
        }
        if self.flow == Flow::Tv2 {
            self.adopt_identity(ended.producer_id, ended.producer_epoch);
        }
        if commits && random().is_multiple_of(4) {
            self.check_stable_offset().await;
        }
        NextStep::Continue
    }

    fn end_request(&self, producer: Identity, committed: bool) -> EndTxnRequest {
        EndTxnRequest {
            transactional_id: self.id.clone(),
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            committed,
        }
    }

    /// Writes in one or two rounds, and commits the group's offset before one of them, after them,
    /// or not at all.
    async fn write(&mut self, name: TransactionName, plan: Plan) -> Result<(), ErrorCode> {
        let (rounds, offset_at) = (1 + random() % 2, random() % 4);
        let mut record = 0;
        for round in 0..rounds {
            if offset_at == round {
                self.commit_offset(name).await?;
            }
            if round > 0 {
                self.pause_mid_transaction(plan).await;
            }
            self.produce(name, plan, &mut record).await?;
            if plan == Plan::Crash {
                return Ok(());
            }
        }
        if offset_at == rounds {
            self.commit_offset(name).await?;
        }
        Ok(())
    }

    async fn produce(
        &mut self,
        name: TransactionName,
        plan: Plan,
        record: &mut u64,
    ) -> Result<(), ErrorCode> {
        let chosen_partition = i32::try_from(random() % 1_000).unwrap_or(0) % self.partitions;
        let partitions = 0..self.partitions;
        let partitions =
            partitions.filter(|at| *at == chosen_partition || random().is_multiple_of(2));
        let partitions: Vec<i32> = partitions.collect();
        if self.flow == Flow::Tv1 {
            self.add(&partitions).await?;
        }
        let mut pending = Vec::new();
        for partition in partitions {
            let batches = (0..1 + random() % 3).map(|_| {
                let len = 1 + random() % 2;
                let records = (*record..*record + len).map(|at| name.record(at)).collect();
                *record += len;
                let next = self.sequences.entry(partition).or_default();
                let sequence = *next;
                *next += i32::try_from(len).expect("batches are short");
                Batch { sequence, records }
            });
            pending.push(PendingBatches::new(partition, batches.collect()));
        }
        let params = SendParams {
            transactional_id: &self.id,
            stamp: self.identity.stamp(),
            version: self.flow.produce_version(),
        };
        while pending
            .iter()
            .any(|unacknowledged| !unacknowledged.batches.is_empty())
        {
            for unacknowledged in &mut pending {
                unacknowledged.send(&self.context, &params).await;
            }
            if plan == Plan::Crash {
                return Ok(());
            }
            for unacknowledged in &mut pending {
                unacknowledged
                    .receive_responses(&self.context, name, params.version)
                    .await?;
            }
        }
        Ok(())
    }

    async fn add(&mut self, partitions: &[i32]) -> Result<(), ErrorCode> {
        let request = AddPartitionsToTxnRequest {
            transactional_id: self.id.clone(),
            producer_id: self.identity.id,
            producer_epoch: self.identity.epoch,
            topics: vec![AddPartitionsToTxnTopic {
                name: TOPIC.to_owned(),
                partitions: partitions.to_vec(),
            }],
            ..Default::default()
        };
        into_result(self.coordinator.call(ADD_PARTITIONS, request).await)
    }

    /// Commits the transaction's number as the group's offset, within the transaction.
    async fn commit_offset(&mut self, name: TransactionName) -> Result<(), ErrorCode> {
        let Identity { id, epoch } = self.identity;
        if self.flow == Flow::Tv1 {
            let request = AddOffsetsToTxnRequest {
                transactional_id: self.id.clone(),
                producer_id: id,
                producer_epoch: epoch,
                group_id: self.id.clone(),
            };
            into_result(self.coordinator.call(ADD_OFFSETS, request).await)?;
        }
        self.context.transactions.record_offset_commit(name);
        let request = TxnOffsetCommitRequest {
            transactional_id: self.id.clone(),
            group_id: self.id.clone(),
            producer_id: id,
            producer_epoch: epoch,
            topics: vec![TxnOffsetCommitRequestTopic {
                name: TOPIC.to_owned(),
                partitions: vec![TxnOffsetCommitRequestPartition {
                    partition_index: 0,
                    committed_offset: i64::try_from(name.number).expect("the count is small"),
                    ..TxnOffsetCommitRequestPartition::default()
                }],
            }],
            ..TxnOffsetCommitRequest::default()
        };
        into_result(
            self.group
                .call(self.flow.offset_commit_version(), request)
                .await,
        )?;
        self.inject_fault(self.group.broker()).await;
        if random().is_multiple_of(8) {
            self.commit_outside_transaction().await;
        }
        Ok(())
    }

    /// Commits a group offset outside the transaction, superseding the pending one. The checker
    /// treats it as a committed transaction with its own number.
    async fn commit_outside_transaction(&mut self) {
        let name = self.next_name();
        let offset = i64::try_from(name.number).expect("the count is small");
        let request = requests::offset_commit(&self.id, TOPIC, [0], offset);
        self.context.transactions.record_offset_commit(name);
        self.context.transactions.record_commit_request(name);
        match into_result(self.group.call(OFFSET_COMMIT, request).await) {
            Ok(()) => self.context.transactions.record_outcome(name, true),
            Err(code) => self.report_violation(&format!("cannot commit an offset: {code:?}")),
        }
    }

    /// Fetches and checks the group's stable offset.
    async fn check_stable_offset(&mut self) {
        let request = OffsetFetchRequest {
            require_stable: true,
            ..requests::offset_fetch(&self.id, TOPIC, 1)
        };
        match self.group.call(OFFSET_FETCH, request).await {
            (Response::OffsetFetch(found), ErrorCode::None) => {
                let offset = found.topics[0].partitions[0].committed_offset;
                tracing::debug!(number = self.number, offset, "fetched a group's offset");
                let fits = self
                    .context
                    .transactions
                    .check_fetched_offset(self.number, offset);
                self.context.note(fits);
            }
            (_, code) => self.report_violation(&format!("cannot fetch its offset: {code:?}")),
        }
    }

    /// Acts as the fenced previous instance, and checks that its requests are rejected.
    async fn act_as_zombie(&mut self) {
        let Some((before, sequence)) = self.zombie.take() else {
            return;
        };
        let commit = self.end_request(before, true);
        let (_, code) = self
            .coordinator
            .call(self.flow.end_txn_version(), commit)
            .await;
        if code == ErrorCode::None {
            self.report_violation("commits although another producer has taken its id");
        }
        let name = self.next_name();
        let Some((mut link, _)) = self.context.client.leader(TOPIC, 0).await else {
            return;
        };
        let stamp = ProducerStamp {
            base_sequence: Sequence(sequence),
            ..before.stamp()
        };
        let records = std::iter::once(name.record(0));
        let request = request(
            &self.context,
            0,
            Some(self.id.as_str()),
            Some(stamp),
            records,
        );
        if let Some(Response::Produce(response)) = link
            .exchange(self.flow.produce_version(), &request.into(), MAX_CLOCK_SKEW)
            .await
            && response.responses[0].partition_responses[0].error_code == 0
        {
            self.report_violation("writes although another producer has taken its id");
        }
    }
}

impl Identity {
    fn stamp(self) -> ProducerStamp {
        ProducerStamp {
            id: ProducerId(self.id),
            epoch: ProducerEpoch(self.epoch),
            base_sequence: Sequence(0),
        }
    }
}

fn into_result((_, code): (Response, ErrorCode)) -> Result<(), ErrorCode> {
    match code {
        ErrorCode::None => Ok(()),
        code => Err(code),
    }
}
