//! Tests placement on synthetic sysfs trees.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fs;

use super::*;
use crate::config::Layers;
use crate::host::Host;

/// A host with two NUMA nodes of two cores with two threads each. `/data` is on the device 259:0.
pub(crate) struct Server(tempfile::TempDir);

/// Siblings have adjacent numbers, as in most virtual machines.
pub(crate) const ADJACENT: [&str; 4] = ["0-1", "2-3", "4-5", "6-7"];
/// Siblings follow all first threads, and the nodes alternate, as on many physical servers.
const INTERLEAVED: [&str; 4] = ["0,4", "2,6", "1,5", "3,7"];

impl Server {
    /// The first two `cores` are on node 0.
    pub(crate) fn new(cores: [&str; 4]) -> Self {
        let server = Self(tempfile::tempdir().unwrap());
        for siblings in cores {
            for cpu in list(siblings).iter() {
                let file = format!("sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list");
                server.write(&file, siblings);
            }
        }
        for (node, cores) in cores.chunks(2).enumerate() {
            let file = format!("sys/devices/system/node/node{node}/cpulist");
            server.write(&file, &cores.join(","));
        }
        server.write("proc/self/status", "Cpus_allowed_list:\t0-7\n");
        server.write(
            "proc/self/mountinfo",
            "30 21 259:0 / /data rw - xfs /dev/x rw\n",
        );
        server
    }

    pub(crate) fn host(&self) -> Host {
        Host::at(self.0.path())
    }

    pub(crate) fn write(&self, path: &str, text: &str) {
        let path = self.0.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn link(&self, path: &str, target: &str) {
        let (path, target) = (self.0.path().join(path), self.0.path().join(target));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::create_dir_all(&target).unwrap();
        std::os::unix::fs::symlink(target, path).unwrap();
    }

    /// Puts `/data` on a disk with the interrupt 30.
    pub(crate) fn add_disk(&self, node: i32) {
        self.write("sys/devices/pci0/disk/numa_node", &node.to_string());
        self.write("sys/devices/pci0/disk/msi_irqs/30", "msix");
        self.link(
            "sys/dev/block/259:0",
            "sys/devices/pci0/disk/nvme/nvme0/nvme0n1",
        );
    }

    /// Adds a card with the interrupts 40 and 41.
    pub(crate) fn add_card(&self, name: &str, node: i32, state: &str, speed: &str) {
        let function = format!("sys/devices/pci0/{name}");
        self.write(&format!("{function}/numa_node"), &node.to_string());
        self.write(&format!("{function}/msi_irqs/40"), "msix");
        self.write(&format!("{function}/msi_irqs/41"), "msix");
        let interface = format!("{function}/net/{name}");
        self.write(&format!("{interface}/operstate"), state);
        self.write(&format!("{interface}/speed"), speed);
        self.link(&format!("{interface}/device"), &function);
        self.link(&format!("sys/class/net/{name}"), &interface);
    }

    fn place(&self, allowed: &str, settings: &[(&str, &str)]) -> Vec<ShardPlacement> {
        let config = config(settings);
        place(
            &Topology::read(&self.host(), &list(allowed), &config),
            &config,
        )
    }

    fn pinned(&self, allowed: &str, cores: &str) -> Vec<usize> {
        let shards = self.place(allowed, &[("cores", cores)]);
        shards.iter().map(|shard| shard.cpu.unwrap()).collect()
    }
}

fn list(text: &str) -> CpuList {
    CpuList::parse(text).unwrap()
}

pub(crate) fn config(settings: &[(&str, &str)]) -> Config {
    let mut layers = Layers::default().flag("data.dir", "/data/broker").unwrap();
    for (key, value) in settings {
        layers = layers.flag(key, value).unwrap();
    }
    layers.build().unwrap().config
}

#[test]
fn physical_cores_are_filled_before_their_siblings() {
    let server = Server::new(ADJACENT);
    assert_eq!(server.pinned("0-7", "4"), [0, 2, 4, 6]);
    assert_eq!(server.pinned("0-7", "all"), [0, 2, 4, 6, 1, 3, 5, 7]);
    assert_eq!(server.pinned("1-3", "all"), [1, 2, 3]);
    assert_eq!(Server::new(INTERLEAVED).pinned("0-7", "5"), [0, 2, 1, 3, 4]);
}

#[test]
fn the_node_of_the_disk_comes_first_and_then_that_of_the_network_card() {
    for (disk, card, expected) in [
        (1, 1, [4, 6, 0]),
        (1, 0, [4, 6, 0]),
        (0, 1, [0, 2, 4]),
        (-1, 1, [4, 6, 0]),
        (-1, -1, [0, 2, 4]),
        (7, 1, [4, 6, 0]),
    ] {
        let server = Server::new(ADJACENT);
        server.add_disk(disk);
        server.add_card("eth0", card, "up", "-1");
        assert_eq!(server.pinned("0-7", "3"), expected, "{disk} and {card}");
    }
}

#[test]
fn slow_and_unconnected_network_cards_are_ignored() {
    let server = Server::new(ADJACENT);
    server.add_card("eth0", 0, "up", "1000");
    server.add_card("eth1", 0, "down", "100000");
    server.add_card("eth2", 1, "up", "25000");
    assert_eq!(server.pinned("0-7", "1"), [4]);
}

#[test]
fn the_disk_is_found_below_partitions_volumes_and_multipath() {
    let server = Server::new(ADJACENT);
    let (block, subsystem) = (
        "sys/devices/virtual/block",
        "sys/devices/virtual/nvme-subsystem/s0",
    );
    server.link("sys/dev/block/259:0", &format!("{block}/dm-0"));
    server.link(
        &format!("{block}/dm-0/slaves/md0p1"),
        &format!("{block}/md0/md0p1"),
    );
    server.write(&format!("{block}/md0/md0p1/partition"), "1");
    server.link(
        &format!("{block}/md0/slaves/nvme0n1p2"),
        &format!("{subsystem}/nvme0n1/nvme0n1p2"),
    );
    server.write(&format!("{subsystem}/nvme0n1/nvme0n1p2/partition"), "2");
    server.link(
        &format!("{subsystem}/nvme0"),
        "sys/devices/pci0/disk/nvme/nvme0",
    );
    server.write("sys/devices/pci0/disk/nvme/nvme0/cntlid", "0");
    server.write("sys/devices/pci0/disk/numa_node", "1");
    assert_eq!(server.pinned("0-7", "1"), [4]);
}

#[test]
fn partitions_decide_the_disk_and_not_the_metadata() {
    let server = Server::new(ADJACENT);
    server.add_disk(1);
    let settings = [("data.dir", "/metadata"), ("data.dirs", "/data/a,/data/b")];
    assert_eq!(server.place("0-7", &settings)[0].cpu, Some(4));
}

#[test]
fn missing_or_unreadable_topology_gives_the_numerical_order() {
    let server = Server(tempfile::tempdir().unwrap());
    for _ in 0..2 {
        assert_eq!(server.pinned("1-3,8", "6"), [1, 2, 3, 8, 1, 2]);
        assert_eq!(server.place("1-3,8", &[])[0].worker_cpus, list("1-3,8"));
        server.write(
            "sys/devices/system/cpu/cpu2/topology/thread_siblings_list",
            "?",
        );
        server.write("sys/devices/system/node/node0/cpulist", "");
    }
}

#[test]
fn unpinned_shards_use_all_allowed_cpus() {
    let shards = Server::new(ADJACENT).place("2-5", &[("shard.pinned", "false")]);
    let expected = ShardPlacement {
        cpu: None,
        worker_cpus: list("2-5"),
    };
    assert_eq!(shards, vec![expected; 4]);
}

#[test]
fn every_set_of_allowed_cpus_gives_a_valid_placement() {
    for cores in [ADJACENT, INTERLEAVED] {
        let (server, config) = (Server::new(cores), config(&[]));
        server.add_disk(1);
        let core_of = |cpu| cores.iter().position(|it| list(it).contains(cpu)).unwrap();
        for mask in 1..=u8::MAX {
            let allowed: CpuList = (0..8).filter(|cpu| mask >> cpu & 1 == 1).collect();
            let shards = place(&Topology::read(&server.host(), &allowed, &config), &config);
            let cpus: Vec<_> = shards.iter().map(|shard| shard.cpu.unwrap()).collect();
            assert_eq!(cpus.len(), allowed.as_slice().len());
            assert_eq!(CpuList::from_iter(cpus.clone()), allowed);
            let used_cores: CpuList = allowed.iter().map(core_of).collect();
            let first = cpus.iter().take(used_cores.as_slice().len());
            assert_eq!(
                CpuList::from_iter(first.map(|cpu| core_of(*cpu))),
                used_cores
            );
            for (shard, cpu) in shards.iter().zip(cpus) {
                let near = allowed
                    .iter()
                    .filter(|it| core_of(*it) / 2 == core_of(cpu) / 2);
                assert_eq!(shard.worker_cpus, near.collect());
            }
        }
    }
}
