//! Keeps a restarted replica from leading until its logs have been compared with another replica's.
//!
//! A disk can return with an older state that is consistent in itself. A replica is therefore
//! *unverified* from the broker's start until it rejoins the ISR by fetching. If it is elected
//! before that, it is a *candidate*: it asks the other replicas where their logs end, and
//! [catches up](super::catch_up) with any better one. The better of two eligible replicas is
//! complete even if one of them has lost data.
//!
//! **Invariant:** all logs of a partition begin to lead together, so none commits a record while the
//! leadership may still be handed over.
//! **Invariant:** a failover to a follower that has stayed up sends no request.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use millrace_model::{BrokerId, LeaderEpoch, LogId, Timestamp, sort};
use millrace_replication::cluster::{self, LeaderRecovery};
use millrace_runtime::{elapsed, now, sleep};
use millrace_shard::notice::Notify;
use millrace_shard::partition::{Partition, RESTART_TIMEOUT};
use millrace_shard::planted::{Planted, is_planted};
use millrace_shard::shard::Shard;
use millrace_shard::{clock, join, tasks};
use millrace_wire::LogState;

use super::catch_up::{self, Outcome, OwnLog, PeerCandidate};
use super::later_epochs::{self, LaterEpochs};
use super::requests::{describe, online_shard};
use super::unverified_epochs::{self, EpochMark};
use crate::ShardServices;

/// How long a candidate waits for replicas without which it could accept writes.
const SHORT_WAIT: Duration = Duration::from_secs(10);

/// How long it waits for an eligible one if the others are behind or ahead.
const ELIGIBLE_WAIT: Duration = Duration::from_secs(30);

/// How long it waits for the others although an eligible one has responded. After a restore, both
/// can be older than a replica that starts a moment later.
const LATECOMER_WAIT: Duration = Duration::from_secs(1);

/// The bounds of the pause between rounds, which doubles while nothing changes. The upper one also
/// limits the backoff of each election.
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(250);

/// Maximum logs in one request.
const LOGS_PER_REQUEST: usize = 1000;

/// Maximum partitions of a shard that catch up concurrently, each with one response in memory.
const MAX_CATCHING_UP: usize = 16;

/// The unverified replicas of a shard, by partition.
#[derive(Default)]
pub(crate) struct Candidates {
    unverified: RefCell<BTreeMap<LogId, UnverifiedReplica>>,
    elected: RefCell<BTreeMap<LogId, Rc<Election>>>,
    catching_up: RefCell<BTreeSet<LogId>>,
    /// Describes the committed records that leaders have begun without.
    pub(super) losses: RefCell<Vec<(LogId, String)>>,
    pub(super) later_epochs: LaterEpochs,
    changed: Notify,
    is_running: Cell<bool>,
}

/// What an unverified replica remembers across leader epochs.
#[derive(Default)]
struct UnverifiedReplica {
    /// The broker that was last seen with a better log.
    better: Option<BrokerId>,
    /// The number of handovers to each broker.
    handovers: BTreeMap<BrokerId, usize>,
}

/// The state of a candidate in one leader epoch.
struct Election {
    epoch: LeaderEpoch,
    elected_at: Timestamp,
    /// The time of the first comparison, after the candidate's own logs were recovered.
    started_at: OnceCell<Instant>,
    /// The replicas that the last round waited for.
    awaited: RefCell<Vec<BrokerId>>,
    /// When to compare again. The elections of other partitions do not shorten this backoff.
    retry_at: Cell<Option<Instant>>,
    /// Whether its next step waits for one of the running steps, which ends the backoff.
    is_queued: Cell<bool>,
    /// Replicas whose further records turned out to be unusable.
    excluded: RefCell<Vec<BrokerId>>,
    /// Whether the log start offsets of the other replicas have been adopted.
    has_starts: Cell<bool>,
}

/// The states of the logs on other brokers. `None` comes from an earlier release.
type Responses = BTreeMap<(BrokerId, LogId), Option<LogState>>;

impl Candidates {
    /// Marks the replicas that the broker has at its registration as unverified.
    pub(crate) fn register(shard: &Rc<Shard>) {
        let (this, cluster) = (&shard.recovery().candidates, shard.metadata().cluster());
        let logs = cluster.topics().flat_map(|topic| topic.logs());
        let logs = logs.filter(|(log, it)| {
            it.replicas.len() > 1 && it.replicas.contains(&shard.broker()) && shard.owns(*log)
        });
        if !is_planted(Planted::LogsNotCompared) {
            this.unverified.replace(
                logs.map(|(log, _)| (log, UnverifiedReplica::default()))
                    .collect(),
            );
        }
        if !this.unverified.borrow().is_empty() && !this.is_running.replace(true) {
            shard.spawn(run(Rc::clone(shard)));
        }
    }

    /// Prepares a log of broker `local_id` for the assignment `state`.
    pub(crate) fn assign(
        &self,
        local_id: BrokerId,
        partition: &Partition,
        state: &cluster::Partition,
    ) {
        let (log, is_leader) = (partition.id().parent(), state.leader == Some(local_id));
        let has_rejoined =
            !is_leader && state.in_sync.contains(&local_id) && partition.has_followed();
        if has_rejoined || state.replicas.len() == 1 {
            self.unverified.borrow_mut().remove(&log);
        }
        let is_unverified = self.unverified.borrow().contains_key(&log);
        partition.candidate().await_comparison(is_unverified);
        let mut elected = self.elected.borrow_mut();
        if !is_unverified || !is_leader {
            elected.remove(&log);
        } else if elected
            .get(&log)
            .is_none_or(|it| it.epoch != state.leader_epoch)
        {
            let election = Election {
                epoch: state.leader_epoch,
                elected_at: clock::timestamp(),
                started_at: OnceCell::new(),
                awaited: RefCell::default(),
                retry_at: Cell::new(None),
                is_queued: Cell::new(false),
                excluded: RefCell::default(),
                has_starts: Cell::new(false),
            };
            elected.insert(log, Rc::new(election));
            self.changed.notify();
        }
    }

    pub(super) fn waiting(&self) -> Vec<(LogId, Timestamp, String)> {
        let describe = |(log, election): (&LogId, &Rc<Election>)| {
            let brokers: Vec<_> = election
                .awaited
                .borrow()
                .iter()
                .map(BrokerId::to_string)
                .collect();
            let message = format!(
                "the restarted leader waits to compare its log with broker {}; to accept a possible loss, set `unclean.leader.election.enable=true`",
                brokers.join(" or ")
            );
            (!brokers.is_empty()).then_some((*log, election.elected_at, message))
        };
        self.elected.borrow().iter().filter_map(describe).collect()
    }

    /// Returns the elections that are due before the next round, and the queued ones that can start.
    fn take_due(&self, next_round: Instant) -> Vec<(LogId, Rc<Election>)> {
        let (mut due, mut steps) = (Vec::new(), self.catching_up.borrow().len());
        for (log, election) in self.elected.borrow().iter() {
            let can_start = election.is_queued.get() && steps < MAX_CATCHING_UP;
            if can_start || election.retry_at.get() <= Some(next_round) {
                steps += usize::from(election.is_queued.take());
                election.retry_at.set(None);
                due.push((*log, Rc::clone(election)));
            }
        }
        due
    }

    fn with<T>(&self, log: LogId, action: impl FnOnce(&mut UnverifiedReplica) -> T) -> Option<T> {
        self.unverified.borrow_mut().get_mut(&log).map(action)
    }
}

/// Compares logs in rounds while there are candidates. Never returns.
async fn run(shard: Rc<Shard>) {
    let (this, mut pause) = (&shard.recovery().candidates, MIN_PAUSE);
    loop {
        let changed = this.changed.notified();
        this.elected
            .borrow_mut()
            .retain(|log, _| shard.metadata().has_replica(*log));
        if this.elected.borrow().is_empty() {
            changed.await;
            pause = MIN_PAUSE;
            continue;
        }
        let started_at = now();
        round(&shard, this.take_due(started_at + pause)).await;
        sleep(pause.max(elapsed(started_at)).min(MAX_BACKOFF)).await;
        pause = join::now_or_never(changed).map_or(MAX_BACKOFF.min(pause * 2), |()| MIN_PAUSE);
    }
}

async fn round(shard: &Rc<Shard>, elected: Vec<(LogId, Rc<Election>)>) {
    let (mut ready, mut requests) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
    let prepare = |(log, election): (LogId, Rc<Election>)| {
        let cluster = shard.metadata().cluster();
        let Some((local_logs, state)) =
            own_logs(shard, log, election.epoch).zip(cluster.partition(log))
        else {
            return;
        };
        for &broker in state.replicas.iter().filter(|it| **it != shard.broker()) {
            if let Some(owner) = online_shard(&cluster, broker, log) {
                let logs = local_logs.iter().map(|it| (it.id, it.position.last_epoch));
                requests.entry((broker, owner)).or_default().extend(logs);
            }
        }
        ready.push((log, election, local_logs, state.clone()));
    };
    shard.pace().for_each(elected, prepare).await;
    let responses = RefCell::new(Responses::new());
    let query = async |broker, logs: &[(LogId, Option<LeaderEpoch>)]| {
        for logs in logs.chunks(LOGS_PER_REQUEST) {
            let Ok(states) = describe(shard, broker, logs).await else {
                return;
            };
            for (n, (log, _)) in logs.iter().enumerate() {
                responses
                    .borrow_mut()
                    .insert((broker, *log), states.as_ref().map(|it| it[n]));
            }
        }
    };
    join::JoinAll::new(
        requests
            .iter()
            .map(|((broker, _), logs)| query(*broker, logs)),
    )
    .await;
    let decide = |(log, election, local_logs, state): (
        LogId,
        Rc<Election>,
        Vec<OwnLog>,
        cluster::Partition,
    )| {
        let is_current = shard.metadata().cluster().partition(log) == Some(&state);
        if is_current && own_logs(shard, log, election.epoch).as_ref() == Some(&local_logs) {
            decide(shard, election, &local_logs, state, &responses.borrow());
        }
    };
    shard.pace().for_each(ready, decide).await;
}

/// Returns the logs of a partition, its own first, if all are ready to be compared.
fn own_logs(shard: &Shard, log: LogId, epoch: LeaderEpoch) -> Option<Vec<OwnLog>> {
    if shard
        .recovery()
        .candidates
        .catching_up
        .borrow()
        .contains(&log)
    {
        return None;
    }
    let local_log = |id| {
        let partition = shard
            .open_partition(id)
            .filter(|it| it.candidate().is_ready(epoch))?;
        let (position, epochs) = partition.candidate().position();
        Some(OwnLog {
            id,
            position,
            epochs,
            deleted_epoch: partition.candidate().last_deleted_epoch(),
        })
    };
    shard
        .metadata()
        .companions(log.topic)
        .logs(log)
        .map(local_log)
        .collect()
}

/// Starts catching up with a better replica, waits for further responses, or lets the candidate lead.
fn decide(
    shard: &Rc<Shard>,
    election: Rc<Election>,
    local_logs: &[OwnLog],
    state: cluster::Partition,
    responses: &Responses,
) {
    let (this, log) = (&shard.recovery().candidates, local_logs[0].id.parent());
    let (mut peer_candidates, mut awaited, mut is_opening) = (Vec::new(), Vec::new(), false);
    for &broker in state.replicas.iter().filter(|it| **it != shard.broker()) {
        let states = || local_logs.iter().map(|it| responses.get(&(broker, it.id)));
        let open = states().map(|it| match it {
            Some(Some(LogState::Open(description))) => Some(*description),
            _ => None,
        });
        is_opening |= states().any(|it| it == Some(&Some(LogState::Opening)));
        match open.collect() {
            _ if election.excluded.borrow().contains(&broker) => {}
            Some(logs) => {
                let handovers = this.with(log, |it| it.handovers.get(&broker).copied());
                peer_candidates.push(PeerCandidate::new(
                    broker,
                    &state,
                    logs,
                    handovers.flatten().unwrap_or(0),
                ));
            }
            None if states().any(|it| it == Some(&None)) => {}
            None => awaited.push(broker),
        }
    }
    let latest = peer_candidates
        .iter()
        .filter_map(PeerCandidate::last_epoch)
        .max();
    if let Some(stored) = latest.filter(|it| *it >= election.epoch)
        && later_epochs::request_skip(shard, log, election.epoch, stored)
    {
        return election.retry_at.set(Some(now() + MAX_BACKOFF));
    }
    sort::by_key(&mut peer_candidates, |it| !it.is_witness());
    let plan = peer_candidates
        .iter()
        .find_map(|it| it.plan(local_logs, election.epoch, &peer_candidates));
    if let Some(plan) = &plan {
        this.with(log, |it| it.better = Some(plan.broker));
    }
    let losses: Vec<_> = local_logs.iter().filter_map(|it| loss(shard, it)).collect();
    let lacks_witness =
        !awaited.is_empty() && !peer_candidates.iter().any(PeerCandidate::is_witness);
    let awaits_eligible = awaited.iter().any(|it| state.eligible.contains(it));
    // A handover to a stale replica would end the eligibility of the awaited one.
    if lacks_witness && (plan.is_none() || awaits_eligible) {
        let better_replica = this.with(log, |it| it.better).flatten();
        let expects_more = is_opening
            || plan.is_none() && !losses.is_empty()
            || better_replica.is_some_and(|it| awaited.contains(&it));
        // Only a replica that has responded with an equal log suggests that this one is complete.
        let is_unconfirmed = awaits_eligible
            && (better_replica.is_some()
                || !peer_candidates.iter().any(|it| it.contains_all(local_logs)));
        let wait = match (expects_more, is_unconfirmed) {
            (true, _) => RESTART_TIMEOUT,
            (false, true) => ELIGIBLE_WAIT,
            (false, false) => SHORT_WAIT,
        };
        let now = now();
        let waited = now - *election.started_at.get_or_init(|| now);
        if waited < max_wait(shard, log, &state, &awaited, wait) {
            election.retry_at.set(Some(now + waited.min(MAX_BACKOFF)));
            election.awaited.replace(awaited);
            return;
        }
    }
    if plan.is_none() && !lacks_witness && !awaited.is_empty() {
        let waited = elapsed(*election.started_at.get_or_init(now));
        if waited < LATECOMER_WAIT {
            election.awaited.take();
            return election.retry_at.set(Some(now() + waited.min(MAX_BACKOFF)));
        }
    }
    if let Some(plan) = plan {
        election.awaited.take();
        return before_next_round(shard, log, election, async move |shard, election| {
            match catch_up::run(shard, &plan, &state).await {
                Outcome::CompareAgain => {}
                Outcome::HandedOver => {
                    let count = |it: &mut UnverifiedReplica| {
                        *it.handovers.entry(plan.broker).or_default() += 1
                    };
                    shard.recovery().candidates.with(log, count);
                }
                Outcome::Unusable => election.excluded.borrow_mut().push(plan.broker),
            }
        });
    }
    let starts = Vec::from_iter(
        peer_candidates
            .iter()
            .flat_map(|it| it.later_starts(shard, local_logs)),
    );
    if !starts.is_empty() && !election.has_starts.get() {
        return before_next_round(shard, log, election, async move |shard, election| {
            catch_up::advance_starts(shard, starts).await;
            election.has_starts.set(true);
        });
    }
    if lacks_witness {
        let partition = shard.replicas().name_of(log);
        millrace_log::warn!(%partition, ?awaited, "leading without a comparison with the logs of unavailable replicas");
    }
    let has_witness = peer_candidates.iter().any(PeerCandidate::is_witness);
    let is_outranked = || peer_candidates.iter().any(|it| it.outranks(local_logs));
    if lacks_witness || !election.excluded.borrow().is_empty() || !has_witness && is_outranked() {
        for local in local_logs {
            let last_epoch = local.position.last_epoch.or(local.deleted_epoch);
            let mark = EpochMark {
                log: local.id,
                epoch: election.epoch,
                lacks_from: last_epoch.unwrap_or_default(),
            };
            unverified_epochs::mark(shard, mark);
        }
    }
    for message in losses {
        millrace_log::error!("{message}");
        this.losses.borrow_mut().push((log, message));
    }
    this.unverified.borrow_mut().remove(&log);
    shard.assignments().partition_changed(log);
}

/// Runs `step` before the partition is compared again, unless too many steps are running.
fn before_next_round(
    shard: &Rc<Shard>,
    log: LogId,
    election: Rc<Election>,
    step: impl AsyncFnOnce(&Shard, &Election) + 'static,
) {
    let mut catching_up = shard.recovery().candidates.catching_up.borrow_mut();
    if catching_up.len() >= MAX_CATCHING_UP {
        election.is_queued.set(true);
        election.retry_at.set(Some(now() + MAX_BACKOFF));
        return;
    }
    catching_up.insert(log);
    drop(catching_up);
    let shard = Rc::clone(shard);
    tasks::catch_up_detached(async move {
        step(&shard, &election).await;
        shard
            .recovery()
            .candidates
            .catching_up
            .borrow_mut()
            .remove(&log);
        shard.recovery().candidates.changed.notify();
    });
}

/// Describes the records that a log lacks below its stored high watermark.
fn loss(shard: &Rc<Shard>, log: &OwnLog) -> Option<String> {
    let (from, end) = (
        log.position.end,
        shard
            .directories()
            .of(log.id)?
            .stored_high_watermark(log.id),
    );
    (from < end).then(|| {
        let (name, last) = (shard.replicas().name_of(log.id), end.0 - 1);
        format!("offsets {from} to {last} of {name} were acknowledged, but no available replica had them")
    })
}

/// Returns how long a candidate waits for the `awaited` replicas.
fn max_wait(
    shard: &Shard,
    log: LogId,
    state: &cluster::Partition,
    awaited: &[BrokerId],
    default_wait: Duration,
) -> Duration {
    let cluster = shard.metadata().cluster();
    let topic = cluster.topic(log.topic).expect("the partition exists");
    // A recovered quorum also marks partitions, but keeps their eligible replicas.
    let is_unclean = state.recovery == LeaderRecovery::Recovering && state.eligible.is_empty();
    if cluster.allows_unclean_leader(topic) || is_unclean {
        let is_online = awaited
            .iter()
            .any(|it| online_shard(&cluster, *it, log).is_some());
        return if is_online {
            SHORT_WAIT
        } else {
            Duration::ZERO
        };
    }
    // Waiting costs little while too few replicas are present to commit anything.
    match state.replicas.len() - awaited.len() < cluster.min_in_sync(topic) {
        true => RESTART_TIMEOUT,
        false => default_wait,
    }
}
