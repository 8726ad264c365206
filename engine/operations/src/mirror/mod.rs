//! Mirrors of other clusters: runs the decisions of `millrace-mirror`.
//!
//! | file | purpose |
//! | --- | --- |
//! | `connection`, `token`, `client` | a connection to a source's broker; its OAuth token; requests to its cluster |
//! | `source`, `link` | a shard's leader lookups, and its fetch session with one broker |
//! | `copy` | the task of a partition that this shard leads |
//! | `peers` | queries to the leaders and coordinators of this cluster |
//! | `definition`, `topics`, `groups`, `group_settings`, `access` | what a mirror copies besides records |
//! | `source_groups` | the batched requests for the source's groups |
//! | `supervisor` | repeats that on the active broker with the lowest ID |
//! | `account`, `visibility`, `expiry` | what is copied, skipped, missing or invisible |
//! | `requests`, `plan`, `status`, `promotion`, `verify` | the commands |
//!
//! **Invariant:** no request changes the source.
//! **Invariant:** a broker without mirrors runs no task of this module.

mod access;
mod account;
mod client;
mod connection;
mod copy;
mod definition;
mod expiry;
mod group_settings;
mod groups;
mod link;
mod peers;
mod plan;
mod promotion;
mod requests;
mod source;
mod source_groups;
mod status;
mod supervisor;
mod token;
mod topics;
mod verify;
mod visibility;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Instant;

use millrace_latency::display::age;
use millrace_model::{ErrorCode, LogId, MirrorState, PartitionId, TopicId};
use millrace_replication::Rejection;
use millrace_replication::cluster::{Changed, MIRRORS};
use millrace_shard::budget::MemoryBudget;
use millrace_shard::metrics::Gauge;
use millrace_shard::shard::Shard;
use millrace_shard::shard::services::{Service, ServiceFuture, UnavailablePartition};
use millrace_wire::InterBrokerRequest;

use crate::inter_broker;
use copy::PartitionCopy;
pub use requests::handle_request;
use source::Source;
use supervisor::Supervisor;

/// The read-only setting in which a promoted topic reports its source's topic ID. DescribeConfigs
/// returns it only if it is requested by name.
pub const MIRROR_ORIGIN: &str = "mirror.origin.topic.id";

/// The lag that health reports.
const REPORTED_LAG_MS: u64 = 60_000;

/// A shard's part of all mirrors.
#[derive(Default)]
pub struct Mirrors {
    copies: RefCell<BTreeMap<LogId, Rc<PartitionCopy>>>,
    sources: RefCell<BTreeMap<String, Weak<Source>>>,
    /// The batches that were appended and are not committed yet.
    uncommitted: OnceCell<MemoryBudget>,
    /// On shard 0, when the broker's copies are within `mirror.max.bytes.per.second` again.
    throttled_until: Cell<Option<Instant>>,
    supervisor: Supervisor,
}

/// Starts the tasks for the metadata that the broker has at its start.
pub fn start(shard: &Rc<Shard>) {
    let cluster = shard.metadata().cluster().clone();
    if cluster.feature_level() >= MIRRORS {
        let mirrors = shard.service::<Mirrors>();
        cluster
            .topics()
            .for_each(|it| mirrors.follow_topic(shard, it.id));
        Supervisor::wake(shard);
    }
}

/// Handles another broker's query, which needs current metadata.
pub(crate) async fn handle_peer_query(
    shard: &Rc<Shard>,
    request: InterBrokerRequest,
) -> Result<String, Rejection> {
    shard.check_joined()?;
    inter_broker::handle::<peers::PeerQuery>(shard, request).await
}

impl Service for Mirrors {
    fn cluster_changed(&self, shard: &Rc<Shard>, changes: &[Changed]) {
        if shard.metadata().cluster().feature_level() < MIRRORS {
            return;
        }
        for change in changes {
            match change {
                Changed::TopicCreated(id)
                | Changed::TopicConfigs(id)
                | Changed::TopicDeleted { id, .. } => self.follow_topic(shard, *id),
                Changed::Partition { log, .. } if shard.owns(*log) => {
                    self.follow(shard, *log, state_of(shard, log.topic).as_ref());
                }
                _ => {}
            }
        }
        Supervisor::wake(shard);
    }

    fn blocked(&self) -> Vec<UnavailablePartition> {
        let copies = self.copies.borrow();
        copies.values().filter_map(|it| it.blocked()).collect()
    }

    fn gather<'a>(&'a self, shard: &'a Shard) -> ServiceFuture<'a, ()> {
        let (lag, metrics) = (self.lag(), shard.metrics());
        metrics.set(Gauge::MirrorLag, lag.offsets);
        metrics.set(Gauge::MirrorLagTime, lag.ms);
        metrics.set(Gauge::MirrorFailed, self.blocked().len() as u64);
        Box::pin(async {})
    }
}

/// How far copies are behind their sources.
#[derive(Clone, Copy, Debug, Default)]
struct Lag {
    offsets: u64,
    ms: u64,
}

impl Lag {
    fn plus(self, other: Self) -> Self {
        Self {
            offsets: self.offsets.saturating_add(other.offsets),
            ms: self.ms.max(other.ms),
        }
    }
}

impl Mirrors {
    fn follow_topic(&self, shard: &Rc<Shard>, topic: TopicId) {
        let log = |number| LogId {
            topic,
            partition: PartitionId(number),
        };
        let state = state_of(shard, topic);
        let logs = match shard.metadata().cluster().topic(topic) {
            Some(topic) if state.is_some() => Vec::from_iter(topic.logs().map(|(log, _)| log)),
            _ => {
                let copies = self.copies.borrow();
                Vec::from_iter(copies.range(log(0)..=log(u32::MAX)).map(|(log, _)| *log))
            }
        };
        for log in logs.into_iter().filter(|log| shard.owns(*log)) {
            self.follow(shard, log, state.as_ref());
        }
    }

    /// Starts, replaces or ends the task of a partition.
    fn follow(&self, shard: &Rc<Shard>, log: LogId, state: Option<&MirrorState>) {
        let desired =
            state.and_then(|state| Some((state, shard.metadata().leading_epoch(log).ok()?)));
        let mut copies = self.copies.borrow_mut();
        let continues = |copy: &Rc<PartitionCopy>| {
            desired.is_some_and(|(state, epoch)| copy.continues(state, epoch))
        };
        if copies.get(&log).is_some_and(continues) {
            return;
        }
        let earlier = copies.remove(&log);
        if let Some((state, epoch)) = desired {
            let copy = PartitionCopy::start(shard, log, state, epoch);
            earlier.iter().for_each(|it| copy.inherit_counters(it));
            copies.insert(log, copy);
        }
        earlier.iter().for_each(|it| it.end());
    }

    fn source(&self, name: &str) -> Rc<Source> {
        let mut sources = self.sources.borrow_mut();
        sources
            .get(name)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| {
                let source = Rc::new(Source::new(name));
                sources.insert(name.to_owned(), Rc::downgrade(&source));
                source
            })
    }

    fn lag(&self) -> Lag {
        let copies = self.copies.borrow();
        let running = copies.values().filter(|it| it.is_copying());
        running.map(|it| it.lag()).fold(Lag::default(), Lag::plus)
    }
}

/// Returns the state of a mirror topic that is not promoted.
fn state_of(shard: &Shard, topic: TopicId) -> Option<MirrorState> {
    let cluster = shard.metadata().cluster();
    let topic = cluster.topic(topic)?;
    topic.mirror_stage().and_then(|_| topic.mirror())
}

/// Describes this broker's lag and the problems of its supervisor, without naming a topic.
pub(crate) async fn health(shard: &Rc<Shard>) -> Result<Vec<String>, Rejection> {
    let (mut lag, mut messages) = (Lag::default(), Vec::new());
    let mut lost = 0_u64;
    if shard.metadata().cluster().mirrors().next().is_none() {
        return Ok(messages);
    }
    let collect = async |shard: Rc<Shard>| {
        let mirrors = shard.service::<Mirrors>();
        let lost = mirrors
            .copies
            .borrow()
            .values()
            .map(|it| it.lost.get())
            .fold(0, u64::saturating_add);
        (mirrors.lag(), lost, mirrors.supervisor.warnings())
    };
    for result in shard.on_all(collect).await {
        let (shard_lag, shard_lost, warnings) = result?;
        (lag, lost) = (lag.plus(shard_lag), lost.saturating_add(shard_lost));
        messages.extend(warnings);
    }
    if lag.ms >= REPORTED_LAG_MS {
        let (offsets, time) = (lag.offsets, age(lag.ms as f64 / 1e3));
        messages.push(format!(
            "its mirror partitions lag by {offsets} offsets and up to {time}; see `millctl mirror status`"
        ));
    }
    if lost > 0 {
        messages.push(format!(
            "a mirror's source deleted {lost} offsets before they were copied; see `millctl mirror status`"
        ));
    }
    Ok(messages)
}

/// Builds the error of a request that the mirror's state or its source does not allow.
fn failure(message: impl Into<String>) -> Rejection {
    Rejection::new(ErrorCode::PolicyViolation, message)
}
