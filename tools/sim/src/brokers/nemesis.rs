//! Injects faults and heals them after a while.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use millrace_model::TopicId;
use millrace_runtime::simulated::network::NetworkConditions;
use millrace_runtime::simulated::{Overload, ProcessId, World};
use millrace_storage::disk::memory::Operation;

use super::bit_flips::BitFlip;
use super::clocks::ClockSteps;
use super::faults::{Fault, Faults};
use super::history::FIRST_CLIENT_ID;
use super::ledger::Ledger;
use super::machine::{Machine, Termination};

/// The approximate wall-clock time at which a world starts.
pub(super) const START_WALL_TIME: Duration = Duration::from_secs(1_700_000_000);

/// The operations that can fail on a failing disk.
const OPERATIONS: [Operation; 5] = [
    Operation::Write,
    Operation::Write,
    Operation::Read,
    Operation::Sync,
    Operation::Open,
];

/// The faults used with every workload.
const COMMON_FAULTS: [Fault; 12] = [
    Fault::Kill,
    Fault::PowerLoss,
    Fault::FailingOpen,
    Fault::Stop,
    Fault::Pause,
    Fault::Cut,
    Fault::CutOneWay,
    Fault::CutOff,
    Fault::Storm,
    Fault::SlowDisk,
    Fault::HungDisk,
    Fault::FullDisk,
];

/// The additional faults in histories with an operator.
const CLUSTER_FAULTS: [Fault; 7] = [
    Fault::Restart,
    Fault::CrowdedDisk,
    Fault::Overload,
    Fault::ClientsCut,
    Fault::FailingDisk,
    Fault::BitRot,
    Fault::AddedBroker,
];

/// The task delays of an overloaded broker.
const OVERLOAD: Overload = Overload {
    one_in: 6,
    max_delay: Duration::from_millis(60),
};

/// The faults that hit a broker at a moment chosen by a client.
const TRIGGERED_FAULTS: [Fault; 4] = [Fault::Kill, Fault::PowerLoss, Fault::Pause, Fault::CutOff];

/// An action that heals a fault.
type Repair = Box<dyn FnOnce(&World)>;

/// The fault injector, with its schedule of pending repairs.
pub(super) struct Nemesis {
    machines: Vec<Rc<Machine>>,
    random: fastrand::Rng,
    repairs: BTreeMap<(Duration, u32), Repair>,
    stopping: Vec<(Duration, Rc<Machine>)>,
    faults: Rc<RefCell<Faults>>,
    count: u32,
    choices: Vec<Fault>,
    /// The id of the topic whose logs are subject to bit rot.
    bit_rot_topic: Option<String>,
    /// That topic's ledger.
    ledger: Rc<Ledger>,
    bit_flips: Vec<BitFlip>,
    /// The extra write latency of every disk during the fault phase.
    extra_disk_latency: Duration,
    /// The broker that is overloaded and has a crowded disk during the fault phase.
    overloaded: Option<ProcessId>,
    /// The process id of the most recent client.
    last_client_id: Rc<Cell<u32>>,
    clock_steps: Option<ClockSteps>,
}

impl Nemesis {
    pub(super) fn new(
        machines: &[Rc<Machine>],
        seed: u64,
        faults: &Rc<RefCell<Faults>>,
        last_client_id: &Rc<Cell<u32>>,
        clock_steps: Option<ClockSteps>,
    ) -> Self {
        Self {
            machines: machines.to_vec(),
            random: fastrand::Rng::with_seed(seed),
            repairs: BTreeMap::new(),
            stopping: Vec::new(),
            faults: Rc::clone(faults),
            count: 0,
            choices: COMMON_FAULTS.to_vec(),
            bit_rot_topic: None,
            ledger: Rc::default(),
            bit_flips: Vec::new(),
            extra_disk_latency: Duration::ZERO,
            overloaded: None,
            last_client_id: Rc::clone(last_client_id),
            clock_steps,
        }
    }

    /// Adds the faults of histories with an operator, then keeps a random subset of all faults. Bit
    /// rot affects the topic `bit_rot_topic`.
    pub(super) fn add_cluster_faults(&mut self, bit_rot_topic: TopicId, ledger: &Rc<Ledger>) {
        self.ledger = Rc::clone(ledger);
        self.choices.extend(CLUSTER_FAULTS);
        self.random.shuffle(&mut self.choices);
        let count = self.choices.len();
        self.choices.truncate(self.random.usize(count / 3..=count));
        // Most operator actions need a fourth broker.
        self.choices.push(Fault::AddedBroker);
        self.bit_rot_topic = Some(bit_rot_topic.to_string());
    }

    /// Increases the maximum write latency of every disk until the fault phase ends.
    pub(super) fn slow_down_disks(&mut self, extra_latency: Duration) {
        self.extra_disk_latency = extra_latency;
        self.machines
            .iter()
            .for_each(|it| it.pace.slow_down(extra_latency));
    }

    /// Overloads the broker at this address and crowds its disk until the fault phase ends.
    pub(super) fn overload_broker(&mut self, world: &World, broker: SocketAddr) {
        let machine = self.machine_at(broker);
        world.overload(machine.process, Some(OVERLOAD));
        machine.disk().set_nearly_full(true);
        self.overloaded = Some(machine.process);
        self.record_fault(Fault::Overload);
        self.record_fault(Fault::CrowdedDisk);
    }

    fn machine_at(&self, broker: SocketAddr) -> Rc<Machine> {
        let machine = self.machines.iter().find(|it| it.kafka() == broker);
        Rc::clone(machine.expect("only brokers answer"))
    }

    fn random_duration(&mut self, max_ms: u64) -> Duration {
        Duration::from_millis(50 + self.random.u64(..max_ms))
    }

    fn schedule_repair(
        &mut self,
        world: &World,
        max_ms: u64,
        repair: impl FnOnce(&World) + 'static,
    ) {
        let at = world.age() + self.random_duration(max_ms);
        self.repairs.insert((at, self.count), Box::new(repair));
    }

    /// Heals the faults that are due.
    pub(super) fn heal_due(&mut self, world: &World) {
        while let Some(first) = self.repairs.first_entry() {
            if first.key().0 > world.age() {
                break;
            }
            first.remove()(world);
        }
        let (random, now) = (&mut self.random, world.age());
        self.stopping.retain(|(start_at, machine)| {
            // The broker restarts once it has stopped and its start time has come.
            let is_waiting = !machine.has_stopped(world, random) || now < *start_at;
            if !is_waiting {
                machine.start(world);
            }
            is_waiting
        });
    }

    /// Returns for how long the clock steps of this history may delay eviction.
    pub(super) fn max_eviction_delay(&self) -> Duration {
        match self.clock_steps {
            Some(_) => ClockSteps::MAX_EVICTION_DELAY,
            None => Duration::ZERO,
        }
    }

    /// Injects a random fault, and perhaps a step of the clocks.
    pub(super) fn inject_fault(&mut self, world: &World) {
        if let Some(steps) = &mut self.clock_steps
            && steps.step(world, &self.machines)
        {
            self.record_fault(Fault::ClockStep);
        }
        let fault = self.choices[self.random.usize(..self.choices.len())];
        self.inject_into_random(world, fault);
    }

    /// Injects `fault` into a random broker.
    pub(super) fn inject_into_random(&mut self, world: &World, fault: Fault) {
        // The machines that belong to the cluster come first.
        let count = self.machines.iter().filter(|it| it.should_run()).count();
        let machine = Rc::clone(&self.machines[self.random.usize(..count)]);
        self.inject(world, fault, machine);
    }

    /// Injects a sudden fault into the broker at this address.
    pub(super) fn inject_at(&mut self, world: &World, broker: SocketAddr) {
        let fault = TRIGGERED_FAULTS[self.random.usize(..TRIGGERED_FAULTS.len())];
        self.inject(world, fault, self.machine_at(broker));
    }

    /// Injects `fault` into this broker, if possible.
    pub(super) fn inject(&mut self, world: &World, fault: Fault, machine: Rc<Machine>) {
        if fault == Fault::AddedBroker {
            return self.add_broker(world);
        }
        if !machine.is_up()
            || self
                .stopping
                .iter()
                .any(|(_, other)| Rc::ptr_eq(other, &machine))
        {
            return;
        }
        if fault == Fault::BitRot && !self.may_rot(&machine) {
            return;
        }
        let is_overload = matches!(fault, Fault::Overload | Fault::CrowdedDisk);
        if is_overload && self.overloaded == Some(machine.process) {
            return;
        }
        self.record_fault(fault);
        tracing::debug!(?fault, broker = %machine.id, "injecting a fault");
        let process = machine.process;
        match fault {
            Fault::Kill | Fault::PowerLoss => {
                let end = if fault == Fault::Kill {
                    Termination::Kill
                } else {
                    Termination::PowerLoss
                };
                machine.terminate(world, end, &mut self.random);
                self.schedule_repair(world, 2_500, move |world| machine.start(world));
            }
            Fault::FailingOpen => {
                machine.terminate(world, Termination::Kill, &mut self.random);
                let (path, after) = match &self.bit_rot_topic {
                    Some(topic) => (format!("/data/logs/{topic}"), self.random.u64(..4)),
                    // The broker cannot start without its metadata and journals.
                    None => ("/data/logs".to_owned(), self.random.u64(..12)),
                };
                self.schedule_repair(world, 500, move |world| {
                    machine.disk().fail_at(&path, Operation::Open, after);
                    machine.start(world);
                });
            }
            Fault::Stop => {
                machine.begin_shutdown(world);
                let start_at = world.age() + self.random_duration(2_000);
                self.stopping.push((start_at, machine));
            }
            Fault::Restart => {
                machine.begin_shutdown(world);
                self.stopping.push((world.age(), machine));
            }
            Fault::Overload => {
                world.overload(process, Some(OVERLOAD));
                self.schedule_repair(world, 2_500, move |world| world.overload(process, None));
            }
            Fault::CrowdedDisk => {
                machine.disk().set_nearly_full(true);
                self.schedule_repair(world, 2_500, move |_| machine.disk().set_nearly_full(false));
            }
            Fault::Pause => {
                world.pause(process);
                self.schedule_repair(world, 2_500, move |world| world.resume(process));
            }
            Fault::Cut | Fault::CutOneWay | Fault::CutOff => {
                let others = self.machines.iter().map(|other| other.process);
                let mut others: Vec<_> = others.filter(|other| *other != process).collect();
                if fault != Fault::CutOff {
                    let peer = others.swap_remove(self.random.usize(..others.len()));
                    others = vec![peer];
                }
                let mut links: Vec<_> = others.iter().map(|other| (process, *other)).collect();
                if fault != Fault::CutOneWay {
                    links.extend(others.iter().map(|other| (*other, process)));
                }
                links.iter().for_each(|(from, to)| world.cut(*from, *to));
                self.schedule_repair(world, 2_500, move |world| {
                    links
                        .iter()
                        .for_each(|(from, to)| world.heal_cut(*from, *to));
                });
            }
            Fault::Storm => {
                world.set_conditions(NetworkConditions {
                    max_delay: self.random_duration(100),
                    loss_per_mille: self.random.u32(..150),
                });
                self.schedule_repair(world, 2_000, |world| {
                    world.set_conditions(NetworkConditions::default())
                });
            }
            Fault::SlowDisk => {
                machine.pace.slow_down(self.random_duration(200));
                let baseline = self.extra_disk_latency;
                self.schedule_repair(world, 2_000, move |_| machine.pace.slow_down(baseline));
            }
            Fault::HungDisk => {
                machine.pace.hang(true);
                self.schedule_repair(world, 5_000, move |_| machine.pace.hang(false));
            }
            Fault::ClientsCut => {
                let clients = FIRST_CLIENT_ID..=self.last_client_id.get();
                let links =
                    clients.flat_map(|id| [(ProcessId(id), process), (process, ProcessId(id))]);
                let links: Vec<_> = links.collect();
                links.iter().for_each(|(from, to)| world.cut(*from, *to));
                self.schedule_repair(world, 2_000, move |world| {
                    links
                        .iter()
                        .for_each(|(from, to)| world.heal_cut(*from, *to));
                });
            }
            Fault::FailingDisk => {
                let operation = OPERATIONS[self.random.usize(..OPERATIONS.len())];
                machine.fail(operation, self.random.u64(..6));
                let mut random = self.random.fork();
                // A log that became read-only needs a restart.
                self.schedule_repair(world, 2_500, move |world| {
                    machine.terminate(world, Termination::Kill, &mut random);
                    machine.start(world);
                });
            }
            Fault::BitRot => {
                machine.terminate(world, Termination::PowerLoss, &mut self.random);
                let topic = self.bit_rot_topic.as_deref().unwrap_or_default();
                self.bit_flips.extend(BitFlip::flip(
                    &machine,
                    topic,
                    &self.ledger,
                    &mut self.random,
                ));
                self.schedule_repair(world, 2_500, move |world| machine.start(world));
            }
            Fault::FullDisk => {
                let disk = machine.disk();
                disk.set_capacity(Some(disk.allocated() + self.random.u64(..64 << 10)));
                self.schedule_repair(world, 2_000, move |_| machine.disk().set_capacity(None));
            }
            other => panic!("{other:?} is an operator action"),
        }
    }

    fn record_fault(&mut self, fault: Fault) {
        self.count += 1;
        self.faults.borrow_mut().add(fault);
    }

    /// Whether bit rot may hit this machine. Only one replica may be damaged at a time, or all
    /// copies of committed data could be lost.
    fn may_rot(&self, machine: &Machine) -> bool {
        self.bit_flips
            .iter()
            .all(|flip| flip.machine.id == machine.id)
    }

    /// Starts a broker on an unused machine, if one is left.
    fn add_broker(&mut self, world: &World) {
        let mut machines = self.machines.iter();
        if let Some(spare) = machines.find(|machine| !machine.has_ever_run()) {
            spare.start(world);
            self.record_fault(Fault::AddedBroker);
        }
    }

    /// Heals all faults.
    pub(super) fn heal_all(&mut self, world: &World) {
        for repair in std::mem::take(&mut self.repairs).into_values() {
            repair(world);
        }
        world.heal_network();
        if self.clock_steps.is_some() {
            ClockSteps::correct(world, &self.machines);
        }
        for (start_at, _) in &mut self.stopping {
            *start_at = Duration::ZERO;
        }
        for flip in std::mem::take(&mut self.bit_flips) {
            let machine = Rc::clone(&flip.machine);
            machine.terminate(world, Termination::Kill, &mut self.random);
            flip.restore_bit();
        }
        for machine in self.machines.iter().filter(|machine| machine.should_run()) {
            world.resume(machine.process);
            machine.pace.slow_down(Duration::ZERO);
            machine.disk().set_capacity(None);
            machine.disk().set_nearly_full(false);
            world.overload(machine.process, None);
            machine.start(world);
        }
    }

    /// Restarts a broker that reports that it needs a restart.
    pub(super) fn restart(&mut self, world: &World, machine: &Machine) {
        machine.terminate(world, Termination::Kill, &mut self.random);
        machine.start(world);
    }
}
