//! Lets a few clusters run at a time, each on ports of its own. They mostly wait, but brokers that
//! compete for a core or a disk lose their sessions.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::path::Path;
use std::sync::{Condvar, Mutex};

use millctl::cluster::local::{LocalCluster, Ports};

const MAX_CLUSTERS: usize = 4;

static RUNNING: Mutex<usize> = Mutex::new(0);
static ENDED: Condvar = Condvar::new();

/// The permission to run a cluster.
pub(crate) struct Turn(usize);

impl Turn {
    /// Waits until no other cluster runs, for a test in which `millctl` chooses the ports.
    pub(crate) fn alone() -> Self {
        Self::wait(MAX_CLUSTERS)
    }

    /// Creates the files of three brokers in `dir`, which must be missing or empty.
    pub(crate) fn create(dir: &Path, racks: &[String]) -> (Self, LocalCluster) {
        // The port of a stopped broker is free, but must not go to another cluster.
        static USED_PORTS: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
        let turn = Self::wait(1);
        loop {
            let cluster = LocalCluster::open_or_create(dir, NonZeroU32::new(3), racks, Ports::Free);
            let cluster = cluster.unwrap();
            let mut ports = cluster
                .nodes()
                .iter()
                .flat_map(|it| [it.quic, it.kafka, it.http]);
            if ports.all(|port| USED_PORTS.lock().unwrap().insert(port)) {
                drop(ports);
                return (turn, cluster);
            }
            std::fs::remove_dir_all(dir).unwrap();
        }
    }

    fn wait(share: usize) -> Self {
        let is_full = |running: &mut usize| *running + share > MAX_CLUSTERS;
        *ENDED.wait_while(RUNNING.lock().unwrap(), is_full).unwrap() += share;
        Self(share)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *RUNNING.lock().unwrap() -= self.0;
        ENDED.notify_all();
    }
}
