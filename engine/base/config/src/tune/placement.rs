//! Placement checks: where the shards would run, and where their devices and interrupts are.

use super::{Check, Host};
use crate::config::Config;
use crate::cpu_list::CpuList;
use crate::placement::{Device, DeviceKind, Topology, place};

/// The placement that a broker would choose if it were started as this process was.
struct Plan {
    topology: Topology,
    shards: usize,
    /// The CPU of each shard. Empty if the shards are not pinned.
    pinned: Vec<usize>,
    /// The CPUs on which shards run.
    shard_cpus: CpuList,
    /// The CPUs on which their workers run, which are those of their NUMA nodes.
    worker_cpus: CpuList,
}

/// A check's name, its purpose and its evaluation, which completes a passing check.
type Definition = (&'static str, &'static str, fn(Check, &Host, &Plan) -> Check);

const CHECKS: [Definition; 4] = [
    (
        "cores",
        "shards that share a CPU wait for each other",
        cores,
    ),
    (
        "placement",
        "a shard is faster on a physical core of its own, on the NUMA node of its disk",
        placement,
    ),
    (
        "isolated-cores",
        "no other process is put on the shards' CPUs, so that none waits for a time slice",
        isolation,
    ),
    (
        "device-interrupts",
        "packets that arrive on another NUMA node are copied across the sockets",
        interrupts,
    ),
];

pub(super) fn check(host: &Host, config: &Config, checks: &mut Vec<Check>) {
    let plan = host.allowed_cpus().map(|allowed| {
        let cpus = config.cpu_list.select(allowed);
        cpus.map(|cpus| Plan::new(Topology::read(host, &cpus, config), config))
    });
    checks.extend(CHECKS.map(|(name, purpose, evaluate)| match &plan {
        None => Check::unknown(name, "not reported in /proc/self/status", purpose),
        Some(Err(error)) => Check::unknown(name, error.to_string(), purpose),
        Some(Ok(plan)) => evaluate(Check::passing(name, "", purpose), host, plan),
    }));
}

impl Plan {
    fn new(topology: Topology, config: &Config) -> Self {
        let shards = place(&topology, config);
        let pinned: Vec<_> = shards.iter().filter_map(|shard| shard.cpu).collect();
        Self {
            shards: shards.len(),
            shard_cpus: match pinned.is_empty() {
                true => topology.cpu_list(),
                false => pinned.iter().copied().collect(),
            },
            worker_cpus: shards.iter().flat_map(|it| it.worker_cpus.iter()).collect(),
            pinned,
            topology,
        }
    }

    fn node_of(&self, id: usize) -> Option<usize> {
        self.topology.cpus.iter().find(|cpu| cpu.id == id)?.node
    }

    /// Returns whether a device is known to be on a node without shards.
    fn is_far_from(&self, device: &Device) -> bool {
        let is_other = |cpu| self.node_of(cpu).is_some_and(|it| Some(it) != device.node);
        device.node.is_some() && self.shard_cpus.iter().all(is_other)
    }

    /// Returns the pinned CPUs in the order of the shards, with their nodes.
    fn pinned_text(&self) -> String {
        let is_same_node = |a: &usize, b: &usize| self.node_of(*a) == self.node_of(*b);
        let runs = self.pinned.chunk_by(is_same_node).map(|run| {
            let cpus: Vec<_> = run.iter().map(usize::to_string).collect();
            cpus.join(",") + &node_text(self.node_of(run[0]))
        });
        runs.collect::<Vec<_>>().join(", ")
    }
}

fn node_text(node: Option<usize>) -> String {
    node.map_or_else(String::new, |node| format!(" on node {node}"))
}

fn cores(check: Check, _: &Host, plan: &Plan) -> Check {
    let (shards, cpus) = (plan.shards, &plan.topology.cpus);
    let mut found = format!("shards: {shards}, allowed CPUs: {}", cpus.len());
    if plan.topology.has_cores {
        let cores = cpus.iter().filter(|cpu| cpu.thread == 0).count();
        found += &format!(", physical cores: {cores}");
    }
    let fix = "--cores all, or give the process more CPUs";
    Check { found, ..check }.fail_unless(shards <= cpus.len(), fix)
}

fn placement(check: Check, _: &Host, plan: &Plan) -> Check {
    let mut found = match plan.pinned.is_empty() {
        true => format!("shards are not pinned, and use CPUs {}", plan.shard_cpus),
        false => format!("shards are pinned to CPUs {}", plan.pinned_text()),
    };
    if !plan.topology.has_cores {
        found += "; the kernel reports no topology";
        return Check::unknown(check.name, found, check.purpose);
    }
    let devices = &plan.topology.devices;
    for device in devices.iter().filter(|device| device.node.is_some()) {
        found += &format!("; {} is{}", device.name, node_text(device.node));
    }
    let check = Check { found, ..check };
    let disks = || devices.iter().filter(|it| it.kind == DeviceKind::Disk);
    let cpus = &plan.topology.cpus;
    if plan.pinned.is_empty() && cpus.iter().any(|cpu| cpu.node != cpus[0].node) {
        return check.needs_review("--shard-pinned true, or a --cpu-list within one node");
    }
    match disks().next() {
        Some(disk) if disks().all(|disk| plan.is_far_from(disk)) => check.needs_review(format!(
            "allow CPUs{}, in --cpu-list and in the process's affinity",
            node_text(disk.node)
        )),
        _ => check,
    }
}

fn isolation(check: Check, host: &Host, plan: &Plan) -> Check {
    let Some(isolated) = host.cpu_list("/sys/devices/system/cpu/isolated") else {
        return Check::unknown(check.name, "not reported by the kernel", check.purpose);
    };
    let found = match isolated.as_slice() {
        [] => "none".to_owned(),
        _ => format!("{isolated}, and the shards use {}", plan.shard_cpus),
    };
    let check = Check { found, ..check };
    match plan.shard_cpus.iter().all(|cpu| isolated.contains(cpu)) {
        true => check,
        false => check.needs_review(
            "isolcpus=1-N nohz_full=1-N on the kernel's command line, and taskset -c 1-N millrace",
        ),
    }
}

/// Shows the CPUs that handle the interrupts of each device. Only those of a network card get
/// advice, because the kernel completes a disk request near the CPU that submitted it.
fn interrupts(check: Check, host: &Host, plan: &Plan) -> Check {
    let (mut lines, mut fix) = (Vec::new(), None);
    for device in &plan.topology.devices {
        let cpus_of = |irq: &String| {
            let read = |file| host.cpu_list(&format!("/proc/irq/{irq}/{file}"));
            read("effective_affinity_list").or_else(|| read("smp_affinity_list"))
        };
        let active = device.interrupts.iter().filter_map(cpus_of);
        let active: Vec<_> = active.filter(|it| !it.as_slice().is_empty()).collect();
        if active.is_empty() {
            continue;
        }
        let cpus: CpuList = active.iter().flat_map(CpuList::iter).collect();
        lines.push(format!("{}: {} on CPUs {cpus}", device.name, active.len()));
        if device.kind == DeviceKind::NetworkCard && !is_near(host, &cpus, plan) {
            fix = Some(format!(
                "echo {} > /proc/irq/IRQ/smp_affinity_list, for each IRQ of {}: {}",
                plan.worker_cpus,
                device.name,
                device.interrupts.join(" ")
            ));
        }
    }
    if lines.is_empty() {
        let found = "not reported for the disks and network cards";
        return Check::unknown(check.name, found, check.purpose);
    }
    let found = lines.join("; ");
    match fix {
        Some(fix) => Check { found, ..check }.needs_review(fix),
        None => Check { found, ..check },
    }
}

/// Returns whether one of `cpus` shares a NUMA node with a shard, or may do so.
fn is_near(host: &Host, cpus: &CpuList, plan: &Plan) -> bool {
    plan.shard_cpus.iter().any(|shard| {
        let node_cpus =
            |node| host.cpu_list(&format!("/sys/devices/system/node/node{node}/cpulist"));
        let near = plan.node_of(shard).and_then(node_cpus);
        near.is_none_or(|near| cpus.iter().any(|cpu| near.contains(cpu)))
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::super::State;
    use super::*;
    use crate::placement::tests::{ADJACENT, Server, config};

    /// The devices and their interrupts are on node 1, whose CPUs are isolated.
    fn evaluate(name: &str, settings: &[(&str, &str)]) -> (State, String) {
        let server = Server::new(ADJACENT);
        server.add_disk(1);
        server.add_card("eth0", 1, "up", "25000");
        server.write("sys/devices/system/cpu/isolated", "4-7");
        server.write("proc/irq/30/smp_affinity_list", "0-7");
        server.write("proc/irq/40/effective_affinity_list", "5");
        server.write("proc/irq/41/effective_affinity_list", "7");
        let mut checks = Vec::new();
        check(&server.host(), &config(settings), &mut checks);
        let check = checks.into_iter().find(|it| it.name == name).unwrap();
        (check.state, check.found)
    }

    #[test]
    fn the_placement_and_the_interrupts_are_shown() {
        for (name, found) in [
            ("cores", "shards: 3, allowed CPUs: 8, physical cores: 4"),
            (
                "placement",
                "shards are pinned to CPUs 4,6 on node 1, 0 on node 0; nvme0n1 is on node 1; eth0 is on node 1",
            ),
            (
                "device-interrupts",
                "nvme0n1: 1 on CPUs 0-7; eth0: 2 on CPUs 5,7",
            ),
        ] {
            assert_eq!(
                evaluate(name, &[("cores", "3")]),
                (State::Good, found.to_owned())
            );
        }
    }

    #[test]
    fn verdicts_depend_on_the_cpus_of_the_shards() {
        for (name, setting, state) in [
            ("cores", ("cores", "9"), State::Lacks),
            ("cores", ("cpu.list", "8"), State::Unknown),
            ("placement", ("cpu.list", "0-3"), State::Consider),
            ("placement", ("shard.pinned", "false"), State::Consider),
            ("isolated-cores", ("cores", "2"), State::Good),
            ("isolated-cores", ("cores", "3"), State::Consider),
            ("device-interrupts", ("cpu.list", "4"), State::Good),
            ("device-interrupts", ("cpu.list", "0-3"), State::Consider),
        ] {
            assert_eq!(
                evaluate(name, &[setting]).0,
                state,
                "{name} with {setting:?}"
            );
        }
    }
}
