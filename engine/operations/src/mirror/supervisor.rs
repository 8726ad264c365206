//! Repeats the copies of topics, groups and ACLs, and completes promotions.
//!
//! The tasks run on shard 0 of the active broker with the lowest ID. Two brokers may both assume that
//! role for a while, because every change names the state that it expects.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_console::mirror::GroupCopy;
use millrace_latency::display::visible;
use millrace_model::{BrokerId, ErrorCode, MirrorStage, ShardId, Timestamp};
use millrace_replication::Rejection;
use millrace_runtime::sleep;
use millrace_shard::budget::MemoryBudget;
use millrace_shard::clock;
use millrace_shard::notice::{Notify, Signal};
use millrace_shard::shard::Shard;
use serde::{Deserialize, Serialize};

use super::client::SourceClient;
use super::copy::age_ms;
use super::definition::{Definition, pattern, set_stage, topics_of};
use super::peers::{self, PeerQuery, PeerResponse, positions_of};
use super::topics::SourceTopics;
use super::{Mirrors, access, groups, status};

const TOPICS_INTERVAL: Duration = Duration::from_secs(30);
const GROUPS_INTERVAL: Duration = Duration::from_secs(5);
const SEALING_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum problems that each task reports.
const MAX_PROBLEMS: usize = 100;

/// The mirrors that this broker supervises.
#[derive(Default)]
pub(super) struct Supervisor {
    mirrors: RefCell<BTreeMap<String, Rc<SupervisedMirror>>>,
    has_layout: Cell<bool>,
}

struct SupervisedMirror {
    /// Lets one copy of group offsets run at a time, so that none replaces a later one.
    group_copy_lock: MemoryBudget,
    ended: Signal<()>,
    /// Notified when the metadata changes.
    changed: Notify,
    topic_problems: RefCell<Vec<String>>,
    group_problems: RefCell<Vec<String>>,
    groups_copied_at: Cell<Option<Timestamp>>,
}

/// What the supervisor knows about a mirror.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Supervision {
    pub(super) groups_age_ms: Option<u64>,
    pub(super) problems: Vec<String>,
}

/// A request to copy group offsets now.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct GroupsRequest {
    pub(super) mirror: String,
    /// The pattern of the topics, or `None` for all.
    pub(super) topics: Option<String>,
    /// The groups, or `None` for those that the mirror selects.
    pub(super) groups: Option<Vec<String>>,
}

/// The result for each group, and the problems of the listing.
pub(super) type GroupsResult = (Vec<GroupCopy>, Vec<String>);

impl GroupsRequest {
    pub(super) async fn send(self, shard: &Rc<Shard>) -> Result<GroupsResult, Rejection> {
        match peers::call(
            shard,
            supervising_broker(shard),
            PeerQuery::CopyGroups(self),
        )
        .await?
        {
            PeerResponse::Groups(result) => Ok(result),
            _ => Err(peers::unexpected()),
        }
    }
}

impl Supervisor {
    /// Starts and ends tasks after a change of the metadata.
    pub(super) fn wake(shard: &Rc<Shard>) {
        if shard.id() != ShardId(0) {
            return;
        }
        let this = &shard.service::<Mirrors>().supervisor;
        if !this.has_layout.replace(true) {
            let task_shard = Rc::clone(shard);
            shard.spawn(async move { drop(task_shard.prepare_mirror_layout().await) });
        }
        let cluster = shard.metadata().cluster().clone();
        let is_responsible = supervising_broker(shard) == Some(shard.broker());
        let mut mirrors = this.mirrors.borrow_mut();
        mirrors.retain(|name, it| {
            let should_keep = is_responsible && !cluster.mirror(name).is_empty();
            match should_keep {
                true => it.changed.notify(),
                false => it.ended.raise(()),
            }
            should_keep
        });
        for name in cluster.mirrors().filter(|_| is_responsible) {
            if !mirrors.contains_key(name) {
                let mirror = Rc::new(SupervisedMirror {
                    group_copy_lock: MemoryBudget::new(1, usize::MAX),
                    ended: Signal::default(),
                    changed: Notify::default(),
                    topic_problems: RefCell::default(),
                    group_problems: RefCell::default(),
                    groups_copied_at: Cell::default(),
                });
                mirrors.insert(name.to_owned(), Rc::clone(&mirror));
                shard.spawn_catch_up_detached(mirror.run(Rc::clone(shard), name.to_owned()));
            }
        }
    }

    pub(super) fn report(&self, name: &str) -> Supervision {
        let mirrors = self.mirrors.borrow();
        mirrors
            .get(name)
            .map_or_else(Supervision::default, |it| Supervision {
                groups_age_ms: it.groups_copied_at.get().map(age_ms),
                problems: [&it.topic_problems.borrow()[..], &it.group_problems.borrow()].concat(),
            })
    }

    /// Copies offsets now, and returns the results with the problems of the listing.
    pub(super) async fn copy_groups(
        shard: Rc<Shard>,
        request: GroupsRequest,
    ) -> Result<GroupsResult, Rejection> {
        let GroupsRequest {
            mirror: name,
            topics,
            groups,
        } = request;
        let mirror = shard
            .service::<Mirrors>()
            .supervisor
            .mirrors
            .borrow()
            .get(&name)
            .cloned();
        let not_supervisor = || {
            Rejection::new(
                ErrorCode::NotCoordinator,
                "the mirror's supervisor is changing",
            )
        };
        let mirror = mirror.ok_or_else(not_supervisor)?;
        let _permit = mirror.group_copy_lock.acquire(1).await;
        let selected = pattern(&Definition::load(&shard, &name)?.selection.groups)?;
        let is_selected = |name: &str| match &groups {
            Some(names) => names.iter().any(|it| it == name),
            None => selected.matches(name),
        };
        let filter = topics.as_deref().map(pattern).transpose()?;
        let topics = topics_of(&shard, &name, filter.as_ref());
        let (mut client, mut problems) = (SourceClient::new(&name), Vec::new());
        let copies = groups::copy(&shard, &mut client, &topics, &is_selected, &mut problems);
        let copies = Box::pin(copies).await?;
        Ok((copies, problems))
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let mirrors = self.mirrors.borrow();
        let failing = mirrors
            .keys()
            .filter(|it| !self.report(it).problems.is_empty());
        let warning =
            |name| format!("mirror `{name}` has problems; see `millctl mirror status {name}`");
        failing.map(warning).collect()
    }
}

/// Returns the broker that supervises all mirrors.
pub(super) fn supervising_broker(shard: &Shard) -> Option<BrokerId> {
    let cluster = shard.metadata().cluster();
    cluster
        .brokers()
        .map(|it| it.id)
        .find(|id| cluster.is_active(*id))
}

impl SupervisedMirror {
    async fn run(self: Rc<Self>, shard: Rc<Shard>, name: String) {
        let work = async {
            shard.joined().wait().await;
            let topics = Box::pin(self.follow_topics(&shard, &name));
            let groups = Box::pin(self.follow_groups(&shard, &name));
            or(or(topics, groups), Box::pin(self.promote(&shard, &name))).await;
        };
        or(or(self.ended.wait(), shard.draining().wait()), work).await;
    }

    async fn follow_topics(&self, shard: &Rc<Shard>, name: &str) {
        let mut client = SourceClient::new(name);
        // The request that creates a mirror adds its first topics.
        let mut pause = GROUPS_INTERVAL;
        loop {
            sleep(pause).await;
            let result = copy_topics(shard, &mut client).await;
            pause = if result.is_ok() {
                TOPICS_INTERVAL
            } else {
                GROUPS_INTERVAL
            };
            publish(name, &self.topic_problems, result);
        }
    }

    async fn follow_groups(&self, shard: &Rc<Shard>, name: &str) {
        let mut client = SourceClient::new(name);
        loop {
            let started_at = clock::timestamp();
            let permit = self.group_copy_lock.acquire(1).await;
            let result = copy_groups(shard, &mut client).await;
            drop(permit);
            if matches!(result, Ok((true, _))) {
                self.groups_copied_at.set(Some(started_at));
            }
            publish(name, &self.group_problems, result.map(|(_, it)| it));
            sleep(GROUPS_INTERVAL).await;
        }
    }

    /// Makes sealed topics writable once all their leaders have aborted the open transactions.
    async fn promote(&self, shard: &Rc<Shard>, name: &str) {
        loop {
            let changed = self.changed.notified();
            let mut topics = topics_of(shard, name, None);
            topics.retain(|it| it.state.stage == MirrorStage::Sealing);
            if topics.is_empty() {
                changed.await;
            } else {
                let positions = positions_of(shard, &topics).await;
                let is_sealed = |log| positions[&log].as_ref().is_ok_and(|it| it.is_sealed);
                topics.retain(|it| it.topic.logs().all(|(log, _)| is_sealed(log)));
                // The next round repeats a failed change.
                drop(set_stage(shard, &topics, None, MirrorStage::Promoted).await);
            }
            sleep(SEALING_INTERVAL).await;
        }
    }
}

async fn copy_topics(
    shard: &Rc<Shard>,
    client: &mut SourceClient,
) -> Result<Vec<String>, Rejection> {
    let definition = Definition::load(shard, &client.name)?;
    let mut topics = topics_of(shard, &client.name, None);
    let is_needed = !definition.is_halted || topics.iter().any(|it| it.state.stage.copies());
    let mut problems = Vec::new();
    if is_needed {
        let mut source_topics =
            SourceTopics::discover(shard, client, &definition, None, false).await?;
        // The source's denials must be in force before the records of a new topic arrive.
        problems = Box::pin(access::follow(shard, client, &definition)).await;
        source_topics.apply(shard, client, &definition, None).await;
        problems.splice(..0, source_topics.problems);
    }
    // A source that has been retired is no problem.
    topics.retain(|it| it.state.stage == MirrorStage::Promoted);
    if !topics.is_empty()
        && let Ok(source) = status::SourceEnds::fetch(shard, client, &topics).await
    {
        let positions = positions_of(shard, &topics).await;
        let promotion_problems = topics.iter().filter_map(|it| {
            let problem = source.status(it, &positions).problem?;
            Some(format!("topic `{}`: {problem}", it.topic.name))
        });
        problems.extend(promotion_problems);
    }
    Ok(problems)
}

/// Returns whether all groups were copied, and the problems.
async fn copy_groups(
    shard: &Rc<Shard>,
    client: &mut SourceClient,
) -> Result<(bool, Vec<String>), Rejection> {
    let selected = Definition::load(shard, &client.name)?.selection.groups;
    let topics = topics_of(shard, &client.name, None);
    if selected.is_empty() || !topics.iter().any(|it| it.state.stage.copies()) {
        return Ok((false, Vec::new()));
    }
    let (selected, mut problems) = (pattern(&selected)?, Vec::new());
    let copies = groups::copy(
        shard,
        client,
        &topics,
        &|it| selected.matches(it),
        &mut problems,
    )
    .await?;
    let is_complete = problems.is_empty() && copies.iter().all(|it| it.failure.is_none());
    problems.extend(copies.into_iter().filter_map(|it| {
        let name = visible(&it.group, 300);
        match (it.failure, it.outdated) {
            (Some(reason), _) => Some(format!("group `{name}` is not copied: {reason}")),
            (None, 0) => None,
            (None, _) => Some(format!(
                "group `{name}` is in use in this cluster, and some of its offsets are behind the source's"
            )),
        }
    }));
    Ok((is_complete, problems))
}

/// Replaces the problems of a task, and logs the first if it is new.
fn publish(mirror: &str, current: &RefCell<Vec<String>>, result: Result<Vec<String>, Rejection>) {
    let mut problems = result.unwrap_or_else(|error| vec![error.message]);
    problems.truncate(MAX_PROBLEMS);
    if let Some(problem) = problems.iter().find(|it| !current.borrow().contains(it)) {
        millrace_log::warn!(%mirror, %problem, "a mirror has a problem");
    }
    current.replace(problems);
}
