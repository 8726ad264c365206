//! Transactional offset commits, across all groups.

use std::collections::BTreeMap;

use millrace_model::coordinator::LogBatch;
use millrace_model::{
    Now, ProducerEpoch, ProducerId, Timestamp, TransactionFlow, TransactionMarker,
};

use super::Coordinator;
use crate::pending::{PendingEffect, Producer};
use crate::{Effect, GroupRecord, Record, RecordError, Response, Ticket, TransactionalCommit};

impl Coordinator {
    /// Like [`Coordinator::replay`], for a record in a transactional batch.
    ///
    /// # Errors
    /// The record is malformed or has a newer version.
    ///
    /// # Panics
    /// If called after [`Coordinator::loaded`].
    pub fn replay_in_transaction(
        &mut self,
        producer: ProducerId,
        epoch: ProducerEpoch,
        key: &[u8],
        value: Option<&[u8]>,
        timestamp: Timestamp,
    ) -> Result<(), RecordError> {
        let producer = Producer {
            id: producer,
            epoch,
        };
        self.replay_with(key, value, timestamp, |group, record| {
            group.replay_in_transaction(producer, record);
        })
    }

    /// Applies a transaction marker, in log order.
    ///
    /// # Panics
    /// If called after [`Coordinator::loaded`].
    pub fn replay_marker(&mut self, marker: &TransactionMarker) {
        self.assert_replaying();
        self.end_in_groups(marker);
    }

    pub(super) fn commit_in_transaction(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: TransactionalCommit,
        effects: &mut Vec<Effect>,
    ) {
        let name = request.commit.group.clone();
        if let Err(code) = self.create_for_commit(now, &request.commit) {
            return self.fail(&name, ticket, code, effects);
        }
        self.with_group(now, &name, effects, |group, context| {
            match group.commit_in_transaction(context, request) {
                Ok(results) => context.respond_when_durable(ticket, Response::Committed(results)),
                Err(failure) => context.respond_when_durable(ticket, Response::Failed(failure)),
            }
        });
    }

    /// Writes the marker even if no offsets are pending, because readers of the log wait for it.
    pub(super) fn end_transaction(
        &mut self,
        ticket: Ticket,
        marker: TransactionMarker,
        flow: TransactionFlow,
        effects: &mut Vec<Effect>,
    ) {
        let groups = self.end_in_groups(&marker);
        let marker = LogBatch::Marker(marker, flow);
        self.responses
            .append_marker(groups, marker, ticket, effects);
    }

    /// Returns the pending offsets of all groups as batches. Of two offsets for one partition, the
    /// one staged first is in an earlier batch.
    pub(super) fn pending_batches(&self, effect: PendingEffect) -> impl Iterator<Item = LogBatch> {
        let mut batches: BTreeMap<(usize, Producer), Vec<Record>> = BTreeMap::new();
        for group in self.groups.values() {
            for pending in group.offsets.pending.iter(effect) {
                let record = GroupRecord::Offset {
                    group: group.name.clone(),
                    topic: pending.topic.to_owned(),
                    partition: pending.partition,
                    value: Some(pending.value.clone()),
                };
                let batch = batches.entry((pending.rank, pending.producer)).or_default();
                batch.push(record.encode());
            }
        }
        let batches = batches.into_iter();
        batches.map(|((_, producer), records)| producer.batch(records))
    }

    /// Ends the transaction in every group that has pending offsets from it, and returns those
    /// groups.
    fn end_in_groups(&mut self, marker: &TransactionMarker) -> Vec<String> {
        let names = self.transactions.groups_of(marker.producer);
        for name in &names {
            if let Some(group) = self.groups.get_mut(name) {
                group.offsets.end(marker.producer, marker.result);
                self.remove_if_empty(name);
            }
        }
        names
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use millrace_model::{CoordinatorEpoch, ErrorCode, TopicId, TransactionResult};

    use super::*;
    use crate::{
        Client, ClientOffset, CommitOffset, CommittedOffset, GroupSettings, Input, PartitionCommit,
        Request, TopicImage, TopicsImage,
    };

    /// Sends a request, completes all writes and returns the response.
    fn call(coordinator: &mut Coordinator, request: Request) -> Response {
        let request_input = Input::Request {
            ticket: Ticket(0),
            client: Client::default(),
            request,
        };
        let mut inputs = vec![request_input];
        let mut reply = None;
        while let Some(input) = inputs.pop() {
            let mut effects = Vec::new();
            coordinator.handle(Timestamp(0), input, &mut effects);
            for effect in effects {
                match effect {
                    Effect::Append { write, .. } => inputs.push(Input::Written(write)),
                    Effect::Respond { response, .. } => reply = Some(response),
                    Effect::WakeAt(_) | Effect::SendShareChanges { .. } => {}
                }
            }
        }
        reply.expect("everything is written")
    }

    fn stage(coordinator: &mut Coordinator, group: &str, producer: i64) -> Response {
        let offset = PartitionCommit {
            topic: "a".to_owned(),
            partition: 0,
            committed: CommittedOffset {
                offset: ClientOffset(producer),
                leader_epoch: None,
                metadata: String::new(),
            },
        };
        let commit = CommitOffset {
            group: group.to_owned(),
            generation_or_epoch: -1,
            member: String::new(),
            instance: None,
            retention_ms: None,
            offsets: vec![offset],
        };
        let request = Request::CommitInTransaction(TransactionalCommit {
            commit,
            producer: ProducerId(producer),
            epoch: ProducerEpoch(0),
        });
        call(coordinator, request)
    }

    fn loaded_coordinator() -> Coordinator {
        let mut coordinator = Coordinator::new(GroupSettings::default(), 0);
        let mut topics = TopicsImage::default();
        let topic = TopicImage {
            id: TopicId([1; 16]),
            partitions: 1,
        };
        topics.by_name.insert("a".to_owned(), topic);
        coordinator.loaded(Timestamp(0), Arc::new(topics), &mut Vec::new());
        coordinator
    }

    #[test]
    fn producers_of_one_partition_are_limited_until_their_transactions_end() {
        let mut coordinator = loaded_coordinator();
        let accepted = Response::Committed(vec![ErrorCode::None]);
        let rejected = Response::Committed(vec![ErrorCode::CoordinatorNotAvailable]);
        for producer in 0..1_000 {
            assert_eq!(stage(&mut coordinator, "g", producer), accepted);
        }
        assert_eq!(stage(&mut coordinator, "g", 1_000), rejected);
        assert_eq!(stage(&mut coordinator, "g", 0), accepted);
        let marker = TransactionMarker {
            producer: ProducerId(7),
            epoch: ProducerEpoch(0),
            result: TransactionResult::Abort,
            coordinator_epoch: CoordinatorEpoch(0),
        };
        let flow = TransactionFlow::Tv1;
        let end = Request::EndTransaction { marker, flow };
        assert_eq!(call(&mut coordinator, end), Response::Done);
        assert_eq!(stage(&mut coordinator, "g", 1_000), accepted);
    }

    #[test]
    fn an_open_transaction_retains_no_state_of_deleted_groups() {
        let mut coordinator = loaded_coordinator();
        for group in 0..10 {
            let group = group.to_string();
            stage(&mut coordinator, &group, 7);
            assert_eq!(coordinator.transactions.groups_of(ProducerId(7)), [&*group]);
            call(&mut coordinator, Request::Delete { group });
            assert!(coordinator.transactions.is_empty());
        }
        assert_eq!(coordinator.groups(), 0);
    }
}
