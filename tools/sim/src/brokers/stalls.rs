//! Histories with one lasting fault, which check how long producers wait and that in-sync sets do not flap.
//!
//! Three brokers hold three replicas with `min.insync.replicas=2`. The seed picks a [`Trial`] and the broker that it strikes, which is
//! the controller in about one history of three. The producers behave like librdkafka: they wait 30 s for a response, and ask the
//! broker that they are connected to for metadata.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use millrace_kafka::MetadataRequest;
use millrace_model::{BrokerId, PartitionId};
use millrace_runtime::{elapsed, now, sleep};

use super::client::{Link, METADATA, PRODUCE, pause};
use super::context::ClientContext;
use super::faults::Fault;
use super::history::{CHECK_INTERVAL, History};
use super::machine::Machine;
use super::steady_transactions;
use super::topics::{code_of, produce_filler};
use crate::trace::{Violation, ensure};

/// The fault-free time before the fault and after the cluster has recovered.
const HEALTHY_PERIOD: Duration = Duration::from_secs(2);

/// How long a fault lasts.
const FAULT_DURATION: Duration = Duration::from_secs(18);

/// After this, the median wait beside a slow disk is at most twice the healthy one.
const SLOW_DISK_SETTLE_TIME: Duration = Duration::from_secs(15);

/// Longer than `replica.lag.time.max.ms`.
const QUIET_PERIOD: Duration = Duration::from_secs(32);

/// All replicas are in sync again within this time after the fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);

/// Longer than the interval at which the controller elects preferred leaders.
const PREFERRED_LEADER_TIMEOUT: Duration = Duration::from_secs(60);

/// `request.timeout.ms` of librdkafka.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The longest write on a slow disk.
const SLOW_WRITE: Duration = Duration::from_millis(300);

/// Large enough to use up the preallocated space of a log within seconds.
const RECORD_LEN: usize = 8 << 10;

/// Enough for several coordinators.
const TRANSACTORS: u32 = 6;

/// A whole transaction may wait this much longer than a record, because a marker with an unknown
/// outcome is resent after a backoff.
const TRANSACTION_EXTRA: Duration = Duration::from_secs(2);

/// The scenario of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trial {
    QuietPeriod,
    FullDisk,
    HungDisk,
    SlowDisk,
    AllDisksSlow,
    CutLink,
    CutOff,
    /// See [`super::absence`].
    LongAbsence,
}

impl Trial {
    const ALL: [Self; 8] = [
        Self::QuietPeriod,
        Self::FullDisk,
        Self::HungDisk,
        Self::SlowDisk,
        Self::AllDisksSlow,
        Self::CutLink,
        Self::CutOff,
        Self::LongAbsence,
    ];

    /// Trials that take turns after [`Self::ALL`], with transactions that span all brokers.
    const IN_TRANSACTIONS: [Self; 4] =
        [Self::CutLink, Self::HungDisk, Self::FullDisk, Self::CutOff];

    /// The trial of a seed, and whether it has transactions.
    fn from_seed(seed: u64) -> (Self, bool) {
        let round = Self::ALL.len() as u64 + 1;
        match Self::ALL.get((seed % round) as usize) {
            Some(trial) => (*trial, false),
            None => (Self::IN_TRANSACTIONS[(seed / round % 4) as usize], true),
        }
    }

    /// Returns the longest allowed wait of a producer.
    fn max_wait(self) -> Duration {
        Duration::from_secs(match self {
            Self::HungDisk => 5,
            Self::CutOff => 10,
            _ => 3,
        })
    }

    /// Whether the fault singles out one broker. If not, no ISR may shrink and no record may be
    /// sent twice.
    fn has_victim(self) -> bool {
        !matches!(self, Self::QuietPeriod | Self::AllDisksSlow)
    }
}

/// The producers' observations.
#[derive(Default)]
struct Producers {
    /// For each record: the virtual time when it was first sent, and how long it waited.
    waits: RefCell<Vec<(Duration, Option<Duration>)>>,
    /// Records that were sent again, which stores them twice if the first attempt was appended.
    retries: Cell<u64>,
    are_paused: Cell<bool>,
}

/// The in-sync sets, as the newest metadata of any broker has them.
#[derive(Default)]
struct InSyncSets {
    newest: BTreeMap<PartitionId, (u32, Vec<BrokerId>)>,
    shrinks: BTreeMap<PartitionId, u32>,
}

impl History {
    /// Runs the trial of this seed. Returns how many records were acknowledged.
    pub(super) fn try_one_fault(
        &self,
        seed: u64,
        random: &mut fastrand::Rng,
    ) -> Result<u64, Violation> {
        let (trial, has_transactions) = Trial::from_seed(seed);
        let victim = random.usize(..self.machines.len());
        let (faulty, other) = (&self.machines[victim], &self.machines[(victim + 1) % 3]);
        tracing::debug!(?trial, broker = %faulty.id, "starting a history");
        self.advance(HEALTHY_PERIOD)?;
        if trial == Trial::LongAbsence {
            return self.try_long_absence(faulty, random);
        }
        self.await_preferred_leaders()?;
        let producers = Rc::<Producers>::default();
        for partition in 0..self.context.partitions {
            self.client(produce(
                self.context.clone(),
                partition,
                Rc::clone(&producers),
            ));
        }
        for producer in (0..TRANSACTORS).filter(|_| has_transactions) {
            let (producers, age) = (Rc::clone(&producers), Rc::clone(&self.context.age));
            let start_timer = move || producers.start_timer(age.get());
            let context = self.context.clone();
            self.client(steady_transactions::run(context, producer, start_timer));
        }
        let mut sets = InSyncSets::default();
        self.watch(HEALTHY_PERIOD, &mut sets)?;
        let (started_at, retries) = (self.world.age(), producers.retries.get());
        self.begin_trial(trial, faulty, other, &producers);
        self.watch(
            if trial == Trial::QuietPeriod {
                QUIET_PERIOD
            } else {
                FAULT_DURATION
            },
            &mut sets,
        )?;
        let ended_at = self.world.age();
        producers.are_paused.set(false);
        self.watch(HEALTHY_PERIOD, &mut sets)?;
        self.heal();
        while sets.newest.values().any(|(_, in_sync)| in_sync.len() < 3) {
            ensure!(
                self.world.age() < ended_at + RECOVERY_TIMEOUT,
                "{trial:?}: not all replicas are back in sync: {:?}",
                sets.newest
            );
            self.watch(CHECK_INTERVAL, &mut sets)?;
        }
        self.watch(HEALTHY_PERIOD, &mut sets)?;
        let longest = producers
            .waits_in(started_at..Duration::MAX, self.world.age())
            .pop();
        let longest = longest.unwrap_or_default();
        let bound = trial.max_wait() + u32::from(has_transactions) * TRANSACTION_EXTRA;
        ensure!(
            longest <= bound,
            "{trial:?} on broker {}: a producer waited {longest:?}",
            faulty.id
        );
        let max = u32::from(trial.has_victim());
        ensure!(
            sets.shrinks.values().all(|count| *count <= max),
            "{trial:?}: in-sync sets shrank {:?} times",
            sets.shrinks
        );
        let retries = producers.retries.get() - retries;
        ensure!(
            trial.has_victim() || retries == 0,
            "{trial:?}: {retries} records were sent again"
        );
        if trial == Trial::SlowDisk {
            let median = |span| {
                let waits = producers.waits_in(span, self.world.age());
                waits.get(waits.len() / 2).copied().unwrap_or(Duration::MAX)
            };
            let (healthy, slow) = (
                median(Duration::ZERO..started_at),
                median(started_at + SLOW_DISK_SETTLE_TIME..ended_at),
            );
            ensure!(
                slow <= 2 * healthy,
                "with a slow disk, the median wait is {slow:?} instead of {healthy:?}"
            );
        }
        Ok(producers.waits.borrow().len() as u64)
    }

    /// The topic may be older than a broker's registration. Moving a leader to that broker during the
    /// trial would cause a retry.
    fn await_preferred_leaders(&self) -> Result<(), Violation> {
        let deadline = self.world.age() + PREFERRED_LEADER_TIMEOUT;
        let replicas = || {
            self.machines
                .iter()
                .flat_map(|it| it.replicas(self.context.topic))
        };
        while replicas().any(|it| it.state.leader != it.state.replicas.first().copied()) {
            ensure!(
                self.world.age() < deadline,
                "a preferred replica does not lead"
            );
            self.advance(CHECK_INTERVAL)?;
        }
        Ok(())
    }

    fn begin_trial(&self, trial: Trial, faulty: &Machine, other: &Machine, producers: &Producers) {
        let cut = |other: &Machine| {
            self.world.cut(faulty.process, other.process);
            self.world.cut(other.process, faulty.process);
        };
        let slow_down_all = |extra_latency| {
            self.machines
                .iter()
                .for_each(|it| it.pace.slow_down(extra_latency))
        };
        let fault = match trial {
            Trial::QuietPeriod => {
                producers.are_paused.set(true);
                // Slow the disks, so that a leader often has the next record some time before its
                // followers.
                slow_down_all(Duration::from_millis(15));
                Fault::QuietPeriod
            }
            Trial::FullDisk => {
                faulty.disk().set_capacity(Some(faulty.disk().allocated()));
                Fault::FullDisk
            }
            Trial::HungDisk => {
                faulty.pace.hang(true);
                Fault::HungDisk
            }
            Trial::SlowDisk => {
                faulty.pace.slow_down(SLOW_WRITE);
                Fault::SlowDisk
            }
            Trial::AllDisksSlow => {
                slow_down_all(SLOW_WRITE);
                Fault::SlowDisk
            }
            Trial::CutLink => {
                cut(other);
                Fault::Cut
            }
            Trial::CutOff => {
                let others = self.machines.iter().filter(|it| it.id != faulty.id);
                others.for_each(|other| cut(other));
                Fault::CutOff
            }
            Trial::LongAbsence => unreachable!("this trial runs as a separate history"),
        };
        self.context.faults.borrow_mut().add(fault);
    }

    fn heal(&self) {
        self.world.heal_network();
        for machine in &self.machines {
            machine.pace.hang(false);
            machine.pace.slow_down(Duration::ZERO);
            machine.disk().set_capacity(None);
        }
    }

    /// Advances time and counts how often each ISR shrinks.
    fn watch(&self, time: Duration, sets: &mut InSyncSets) -> Result<(), Violation> {
        let end = self.world.age() + time;
        while self.world.age() < end {
            self.advance(CHECK_INTERVAL)?;
            let topic = self.context.topic;
            for replica in self.machines.iter().flat_map(|it| it.replicas(topic)) {
                let (partition, state) = (replica.log.partition, replica.state);
                let (epoch, in_sync) = sets.newest.entry(partition).or_default();
                if state.partition_epoch.0 >= *epoch {
                    let has_shrunk = in_sync.iter().any(|id| !state.in_sync.contains(id));
                    *sets.shrinks.entry(partition).or_default() += u32::from(has_shrunk);
                    (*epoch, *in_sync) = (state.partition_epoch.0, state.in_sync);
                }
            }
        }
        Ok(())
    }
}

impl Producers {
    /// Starts timing a wait at virtual time `age`. Calling the returned closure ends it.
    fn start_timer(self: &Rc<Self>, age: Duration) -> impl FnOnce() + use<> {
        let (sent_at, index, producers) = (now(), self.waits.borrow().len(), Rc::clone(self));
        self.waits.borrow_mut().push((age, None));
        move || producers.waits.borrow_mut()[index].1 = Some(elapsed(sent_at))
    }

    /// Returns the waits of the records first sent in this span, shortest first. An unfinished wait
    /// counts until `now`.
    fn waits_in(&self, span: std::ops::Range<Duration>, now: Duration) -> Vec<Duration> {
        let all_waits = self.waits.borrow();
        let sent = all_waits.iter().filter(|(at, _)| span.contains(at));
        let mut waits: Vec<_> = sent.map(|(at, wait)| wait.unwrap_or(now - *at)).collect();
        waits.sort_unstable();
        waits
    }
}

/// Sends one record after the other with `acks=all`, each until it is acknowledged.
async fn produce(context: ClientContext, partition: i32, producers: Rc<Producers>) {
    let mut link = None;
    loop {
        sleep(Duration::from_millis(100)).await;
        if producers.are_paused.get() {
            continue;
        }
        let stop_timer = producers.start_timer(context.age.get());
        while send(&context, partition, &mut link).await.is_none() {
            producers.retries.set(producers.retries.get() + 1);
            pause().await;
        }
        stop_timer();
    }
}

/// Makes one attempt. The connection is kept as long as its broker reports itself as the leader.
async fn send(
    context: &ClientContext,
    partition: i32,
    cached_link: &mut Option<Link>,
) -> Option<()> {
    let mut link = match cached_link.take() {
        Some(link) => link,
        None => context.client.leader(context.topic, partition).await?.0,
    };
    let mut request = produce_filler(context.topic, partition, RECORD_LEN);
    request.timeout_ms = i32::try_from(REQUEST_TIMEOUT.as_millis()).unwrap_or(i32::MAX);
    let code = code_of(&link.call_within(PRODUCE, request, REQUEST_TIMEOUT).await?);
    let is_stored = code == millrace_model::ErrorCode::None;
    if is_stored || reports_itself_as_leader(context, partition, &mut link).await? {
        *cached_link = Some(link);
    }
    is_stored.then_some(())
}

async fn reports_itself_as_leader(
    context: &ClientContext,
    partition: i32,
    link: &mut Link,
) -> Option<bool> {
    let request = MetadataRequest {
        topics: None,
        ..MetadataRequest::default()
    };
    let metadata = link.call(METADATA, request).await?;
    let mut topics = metadata.topics.iter();
    let topic = topics.find(|it| it.name.as_deref() == Some(context.topic))?;
    let entry = topic
        .partitions
        .iter()
        .find(|it| it.partition_index == partition)?;
    let leader = usize::try_from(entry.leader_id - 1).ok()?;
    Some(context.client.brokers[leader] == link.address())
}
