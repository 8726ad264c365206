//! Probes the broker's disk for the controller, and applies the controller's verdict ([`Condition`]) on every shard.
//!
//! The probe is one durable write of one block. Its latency includes the queue of the device, it is comparable between brokers, and
//! it notices a hung disk while no client writes. Only brokers of a cluster probe.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_controller::{Condition, DiskProbe};
use millrace_macros::boxed;
use millrace_replication::cluster::DiskFault;
use millrace_runtime::sleep;
use millrace_storage::disk::files::Shortages;
use millrace_storage::disk::{BLOCK_LEN, Disk, DiskError, Durability, File, OpenMode, ShardDisk};

use super::Shard;
use crate::planted::{Planted, is_planted};

/// The probe file in the data directory. Its content is never read.
const PROBE_FILE: &str = "disk-probe";

pub const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// Writes in one probe while the disk is slow. A disk with a low IOPS limit passes a single write once its load is gone.
pub const WRITES_WHILE_SLOW: usize = 4;

/// Runs on shard 0 until the broker shuts down.
#[boxed]
pub async fn watch(shard: Rc<Shard>, disk: ShardDisk) {
    let watching = or(probe(&shard, &disk), broadcast(&shard));
    or(shard.draining().wait(), watching).await;
}

async fn probe(shard: &Shard, disk: &ShardDisk) {
    shard.joined().wait().await;
    let path = shard.config().data_dir.join(PROBE_FILE);
    let (mut file, mut _full, mut has_failed) = (None, None, false);
    loop {
        sleep(PROBE_INTERVAL).await;
        let writes = match shard.condition().disk {
            Some(DiskFault::Slow) => WRITES_WHILE_SLOW,
            _ => 1,
        };
        let (mut max_latency, mut error) = (Duration::ZERO, None);
        shard.controller.report_disk_probe(DiskProbe::Started).await;
        for _ in 0..writes {
            let started_at = millrace_runtime::now();
            error = write(disk, &path, &mut file).await.err();
            max_latency = max_latency.max(millrace_runtime::elapsed(started_at));
        }
        shard
            .controller
            .report_disk_probe(DiskProbe::Finished(max_latency))
            .await;
        let is_full = error.as_ref().is_some_and(DiskError::is_full);
        _full = is_full.then(|| shard.controller.full_files().add());
        if let Some(error) = error.as_ref().filter(|_| !has_failed) {
            millrace_log::warn!(%error, "the disk probe failed");
        }
        has_failed = error.is_some();
    }
}

/// Durably writes one block to a probe file, which stays `open` if that succeeds.
pub async fn write<D: Disk>(
    disk: &D,
    path: &Path,
    open: &mut Option<D::File>,
) -> Result<(), DiskError> {
    let durable = Durability::EachWrite;
    let file = match open.take() {
        Some(file) => file,
        None => match disk.open(path, OpenMode::Write(durable)).await {
            Err(error) if error.is_not_found() => {
                disk.open(path, OpenMode::CreateNew(durable)).await?
            }
            file => file?,
        },
    };
    let mut block = disk.buffer(BLOCK_LEN);
    block.as_mut().fill(0);
    file.write_at(&disk.freeze(block, BLOCK_LEN), 0).await?;
    *open = Some(file);
    Ok(())
}

/// Logs each change and sends it to all shards without waiting, because a shard may be blocked by
/// the disk.
async fn broadcast(shard: &Rc<Shard>) {
    let mut before = Condition::default();
    while let Some(condition) = shard.controller.next_condition().await {
        log(shard, before, condition);
        before = condition;
        for other in shard.all_shards() {
            let sender = Rc::clone(shard);
            shard.spawn(async move {
                let apply = async move |shard: Rc<Shard>| set_condition(&shard, condition);
                // A shard that has ended serves no clients.
                let _ = sender.on(other, apply).await;
            });
        }
    }
}

fn log(shard: &Shard, before: Condition, after: Condition) {
    match after.disk {
        fault if fault == before.disk => {}
        Some(DiskFault::Slow | DiskFault::Hung) if shard.is_cpu_throttled() => {
            millrace_log::error!(
                "writes are slow while the CPU quota throttles this broker: raise the quota; other brokers take over the partitions that have enough healthy replicas"
            )
        }
        Some(DiskFault::Full) if Shortages::current().lacks_only_descriptors() => {
            millrace_log::error!(
                "the limit on open files is reached: other brokers take over the partitions that have enough healthy replicas"
            )
        }
        Some(fault) => millrace_log::error!(
            "the disk is {fault}: other brokers take over the partitions that have enough healthy replicas"
        ),
        None => millrace_log::info!("the disk is healthy again"),
    }
    match after.outdated {
        outdated if outdated == before.outdated => {}
        Some(reason) => {
            millrace_log::error!(
                "{reason}: clients are disconnected so that they use other brokers"
            )
        }
        None => millrace_log::info!("the metadata is current again: clients are served"),
    }
}

impl Shard {
    /// The health of this broker.
    pub fn condition(&self) -> Condition {
        self.membership.condition()
    }
}

fn set_condition(shard: &Shard, mut condition: Condition) {
    if is_planted(Planted::OutdatedBrokerServes) {
        condition.outdated = None;
    }
    if shard.membership.set_condition(condition) {
        for service in shard.services.iter() {
            service.disconnect_clients();
        }
    }
}
