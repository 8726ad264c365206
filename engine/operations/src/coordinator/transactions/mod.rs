//! The transaction coordinator: runs the state machine of `millrace-transactions` in the
//! coordinator shell, and connects it to the partitions.
//!
//! | file | purpose |
//! | --- | --- |
//! | `routing` | routes requests to the coordinator of a transactional id, on any broker |
//! | `joining` | the partition leader's check before the first batch of a transaction |
//! | `senders` | sends markers to partition leaders |
//! | `marking` | writes markers to partitions that this broker leads |
//! | `layout` | marks the data directory as containing transactions |
//! | `wire` | converts between the machine's messages and the native protocol |
//!
//! **Invariant:** each marker of a machine is answered once, and a second machine in the same
//! leader epoch starts only after all markers of the first are answered. Otherwise a late marker
//! could end the following transaction.

mod joining;
mod layout;
mod marking;
mod routing;
mod senders;
mod wire;

use std::rc::Rc;
use std::time::Duration;

use millrace_model::coordinator::{LogBatch, RecordError};
use millrace_model::{ErrorCode, LeaderEpoch, LogId, Now, TRANSACTION_STATE_TOPIC};
use millrace_replication::cluster::{Changed, Cluster, NamedKind, NamedOwner, TRANSACTIONS};
use millrace_runtime::sleep;
use millrace_shard::metrics::Counter;
use millrace_shard::shard::Shard;
use millrace_transactions::{
    Coordinator as StateMachine, Effect as TransactionEffect, Input, Leader, Marker, Response,
    TransactionSettings, TransactionVersion,
};

use super::coordinator::Coordinator;
use super::machine::{Counters, Effect, Machine, ReplayEntry, ShellEvent};
use super::topic::{self, CoordinatorTopic};
use super::{Coordinators, ShardCoordinators};
pub use joining::{InTransaction, admit};
use layout::Layout;
use marking::InFlightMarkers;
pub use marking::{MarkerOrigin, write_markers};
pub use routing::{Transactions, rejection_of};
use senders::Senders;

/// Retry delay when the cluster cannot allocate producer ids.
const ID_ALLOCATION_BACKOFF: Duration = Duration::from_millis(100);

/// The state machine for the transactional ids of one `__transaction_state` partition.
pub struct TransactionMachine(StateMachine);

/// The state shared by a shard's transaction coordinators.
#[derive(Default)]
pub struct Shared {
    senders: Senders,
    in_flight: InFlightMarkers,
    layout: Layout,
}

/// The machine's effects other than appends, responses and timers.
pub enum TransactionAction {
    SendMarkers {
        to: millrace_model::BrokerId,
        markers: Vec<Marker>,
    },
    AllocateProducerIds,
    Abandoned {
        transactional_id: String,
        code: ErrorCode,
    },
    IdLimitReached {
        transactional_id: String,
    },
}

impl Machine for TransactionMachine {
    type Input = Input;
    type Effect = TransactionEffect;
    type Response = Response;
    type Action = TransactionAction;
    type Shared = Shared;

    const TOPIC: CoordinatorTopic = CoordinatorTopic {
        name: TRANSACTION_STATE_TOPIC,
        layout: |config| topic::Layout {
            partitions: config.transaction_state_log_num_partitions.get(),
            replicas: config.transaction_state_log_replication_factor.get(),
            segment_bytes: config.transaction_state_log_segment_bytes.0,
        },
    };
    const KIND: &'static str = "transactions";
    const COUNTERS: Counters = Counters {
        loads: Counter::TransactionLoads,
        records_replayed: Counter::TransactionRecordsReplayed,
        checkpoints: Counter::TransactionCheckpoints,
        write_failures: Counter::TransactionWriteFailures,
    };

    fn new(shard: &Rc<Shard>, epoch: LeaderEpoch) -> Self {
        Self(StateMachine::new(settings(shard), epoch))
    }

    fn replay(&mut self, entry: &ReplayEntry<'_>) -> Result<(), RecordError> {
        match *entry {
            ReplayEntry::Record { key, value, .. } => self.0.replay(key, value),
            ReplayEntry::Marker(_) => Ok(()),
        }
    }

    fn loaded(&mut self, shard: &Rc<Shard>, now: Now, effects: &mut Vec<TransactionEffect>) {
        let cluster = shard.metadata().cluster();
        let leaders = |topic: &str, partition| leader(&cluster, topic, partition);
        self.0.configure(settings(shard));
        self.0.loaded(now, &leaders, effects);
    }

    fn handle(
        &mut self,
        shard: &Rc<Shard>,
        now: Now,
        input: Input,
        effects: &mut Vec<TransactionEffect>,
    ) {
        let cluster = shard.metadata().cluster();
        let leaders = |topic: &str, partition| leader(&cluster, topic, partition);
        self.0.skip_producer_ids(cluster.lowest_producer_id());
        self.0.handle(now, &leaders, input, effects);
    }

    fn snapshot(&self) -> Vec<LogBatch> {
        vec![LogBatch::Records(self.0.snapshot())]
    }

    fn to_input(event: ShellEvent) -> Input {
        match event {
            ShellEvent::Withdrawn(ticket) => Input::Withdrawn(ticket),
            ShellEvent::Written(write) => Input::Written(write),
            ShellEvent::WriteFailed(write, code) => Input::WriteFailed(write, code),
            ShellEvent::Tick => Input::Tick,
        }
    }

    fn to_shell_effect(effect: TransactionEffect) -> Effect<Self> {
        match effect {
            TransactionEffect::Append { write, records } => Effect::Append {
                write,
                batch: LogBatch::Records(records),
            },
            TransactionEffect::Respond { ticket, response } => Effect::Respond { ticket, response },
            TransactionEffect::WakeAt(due) => Effect::WakeAt(due),
            TransactionEffect::SendMarkers { to, markers } => {
                Effect::Action(TransactionAction::SendMarkers { to, markers })
            }
            TransactionEffect::AllocateProducerIds => {
                Effect::Action(TransactionAction::AllocateProducerIds)
            }
            TransactionEffect::Abandoned {
                transactional_id,
                code,
            } => Effect::Action(TransactionAction::Abandoned {
                transactional_id,
                code,
            }),
            TransactionEffect::IdLimitReached { transactional_id } => {
                Effect::Action(TransactionAction::IdLimitReached { transactional_id })
            }
        }
    }

    fn not_coordinator() -> Response {
        Response::Failed(ErrorCode::NotCoordinator)
    }

    fn execute(coordinator: &Rc<Coordinator<Self>>, shard: &Rc<Shard>, action: TransactionAction) {
        match action {
            TransactionAction::SendMarkers { to, markers } => {
                let senders = &shard.coordinators::<Self>().shared.senders;
                senders.send(shard, coordinator, to, markers);
            }
            TransactionAction::AllocateProducerIds => allocate_producer_ids(coordinator, shard),
            TransactionAction::Abandoned {
                transactional_id,
                code,
            } => {
                let id = transactional_id;
                millrace_log::error!(
                    id,
                    ?code,
                    "a transaction cannot be completed: a partition has a newer producer or coordinator epoch"
                );
            }
            TransactionAction::IdLimitReached { transactional_id } => {
                millrace_log::warn!(
                    id = transactional_id,
                    limit = shard.config().max_transactional_ids.get(),
                    "a coordinator rejects new transactional ids; raise transaction.coordinator.max.ids or lower transactional.id.expiration.ms"
                );
            }
        }
    }

    async fn wait_for_predecessor(shard: &Rc<Shard>, log: LogId, epoch: LeaderEpoch) {
        let senders = &shard.coordinators::<Self>().shared.senders;
        senders.wait_until_answered((log, epoch)).await;
    }

    fn cluster_changed(coordinators: &Coordinators<Self>, shard: &Rc<Shard>, changes: &[Changed]) {
        let is_setting = |change: &Changed| matches!(change, Changed::NamedConfigs(owner) if owner.kind == NamedKind::Broker);
        if changes.iter().any(is_setting) {
            Self::configured(coordinators, shard);
        }
        // Mark the directory on every broker, because followers also get transactions in their
        // logs.
        let is_enabled = shard.metadata().cluster().feature_level() >= TRANSACTIONS;
        if is_enabled && !coordinators.shared.layout.is_marked() {
            let task_shard = Rc::clone(shard);
            shard.spawn_background(async move { drop(layout::mark(&task_shard).await) });
        }
        let have_leaders_changed = changes.iter().any(|change| {
            matches!(
                change,
                Changed::Partition { .. } | Changed::TopicDeleted { .. }
            )
        });
        if have_leaders_changed {
            for coordinator in coordinators.all_loaded() {
                coordinator.feed(Input::LeadersChanged);
            }
        }
    }

    fn configured(coordinators: &Coordinators<Self>, shard: &Rc<Shard>) {
        for coordinator in coordinators.all_loaded() {
            coordinator.machine(|machine| machine.0.configure(settings(shard)));
        }
    }
}

/// The cluster-wide broker setting that stores the finalized level of the Kafka feature of the same
/// name. If it is unset, the highest level applies.
pub const TRANSACTION_VERSION: &str = "transaction.version";

/// Returns the finalized `transaction.version`, or `None` while a broker of the cluster does not
/// support transactions.
pub fn transaction_version(cluster: &Cluster) -> Option<TransactionVersion> {
    let level = cluster.feature_level().max(TRANSACTIONS);
    cluster.check_feature_level(level).ok()?;
    let settings = cluster.named_configs(&NamedOwner::all_brokers());
    let setting = settings.iter().find(|it| it.name == TRANSACTION_VERSION);
    Some(match setting.map(|it| it.value.as_str()) {
        Some("0") => TransactionVersion::Tv0,
        Some("1") => TransactionVersion::Tv1,
        _ => TransactionVersion::Tv2,
    })
}

fn settings(shard: &Shard) -> TransactionSettings {
    let config = shard.config();
    let hold_max = config.add_partitions_to_txn_retry_backoff_max;
    TransactionSettings {
        version: transaction_version(&shard.metadata().cluster()).unwrap_or_default(),
        max_timeout_ms: u32::try_from(config.transaction_max_timeout.as_millis())
            .unwrap_or(u32::MAX),
        expiration_ms: config.transactional_id_expiration.as_millis(),
        hold_max_ms: u32::try_from(hold_max.as_millis()).unwrap_or(u32::MAX),
        max_ids: config.max_transactional_ids.get(),
        ..TransactionSettings::default()
    }
}

fn leader(cluster: &Cluster, topic: &str, partition: u32) -> Leader {
    let partitions = cluster
        .topic_by_name(topic)
        .map_or(&[][..], |topic| &topic.partitions);
    let at = usize::try_from(partition).ok();
    match at.and_then(|at| partitions.get(at)) {
        Some(partition) => partition.leader.map_or(Leader::None, Leader::At),
        None => Leader::Deleted,
    }
}

fn allocate_producer_ids(coordinator: &Rc<Coordinator<TransactionMachine>>, shard: &Rc<Shard>) {
    let coordinator = Rc::downgrade(coordinator);
    let task_shard = Rc::clone(shard);
    shard.spawn(async move {
        let (first, count) = match task_shard.producer_id_block().await {
            Ok(block) => block,
            Err(rejection) => {
                millrace_log::debug!(refusal = %rejection, "the transaction coordinator cannot allocate producer ids");
                sleep(ID_ALLOCATION_BACKOFF).await;
                (millrace_model::ProducerId::NONE, 0)
            }
        };
        if let Some(coordinator) = coordinator.upgrade() {
            coordinator.feed(Input::ProducerIds { first, count });
        }
    });
}
