//! Checks that brokers agree about the cluster: one leader per epoch, one controller per term,
//! identical metadata at each metadata log position, and no duplicate producer ids.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use millrace_kafka::MetadataResponse;
use millrace_model::TopicId;
use millrace_wire::{ClusterDescription, MetadataCopy};

use crate::trace::{Violation, ensure};

/// The checker for what brokers report about the cluster.
#[derive(Default)]
pub(super) struct MetadataChecker {
    /// The elapsed virtual time.
    age: Rc<Cell<Duration>>,
    state: RefCell<State>,
    violation: RefCell<Option<Violation>>,
}

#[derive(Default)]
struct State {
    /// The leader and the time it was first reported, by topic, partition and leader epoch. A
    /// late CreateTopics request can reuse the name of a deleted topic, so the key includes the id.
    leaders: BTreeMap<(String, TopicId, i32, i32), (i32, Duration)>,
    /// The metadata quorum's leader, by term.
    controllers: BTreeMap<u64, u32>,
    /// The metadata's fingerprint after each metadata record.
    fingerprints: BTreeMap<u64, u64>,
    producer_ids: BTreeSet<i64>,
}

impl MetadataChecker {
    pub(super) fn new(age: &Rc<Cell<Duration>>) -> Self {
        Self {
            age: Rc::clone(age),
            ..Self::default()
        }
    }

    /// Whether a client had learned, by the time `deadline`, of a later leader epoch for a partition of
    /// the topic.
    pub(super) fn has_later_epoch(&self, topic: &str, epoch: i32, deadline: Duration) -> bool {
        let state = self.state.borrow();
        let mut leaders = state.leaders.iter();
        leaders.any(|((leader_topic, _, _, other), (_, observed))| {
            leader_topic == topic && *other > epoch && *observed <= deadline
        })
    }

    pub(super) fn violation(&self) -> Option<Violation> {
        self.violation.borrow().clone()
    }

    fn record_violation(&self, result: Result<(), Violation>) {
        if let Err(violation) = result {
            self.violation.borrow_mut().get_or_insert(violation);
        }
    }

    /// Checks the leaders in a Metadata response.
    pub(super) fn check_metadata(&self, response: &MetadataResponse) {
        for topic in &response.topics {
            let name = topic.name.as_deref().unwrap_or_default();
            for partition in topic.partitions.iter().filter(|it| it.leader_id >= 0) {
                let (index, epoch) = (partition.partition_index, partition.leader_epoch);
                self.check_leader(name, topic.topic_id, index, epoch, partition.leader_id);
            }
        }
    }

    /// Checks a report that `leader` leads a partition in an epoch.
    pub(super) fn check_leader(
        &self,
        topic: &str,
        id: TopicId,
        partition: i32,
        epoch: i32,
        leader: i32,
    ) {
        let key = (topic.to_owned(), id, partition, epoch);
        let observed = (leader, self.age.get());
        let (recorded, _) = *self
            .state
            .borrow_mut()
            .leaders
            .entry(key)
            .or_insert(observed);
        self.record_violation(match recorded == leader {
            true => Ok(()),
            false => Err(Violation(format!(
                "brokers {recorded} and {leader} are both reported as leader of {topic}-{partition} \
                 in epoch {epoch}"
            ))),
        });
    }

    /// Checks the controller in a cluster description.
    pub(super) fn check_controller(&self, description: &ClusterDescription) {
        let Some(controller) = description.controller else {
            return;
        };
        let mut state = self.state.borrow_mut();
        let recorded = *state
            .controllers
            .entry(description.term)
            .or_insert(controller.0);
        self.record_violation(match recorded == controller.0 {
            true => Ok(()),
            false => Err(Violation(format!(
                "brokers {recorded} and {controller} both lead the quorum in term {}",
                description.term
            ))),
        });
    }

    /// Checks the fingerprints of the metadata copies.
    pub(super) fn check_fingerprints(&self, copies: &[MetadataCopy]) {
        let mut state = self.state.borrow_mut();
        for copy in copies {
            let Some(copy_state) = &copy.state else {
                continue;
            };
            let recorded = *state
                .fingerprints
                .entry(copy_state.applied)
                .or_insert(copy_state.fingerprint);
            self.record_violation(match recorded == copy_state.fingerprint {
                true => Ok(()),
                false => Err(Violation(format!(
                    "after record {}, the metadata of broker {} differs from that of another broker",
                    copy_state.applied, copy.broker
                ))),
            });
        }
    }

    /// Checks that a newly assigned producer id is unique.
    pub(super) fn check_producer_id(&self, id: i64) {
        let is_new = self.state.borrow_mut().producer_ids.insert(id);
        self.record_violation(ensure_new_id(id, is_new));
    }
}

fn ensure_new_id(id: i64, is_new: bool) -> Result<(), Violation> {
    ensure!(is_new, "producer id {id} was allocated twice");
    Ok(())
}
