//! The physical cores and NUMA nodes of the CPUs that a broker may use.

use super::devices::{self, Device, DeviceKind};
use crate::config::Config;
use crate::cpu_list::CpuList;
use crate::host::Host;

const CPUS: &str = "/sys/devices/system/cpu";
const NODES: &str = "/sys/devices/system/node";

/// The CPUs that a broker may use, and its devices.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    /// The CPUs, in ascending order.
    pub cpus: Vec<Cpu>,
    pub devices: Vec<Device>,
    /// Whether the kernel reports the physical cores. If not, each CPU counts as one.
    pub has_cores: bool,
}

/// A logical CPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cpu {
    pub id: usize,
    /// The number of usable CPUs on the same physical core that have a lower ID.
    pub thread: usize,
    /// The NUMA node, if the kernel reports it.
    pub node: Option<usize>,
}

impl Topology {
    /// Reads the topology of `cpus` and of the configuration's devices. Any file may be missing.
    #[must_use]
    pub fn read(host: &Host, cpus: &CpuList, config: &Config) -> Self {
        let nodes = nodes(host);
        let mut has_cores = false;
        let read_cpu = |id| {
            let siblings = ["core_cpus_list", "thread_siblings_list"]
                .into_iter()
                .find_map(|file| host.cpu_list(&format!("{CPUS}/cpu{id}/topology/{file}")));
            has_cores |= siblings.is_some();
            let siblings = siblings.unwrap_or_default();
            let usable = siblings.iter().filter(|sibling| cpus.contains(*sibling));
            let node = nodes.iter().find(|(_, members)| members.contains(id));
            Cpu {
                id,
                thread: usable.filter(|sibling| *sibling < id).count(),
                node: node.map(|(node, _)| *node),
            }
        };
        let cpus = cpus.iter().map(read_cpu).collect();
        Self {
            cpus,
            devices: devices::read(host, config),
            has_cores,
        }
    }

    #[must_use]
    pub fn cpu_list(&self) -> CpuList {
        self.cpus.iter().map(|cpu| cpu.id).collect()
    }

    pub(super) fn has_device_on(&self, kind: DeviceKind, node: Option<usize>) -> bool {
        let is_there = |device: &Device| device.kind == kind && device.node == node;
        node.is_some() && self.devices.iter().any(is_there)
    }
}

/// Returns the number and the CPUs of each NUMA node.
fn nodes(host: &Host) -> Vec<(usize, CpuList)> {
    let read_node = |name: String| {
        let node = name.strip_prefix("node")?.parse().ok()?;
        Some((node, host.cpu_list(&format!("{NODES}/{name}/cpulist"))?))
    };
    host.names(NODES)
        .into_iter()
        .filter_map(read_node)
        .collect()
}
