//! Replicas that lose their `log-start` files keep the acknowledged records that only their journals have.

use std::time::Duration;

use super::standalone::intact_offsets;
use super::{ALL_LOGS, Cluster, Damage, REPLICAS, Target, Topic};

/// Starts replicas with journals, whose logs have recorded a generation.
fn start(min_in_sync: &str) -> Cluster {
    let mut cluster = Cluster::start(2, Topic::Plain, min_in_sync);
    for broker in REPLICAS {
        // The journal still has runs of the removed log when the replica returns.
        let others = Vec::from_iter(REPLICAS.into_iter().filter(|it| *it != broker));
        cluster.script.reassign(&others);
        cluster.script.until_in_sync(&others);
        cluster.script.advance(Duration::from_secs(2));
        cluster.script.reassign(&REPLICAS);
        cluster.script.until_in_sync(&REPLICAS);
        cluster.write(1, 10);
    }
    cluster.script.advance(Duration::from_secs(15));
    cluster
}

impl Cluster {
    /// Cuts the power while only the journals have the last records, and damages the file.
    fn lose_start_files(&mut self, brokers: &[u32], damage: Damage) {
        self.write(3, 10);
        let log = self.script.metadata().log;
        brokers.iter().for_each(|it| self.script.crash(*it));
        for &broker in brokers {
            let flushed = intact_offsets(&self.script.disk(broker), log, ALL_LOGS);
            assert!(!flushed.contains(&(self.end - 1)));
            assert!(self.damage(broker, Target::LogStart, damage));
        }
    }
}

#[test]
fn all_replicas_lose_the_file() {
    for damage in [Damage::Missing, Damage::Emptied] {
        let mut cluster = start("2");
        cluster.lose_start_files(&REPLICAS, damage);
        cluster.check();
    }
}

#[test]
fn the_last_in_sync_replica_loses_the_file() {
    for damage in [Damage::Missing, Damage::Emptied] {
        let mut cluster = start("1");
        // Broker 2 stays up as a voter.
        cluster.script.stop(3);
        cluster.script.reassign(&[1, 3]);
        cluster.script.until_in_sync(&[1]);
        cluster.lose_start_files(&[1], damage);
        [3, 1].iter().for_each(|it| cluster.script.restart(*it));
        cluster.script.advance(Duration::from_secs(3));
        cluster.script.until_in_sync(&[1, 3]);
        cluster.script.reassign(&REPLICAS);
        cluster.check();
    }
}
