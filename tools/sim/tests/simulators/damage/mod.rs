//! Damages the disks of a cluster, and checks that no record with an intact copy is lost.

mod damaged_leader;
mod differences;
mod lost_generation;
mod matrix;
mod misplaced;
mod restarts;
mod rollback;
#[cfg(debug_assertions)]
mod scenarios;
mod standalone;
mod temporary_errors;
mod truncations;
mod undrained;

use std::time::Duration;

use millrace_model::TransactionResult;
use millrace_sim::brokers::tiering::Script;

use millrace_sim::brokers::damage::ALL_LOGS;
use millrace_sim::brokers::damage::files::{self, Damage, Snapshot, Target};

/// The replicas, which are also the voters. Broker 4 only observes.
const REPLICAS: [u32; 3] = [1, 2, 3];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Topic {
    Plain,
    /// The active segment is large enough for a checkpoint.
    Large,
    Transactional,
    Compacted,
    Delayed,
    Tiered,
    /// A consumer group and a share group have positions in the topic.
    Consumed,
}

/// A partition with several segments on three brokers, and its committed records.
struct Cluster {
    script: Script,
    topic: Topic,
    brokers: &'static [u32],
    values: Vec<u64>,
    end: u64,
    /// The disks before the last records were written.
    older_disks: Vec<Snapshot>,
}

impl Cluster {
    /// An even seed enables the journal.
    fn start(seed: u64, topic: Topic, min_in_sync: &str) -> Self {
        Self::start_on(&REPLICAS, seed, topic, min_in_sync)
    }

    fn start_on(brokers: &'static [u32], seed: u64, topic: Topic, min_in_sync: &str) -> Self {
        let mut settings = vec![("min.insync.replicas", min_in_sync)];
        match topic {
            Topic::Tiered => settings.push(("local.retention.ms", "1000")),
            _ => settings.extend([
                ("remote.storage.enable", "false"),
                ("local.retention.ms", "-2"),
            ]),
        }
        match topic {
            Topic::Compacted => settings.push(("cleanup.policy", "compact")),
            Topic::Delayed => settings.push(("delivery.delay.max.ms", "1000")),
            _ => {}
        }
        let broker_settings = "log.scrub.interval.ms = 2000\nauto.replica.rebalance.enable = false\noffsets.topic.num.partitions = 1";
        let script = match brokers {
            [_] => Script::start_standalone(seed, &settings, broker_settings),
            _ => Script::start_with_voters(seed, 3, brokers, &settings, broker_settings),
        };
        let mut cluster = Self {
            script,
            topic,
            brokers,
            values: Vec::new(),
            end: 0,
            older_disks: Vec::new(),
        };
        for _ in 0..3 {
            cluster.write(3, 10);
            cluster.script.advance(Duration::from_millis(600));
        }
        cluster.script.configure(&[("segment.ms", "3600000")]);
        cluster.write(3, if topic == Topic::Large { 4000 } else { 10 });
        cluster.older_disks = brokers
            .iter()
            .map(|it| files::snapshot(&cluster.script.disk(*it)))
            .collect();
        cluster.write(3, 10);
        cluster
    }

    fn write(&mut self, batches: u64, records: u64) {
        for batch in 0..batches {
            let values = self.end..self.end + records;
            self.end = values.end;
            if self.topic == Topic::Transactional {
                let result = if batch == 1 {
                    TransactionResult::Abort
                } else {
                    TransactionResult::Commit
                };
                self.script
                    .end(self.script.begin("damage", values.clone()), result);
                self.end += 1;
                if result == TransactionResult::Abort {
                    continue;
                }
            } else {
                self.script.produce(values.clone());
            }
            self.values.extend(values);
        }
        if self.topic == Topic::Consumed {
            self.script.store_positions(self.end.cast_signed());
        }
    }

    fn damage(&self, broker: u32, target: Target, damage: Damage) -> bool {
        let older = &self.older_disks[broker as usize - 1];
        files::apply(&self.script.disk(broker), ALL_LOGS, target, damage, older)
    }

    /// Starts the brokers that are down, and checks that each replica serves all records.
    fn check(&mut self) {
        REPLICAS.iter().for_each(|it| self.script.restart(*it));
        self.script.advance(Duration::from_secs(3));
        for broker in REPLICAS {
            while let Some(error) = self.script.start_error(broker) {
                // Follow the advice in the message.
                let target = Target::files_to_move(&error).expect(&error);
                self.script.crash(broker);
                assert!(self.damage(broker, target, Damage::Missing), "{error}");
                self.script.restart(broker);
                self.script.advance(Duration::from_secs(1));
            }
        }
        if self.topic == Topic::Consumed {
            assert_eq!(self.script.positions(), [self.end.cast_signed(); 2]);
        }
        self.write(1, 10);
        REPLICAS
            .iter()
            .for_each(|it| self.script.restart_if_failed(*it));
        self.script.until("all replicas are in sync", || {
            self.script
                .view(4)
                .is_some_and(|it| it.state.in_sync.len() == REPLICAS.len())
        });
        for broker in REPLICAS {
            let served = self.script.read(broker, self.values[0]..self.end);
            assert!(
                served == self.values,
                "broker {broker} serves {} of {} records",
                served.len(),
                self.values.len()
            );
        }
    }
}

/// Stops all replicas, so that broker 3 is elected first when it returns.
fn stopped_cluster(topic: Topic, min_in_sync: &str) -> Cluster {
    let cluster = Cluster::start(1, topic, min_in_sync);
    cluster.script.reassign(&[3, 2, 1]);
    REPLICAS.iter().for_each(|it| cluster.script.stop(*it));
    cluster
}
