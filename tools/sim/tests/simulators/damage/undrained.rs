//! A log that cannot take its journal's records when the number of shards changes stays closed,
//! unless another replica has them.

use std::time::Duration;

use super::standalone::intact_offsets;
use super::{ALL_LOGS, Cluster, Damage, REPLICAS, Target, Topic};

/// The shards of broker 1 before its crash.
const SHARDS: u8 = 2;

impl Cluster {
    /// Cuts the power of broker 1 while only its journal has its last records, corrupts an earlier
    /// batch, and restarts it with another number of shards.
    fn restart_undrained(&mut self) {
        self.write(3, 10);
        let (script, log) = (&self.script, self.script.metadata().log);
        script.crash(1);
        let flushed = intact_offsets(&script.disk(1), log, ALL_LOGS);
        assert!(!flushed.contains(&(self.end - 1)));
        assert!(self.damage(1, Target::ActiveSegment, Damage::Flipped(0)));
        script.set_shards(1, SHARDS + 1);
        script.restart(1);
        script.advance(Duration::from_secs(3));
    }

    /// Checks that the journal's records are still there after a start with the earlier shards.
    fn check_recoverable(&self) {
        let script = &self.script;
        script.advance(Duration::from_secs(60));
        script.crash(1);
        script.set_shards(1, SHARDS);
        script.restart(1);
        assert_eq!(script.produce(self.end..self.end + 1), self.end);
        let last = self.end - 30..self.end;
        assert_eq!(script.read(1, last.clone()), Vec::from_iter(last));
    }
}

/// Starts replicas with journals. The first records are in the own files of broker 1's log.
fn start(brokers: &'static [u32], min_in_sync: &str) -> Cluster {
    let mut cluster = Cluster::start_on(brokers, 2, Topic::Plain, min_in_sync);
    cluster.script.stop(1);
    cluster.script.set_shards(1, SHARDS);
    cluster.script.restart(1);
    // The first write makes the shard create its journal.
    cluster.write(1, 10);
    cluster.script.advance(Duration::from_secs(15));
    cluster
}

#[test]
fn the_last_in_sync_replica_keeps_its_undrained_records() {
    let mut cluster = start(&[1, 2], "1");
    cluster.script.stop(2);
    cluster.script.until_in_sync(&[1]);
    cluster.restart_undrained();
    cluster.script.restart(2);
    cluster.check_recoverable();
}

#[test]
fn adding_a_replica_does_not_discard_undrained_records() {
    for replicas in [[1, 2].as_slice(), &[2]] {
        let mut cluster = start(&[1, 2], "1");
        cluster.script.reassign(&[1]);
        cluster.script.until_in_sync(&[1]);
        cluster.restart_undrained();
        cluster.script.reassign(replicas);
        cluster.script.advance(Duration::from_secs(60));
        cluster.script.reassign(&[1]);
        cluster.check_recoverable();
    }
}

#[test]
fn an_undrained_log_is_repaired_from_an_in_sync_replica() {
    for restarts_all in [false, true] {
        let mut cluster = start(&REPLICAS, "2");
        cluster.restart_undrained();
        if restarts_all {
            REPLICAS.iter().for_each(|it| cluster.script.crash(*it));
        }
        cluster.check();
    }
}
