//! Chooses the CPUs of the shards from the host's topology.
//!
//! [`Topology::read`] inspects the host, and the pure function [`place`] decides. Linux allocates a
//! page on the NUMA node of the thread that first touches it, so a shard's memory is on its node if
//! every thread that works for the shard runs there. No memory policy is set, which lets a full node
//! borrow from another, and leaves an operator's `numactl` in effect.

mod devices;
#[cfg(test)]
pub(crate) mod tests;
mod topology;

use millrace_model::sort;

use crate::config::Config;
use crate::cpu_list::CpuList;
pub use devices::{Device, DeviceKind};
pub use topology::{Cpu, Topology};

/// Where a shard runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardPlacement {
    /// The CPU to which the shard is pinned. An unpinned shard runs on `worker_cpus`.
    pub cpu: Option<usize>,
    /// The CPUs of the threads that work for the shard.
    pub worker_cpus: CpuList,
}

/// Returns the placement of each shard.
///
/// Every physical core gets a shard before any gets a second one, because two hardware threads of a
/// core are much slower than two cores. Within each such round, the NUMA nodes of the disks come
/// first, and then those of the network cards. More shards than CPUs start over with the first CPU.
/// Without topology, the result is the numerical order.
#[must_use]
pub fn place(topology: &Topology, config: &Config) -> Vec<ShardPlacement> {
    let mut order = topology.cpus.clone();
    sort::by_key(&mut order, |cpu| {
        let is_far_from = |kind| !topology.has_device_on(kind, cpu.node);
        (
            cpu.thread,
            is_far_from(DeviceKind::Disk),
            is_far_from(DeviceKind::NetworkCard),
            cpu.node,
            cpu.id,
        )
    });
    let cpus_near = |cpu: &Cpu| {
        let near = topology.cpus.iter().filter(|other| other.node == cpu.node);
        near.map(|other| other.id).collect()
    };
    let placement = |cpu: &Cpu| match config.shard_pinned {
        true => ShardPlacement {
            cpu: Some(cpu.id),
            worker_cpus: cpus_near(cpu),
        },
        false => ShardPlacement {
            cpu: None,
            worker_cpus: topology.cpu_list(),
        },
    };
    let shards = usize::from(config.cores.shards(order.len()).get());
    order.iter().cycle().take(shards).map(placement).collect()
}
