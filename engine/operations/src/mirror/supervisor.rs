//! Repeats the copies of topics, groups and ACLs, and completes promotions.
//!
//! The tasks run on shard 0 of the active broker with the lowest ID. Two brokers may both assume that
//! role for a while, because every change names the state that it expects.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::or;
use millrace_console::mirror::{Account, GroupCopy, Outcome, Subject};
use millrace_model::{BrokerId, ErrorCode, MirrorStage, ShardId, Timestamp};
use millrace_replication::Rejection;
use millrace_runtime::{elapsed, now, sleep};
use millrace_shard::budget::MemoryBudget;
use millrace_shard::clock;
use millrace_shard::notice::{Notify, Signal};
use millrace_shard::shard::Shard;
use serde::{Deserialize, Serialize};

use super::client::SourceClient;
use super::copy::age_ms;
use super::definition::{Definition, pattern, set_stage, topics_of};
use super::groups::{Depth, GroupRound, GroupSelection};
use super::peers::{self, PeerQuery, PeerResponse, positions_of};
use super::topics::SourceTopics;
use super::{Mirrors, access, groups, status};

const TOPICS_INTERVAL: Duration = Duration::from_secs(30);
const GROUPS_INTERVAL: Duration = Duration::from_secs(5);
const SEALING_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum problems that each task reports.
const MAX_PROBLEMS: usize = 100;

/// Maximum groups of each kind that a copy of all groups names, so that its result fits in a message.
pub(super) const MAX_NAMED_GROUPS: usize = 100;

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
    topic_settings: RefCell<Account>,
    /// The two accounts of the last [`GroupRound`] that included each.
    group_offsets: RefCell<Option<Account>>,
    group_others: RefCell<Account>,
}

/// What the supervisor knows about a mirror.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Supervision {
    pub(super) groups_age_ms: Option<u64>,
    pub(super) problems: Vec<String>,
    /// The account of the topics' settings.
    #[serde(default)]
    pub(super) topic_settings: Account,
    /// The account of the groups and their settings, once they have been copied.
    #[serde(default)]
    pub(super) groups: Option<Account>,
}

impl Supervision {
    pub(super) async fn fetch(shard: &Rc<Shard>, mirror: &str) -> Result<Self, Rejection> {
        let query = PeerQuery::Supervision(mirror.to_owned());
        match peers::call(shard, supervising_broker(shard), query).await? {
            PeerResponse::Supervision(report) => Ok(*report),
            _ => Err(peers::unexpected()),
        }
    }
}

/// A request to copy group offsets now.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct GroupsRequest {
    mirror: String,
    /// The pattern of the topics, or `None` for all.
    topics: Option<String>,
    /// The groups, or `None` for those that the mirror selects. The result then has only some of
    /// the groups that need attention.
    groups: Option<Vec<String>>,
    /// Whether the sender understands [`PeerResponse::GroupRound`].
    #[serde(default)]
    pub(super) wants_round: bool,
}

impl GroupsRequest {
    pub(super) fn new(mirror: &str, topics: Option<&str>, groups: Option<Vec<String>>) -> Self {
        Self {
            mirror: mirror.to_owned(),
            topics: topics.map(str::to_owned),
            groups,
            wants_round: true,
        }
    }

    pub(super) async fn send(self, shard: &Rc<Shard>) -> Result<GroupRound, Rejection> {
        let query = PeerQuery::CopyGroups(self);
        match peers::call(shard, supervising_broker(shard), query).await? {
            PeerResponse::GroupRound(round) => Ok(*round),
            PeerResponse::Groups((copies, problems)) => {
                let mut others = Account::default();
                let message = "group settings are not copied while the broker with the lowest ID runs an earlier release";
                others.record(Subject::GroupSettings, Outcome::Warning, message.to_owned());
                Ok(GroupRound::new(copies, problems, others))
            }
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
            shard.spawn(async move { drop(task_shard.companions().prepare_mirror_layout().await) });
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
                    topic_settings: RefCell::default(),
                    group_offsets: RefCell::default(),
                    group_others: RefCell::default(),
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
                topic_settings: it.topic_settings.borrow().clone(),
                groups: it.group_account(),
            })
    }

    /// Copies the offsets and settings of groups now.
    pub(super) async fn copy_groups(
        shard: Rc<Shard>,
        request: GroupsRequest,
    ) -> Result<GroupRound, Rejection> {
        let GroupsRequest {
            mirror: name,
            topics,
            groups,
            ..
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
        let selected = Definition::load(&shard, &name)?.selection.groups;
        let selection = match &groups {
            Some(names) => GroupSelection::Names(names),
            None => GroupSelection::Pattern(&selected),
        };
        let filter = topics.as_deref().map(pattern).transpose()?;
        let topics = topics_of(&shard, &name, filter.as_ref());
        let mut client = SourceClient::new(&name);
        let round = groups::copy(&shard, &mut client, &topics, selection, Depth::Everything);
        let mut round = Box::pin(round).await?;
        if groups.is_none() {
            if topics.iter().all(|it| it.state.stage.is_sealed()) {
                // Only the settings can still be compared.
                round = GroupRound::new(Vec::new(), round.problems, round.others);
            }
            if filter.is_none() {
                mirror.record_groups(&name, &round, Depth::Everything);
            }
            retain_notable(&mut round.copies);
        }
        Ok(round)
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
fn supervising_broker(shard: &Shard) -> Option<BrokerId> {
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
            let result = copy_topics(shard, &mut client, &self.topic_settings).await;
            pause = if result.is_ok() {
                TOPICS_INTERVAL
            } else {
                GROUPS_INTERVAL
            };
            publish(name, &self.topic_problems, result);
        }
    }

    async fn follow_groups(&self, shard: &Rc<Shard>, name: &str) {
        let (mut client, mut inspected_at) = (SourceClient::new(name), None::<Instant>);
        loop {
            let started_at = clock::timestamp();
            let depth = match inspected_at.is_some_and(|at| elapsed(at) < TOPICS_INTERVAL) {
                true => Depth::Offsets,
                false => Depth::Everything,
            };
            let permit = self.group_copy_lock.acquire(1).await;
            match Box::pin(copy_groups(shard, &mut client, depth)).await {
                Ok(Some(round)) => {
                    if round.offsets.is_complete() {
                        self.groups_copied_at.set(Some(started_at));
                    }
                    if depth == Depth::Everything {
                        inspected_at = Some(now());
                    }
                    self.record_groups(name, &round, depth);
                }
                Ok(None) => publish(name, &self.group_problems, Ok(Vec::new())),
                Err(error) => {
                    let problems = vec![error.message];
                    let round = GroupRound::new(Vec::new(), problems, Account::default());
                    self.record_groups(name, &round, Depth::Offsets);
                }
            }
            drop(permit);
            sleep(GROUPS_INTERVAL).await;
        }
    }

    fn record_groups(&self, name: &str, round: &GroupRound, depth: Depth) {
        self.group_offsets.replace(Some(round.offsets.clone()));
        if depth == Depth::Everything {
            self.group_others.replace(round.others.clone());
        }
        let account = self.group_account().unwrap_or_default();
        let gaps = account.gaps().map(|it| it.message.clone());
        let outdated = round.copies.iter().filter_map(groups::outdated_message);
        publish(
            name,
            &self.group_problems,
            Ok(gaps.chain(outdated).collect()),
        );
    }

    fn group_account(&self) -> Option<Account> {
        let mut account = self.group_offsets.borrow().clone()?;
        account.add(&self.group_others.borrow());
        Some(account)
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
    settings: &RefCell<Account>,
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
        settings.replace(source_topics.settings_account());
        problems.splice(..0, source_topics.problems);
    } else if !settings.borrow().is_complete() {
        // No later comparison would show that the problem has ended.
        settings.take();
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

/// Copies the selected groups, unless there are none or no topic is being copied.
async fn copy_groups(
    shard: &Rc<Shard>,
    client: &mut SourceClient,
    depth: Depth,
) -> Result<Option<GroupRound>, Rejection> {
    let selected = Definition::load(shard, &client.name)?.selection.groups;
    let topics = topics_of(shard, &client.name, None);
    if selected.is_empty() || !topics.iter().any(|it| it.state.stage.copies()) {
        return Ok(None);
    }
    let selection = GroupSelection::Pattern(&selected);
    let round = groups::copy(shard, client, &topics, selection, depth);
    round.await.map(Some)
}

/// Keeps the first groups of each kind that a promotion waits for or reports.
fn retain_notable(copies: &mut Vec<GroupCopy>) {
    let mut counts = [0; 3];
    copies.retain(|it| {
        let kinds = [
            it.failure.is_some() || it.pending > 0,
            it.outdated > 0,
            it.is_active_at_source && it.offsets > 0,
        ];
        let mut is_named = false;
        for (count, _) in counts.iter_mut().zip(kinds).filter(|it| it.1) {
            *count += 1;
            is_named |= *count <= MAX_NAMED_GROUPS;
        }
        is_named
    });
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
