//! An idempotent producer's id, and its transactions.

use std::collections::BTreeSet;
use std::time::Duration;

use millrace_kafka::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTopic, EndTxnRequest, InitProducerIdRequest,
};
use millrace_model::{ErrorCode, ProducerEpoch, ProducerId, ProducerStamp, Sequence};

use crate::application::Plan;
use crate::kafka::{Cluster, Coordinator, CoordinatorKey, KafkaError};

/// Kafka's `transaction.timeout.ms`. It is added to the length of a transaction.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Obtains a producer id if the plan needs one.
pub(super) async fn register(
    cluster: &Cluster,
    plan: &Plan,
    producer: usize,
) -> Result<(Option<ProducerStamp>, Option<Transactions>), KafkaError> {
    let settings = &plan.topic(producer).producers;
    if !settings.idempotent {
        return Ok((None, None));
    }
    let id = settings.transaction.map(|_| plan.name(producer));
    let mut coordinator = Coordinator::new(
        cluster,
        id.clone()
            .map_or(CoordinatorKey::ProducerId, CoordinatorKey::Transaction),
    );
    let length = settings.transaction.unwrap_or_default();
    let request = InitProducerIdRequest {
        transactional_id: id.clone(),
        transaction_timeout_ms: (TIMEOUT + length)
            .as_millis()
            .try_into()
            .unwrap_or(i32::MAX),
        ..Default::default()
    };
    let response = coordinator
        .call(request, |response| response.error_code)
        .await?;
    let stamp = ProducerStamp {
        id: ProducerId(response.producer_id),
        epoch: ProducerEpoch(response.producer_epoch),
        base_sequence: Sequence(0),
    };
    let topic = plan.topic(producer).name.clone();
    let transactions = id.map(|id| Transactions {
        id,
        commit_at: None,
        coordinator,
        stamp,
        topic,
        length,
        partitions: BTreeSet::new(),
    });
    Ok((Some(stamp), transactions))
}

/// The consecutive transactions of a producer.
pub(super) struct Transactions {
    pub(super) id: String,
    /// When the open transaction is to be committed.
    pub(super) commit_at: Option<Duration>,
    coordinator: Coordinator,
    stamp: ProducerStamp,
    topic: String,
    length: Duration,
    partitions: BTreeSet<usize>,
}

impl Transactions {
    /// Adds the partitions that are new to the transaction. The first one opens it.
    pub(super) async fn add(
        &mut self,
        partitions: Vec<usize>,
        now: Duration,
    ) -> Result<(), KafkaError> {
        let new = partitions
            .into_iter()
            .filter(|partition| self.partitions.insert(*partition));
        let partitions: Vec<_> = new.map(|partition| partition as i32).collect();
        if partitions.is_empty() {
            return Ok(());
        }
        self.commit_at.get_or_insert(now + self.length);
        let request = AddPartitionsToTxnRequest {
            transactional_id: self.id.clone(),
            producer_id: self.stamp.id.0,
            producer_epoch: self.stamp.epoch.0,
            topics: vec![AddPartitionsToTxnTopic {
                name: self.topic.clone(),
                partitions,
            }],
            ..Default::default()
        };
        let added = self.coordinator.call(request, |response| {
            let results = response
                .results_by_topic
                .iter()
                .flat_map(|topic| &topic.results_by_partition);
            let errors = results
                .map(|result| result.partition_error_code)
                .filter(|code| *code != 0);
            errors
                .min_by_key(|code| *code == ErrorCode::OperationNotAttempted as i16)
                .unwrap_or(0)
        });
        added.await.map(drop)
    }

    pub(super) async fn commit(&mut self) -> Result<(), KafkaError> {
        let request = EndTxnRequest {
            transactional_id: self.id.clone(),
            producer_id: self.stamp.id.0,
            producer_epoch: self.stamp.epoch.0,
            committed: true,
        };
        self.coordinator
            .call(request, |response| response.error_code)
            .await?;
        self.partitions.clear();
        self.commit_at = None;
        Ok(())
    }
}
