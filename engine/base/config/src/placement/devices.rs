//! Finds a broker's disks and network cards in sysfs, with their NUMA nodes and interrupts.

use crate::config::Config;
use crate::host::Host;

const INTERFACES: &str = "/sys/class/net";

/// The number of stacked block devices that are followed, such as encryption on LVM on RAID.
const MAX_STACK_DEPTH: usize = 8;

/// A physical device that the broker uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    pub kind: DeviceKind,
    /// The kernel's name, for example `nvme0n1p2` or `eth0`.
    pub name: String,
    /// The NUMA node to which it is attached, if the firmware reports one.
    pub node: Option<usize>,
    /// The numbers of its interrupts.
    pub interrupts: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeviceKind {
    Disk,
    NetworkCard,
}

/// Returns the disks of the directories that hold partitions, and the network cards.
pub(super) fn read(host: &Host, config: &Config) -> Vec<Device> {
    let directories = match config.data_dirs.0.as_slice() {
        [] => std::slice::from_ref(&config.data_dir),
        multiple => multiple,
    };
    let mounts = directories.iter().filter_map(|it| host.mount(it));
    let volumes = mounts.map(|mount| format!("/sys/dev/block/{}", mount.device));
    let mut devices = Vec::new();
    for path in volumes.flat_map(|volume| disks(host, &volume, MAX_STACK_DEPTH)) {
        let disk = device(host, DeviceKind::Disk, &path);
        if !devices.contains(&disk) {
            devices.push(disk);
        }
    }
    let cards = network_cards(host).into_iter();
    devices.extend(cards.map(|path| device(host, DeviceKind::NetworkCard, &path)));
    devices
}

/// Returns the directories of the physical devices below a block device.
fn disks(host: &Host, link: &str, depth: usize) -> Vec<String> {
    let Some(path) = host.resolve(link).filter(|_| depth > 0) else {
        return Vec::new();
    };
    let whole = match host.has(&format!("{path}/partition")) {
        true => format!("{path}/.."),
        false => path.clone(),
    };
    let entries = |directory: String| {
        let names = host.names(&directory).into_iter();
        names.map(move |name| format!("{directory}/{name}"))
    };
    if path.contains("/nvme-subsystem/") {
        // A multipath namespace is a virtual device, beside links to its controllers.
        let is_controller = |entry: &String| host.has(&format!("{entry}/cntlid"));
        let controllers = entries(format!("{whole}/..")).filter(is_controller);
        return controllers.filter_map(|it| host.resolve(&it)).collect();
    }
    let members = entries(format!("{whole}/slaves"));
    let members: Vec<_> = members.flat_map(|it| disks(host, &it, depth - 1)).collect();
    if members.is_empty() {
        vec![path]
    } else {
        members
    }
}

/// Returns the directories of the fastest physical interfaces that are up. Slower ones are taken to
/// serve management.
fn network_cards(host: &Host) -> Vec<String> {
    let interfaces = host.names(INTERFACES).into_iter();
    let interfaces = interfaces.filter_map(|name| host.resolve(&format!("{INTERFACES}/{name}")));
    let is_up = |path: &String| host.text(&format!("{path}/operstate")).as_deref() == Some("up");
    let physical = interfaces.filter(|path| host.has(&format!("{path}/device")));
    let mut cards: Vec<_> = physical.filter(is_up).collect();
    let speed = |path: &String| host.number(&format!("{path}/speed"));
    let max_speed = cards.iter().filter_map(speed).max();
    cards.retain(|path| speed(path) == max_speed);
    cards
}

/// Describes the device at `path`. The node and the interrupts are attributes of the PCI function
/// above it.
fn device(host: &Host, kind: DeviceKind, path: &str) -> Device {
    let ancestors = || std::iter::successors(Some(path), |it| Some(it.rsplit_once('/')?.0));
    let node = ancestors().find_map(|it| host.text(&format!("{it}/numa_node")));
    let interrupts = ancestors().find_map(|it| {
        let vectors = host.names(&format!("{it}/msi_irqs"));
        let line = || host.number(&format!("{it}/irq")).filter(|irq| *irq > 0);
        match vectors.is_empty() {
            true => line().map(|irq| vec![irq.to_string()]),
            false => Some(vectors),
        }
    });
    Device {
        kind,
        name: path.rsplit('/').next().unwrap_or(path).to_owned(),
        // An unknown node is -1.
        node: node.and_then(|node| node.parse().ok()),
        interrupts: interrupts.unwrap_or_default(),
    }
}
