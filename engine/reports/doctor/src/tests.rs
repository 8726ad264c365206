//! Tests the rules on three brokers with 64 shards each, observed for one second.

use millrace_latency::attribution::{ClientTraffic, Event, EventCount, Source};
use millrace_latency::sample::{
    CommitSample, FollowerWait, GroupSample, PartitionSample, Setup, ShardCounters, ShardSample,
};
use millrace_latency::storage::{DirectoryEntry, StoreEntry};
use millrace_latency::{BreakdownRecorder, HeldBackEntry, Stage, StageNanos};

use super::Cause::*;
use super::*;

/// A healthy broker with small batches after `seconds` of uptime.
fn healthy(seconds: u64) -> BrokerSample {
    let count = 2000 * seconds;
    let wait = FollowerWait {
        batches: count,
        wait_us: count * 2000,
    };
    let shard = ShardSample {
        counters: ShardCounters {
            cpu_us: count * 100,
            task_us: count * 100,
            batches: count,
            bytes_in: count * 500,
            acks: count,
            ack_us: count * 3000,
            log_writes: count,
            log_write_us: count * 1000,
            device_writes: count,
            device_write_bytes: count * 4096,
            quic_sent: count,
            quic_lost: seconds,
            ..ShardCounters::default()
        },
        follower_waits: (1..=3).map(|id| (id, wait)).collect(),
        partitions: vec![PartitionSample {
            topic: "orders".to_owned(),
            partition: 7,
            bytes: count,
            consumed: count,
            end: Some(count),
            ..PartitionSample::default()
        }],
        ..ShardSample::default()
    };
    BrokerSample {
        uptime_us: seconds * 1_000_000,
        shards: vec![shard; 64],
        ..BrokerSample::default()
    }
}

fn cluster(seconds: u64) -> Samples {
    (1..=3).map(|id| (id, Ok(healthy(seconds)))).collect()
}

/// Changes the second sample of broker 2, and checks that the findings name only that broker.
#[track_caller]
fn check(expected: &[Cause], change: impl FnOnce(&mut BrokerSample)) -> Diagnosis {
    let mut after = cluster(101);
    change(after.get_mut(&2).unwrap().as_mut().unwrap());
    let diagnosis = diagnose(&cluster(100), &after);
    let causes: Vec<Cause> = diagnosis.findings.iter().map(|it| it.cause).collect();
    assert_eq!(causes, expected, "{diagnosis}");
    let mut evidence = diagnosis.findings.iter().flat_map(|it| &it.evidence);
    assert!(evidence.all(|it| it.broker == 2), "{diagnosis}");
    diagnosis
}

#[track_caller]
fn check_all_shards(expected: &[Cause], change: fn(&mut ShardCounters)) {
    check(expected, |it| {
        it.shards
            .iter_mut()
            .for_each(|shard| change(&mut shard.counters))
    });
}

fn saturate(counters: &mut ShardCounters) {
    counters.cpu_us += 700_000;
    counters.task_us += 700_000;
}

#[test]
fn a_healthy_cluster_has_no_finding_even_if_it_spins() {
    assert!(
        check(&[], |_| ())
            .summary
            .starts_with("The brokers show no bottleneck")
    );
    check_all_shards(&[], |it| it.cpu_us += 800_000);
}

#[test]
fn one_shard_of_many_is_not_averaged_away() {
    check(&[StolenCpu], |it| {
        it.shards[9].counters.run_queue_us = 400_000
    });
    check(&[TinyBatches, HotShard], |it| {
        saturate(&mut it.shards[9].counters)
    });
    let hot = check(&[HotPartition], |it| {
        saturate(&mut it.shards[9].counters);
        it.shards[9].counters.bytes_in += 1 << 28;
        it.shards[9].partitions[0].bytes += 1 << 28;
    });
    assert!(hot.to_string().contains("orders-7"), "{hot}");
}

#[test]
fn slow_writes_are_attributed_to_iops_bandwidth_or_the_cpu() {
    check_all_shards(&[ExhaustedIops], |it| it.log_write_us += 40_000_000);
    check_all_shards(&[SlowDevice], |it| {
        it.log_write_us += 40_000_000;
        it.device_write_bytes += 1 << 28;
        it.bytes_in += 1 << 27;
    });
    // New files are zeroed with large writes.
    check_all_shards(&[ExhaustedIops], |it| {
        it.log_write_us += 40_000_000;
        it.device_write_bytes += 1 << 28;
    });
    check_all_shards(&[StolenCpu], |it| {
        it.log_write_us += 40_000_000;
        it.run_queue_us = 800_000;
    });
    check(&[SlowDevice], |it| it.is_disk_slow = true);
}

#[test]
fn a_follower_is_slow_only_in_comparison() {
    let blamed = |slow_pairs: &[(u32, u32)]| {
        let mut after = cluster(101);
        for (leader, follower) in slow_pairs {
            let shard = &mut after.get_mut(leader).unwrap().as_mut().unwrap().shards[0];
            shard.follower_waits.get_mut(follower).unwrap().wait_us += 1 << 34;
        }
        let findings = diagnose(&cluster(100), &after).findings.into_iter();
        findings
            .flat_map(|it| it.evidence)
            .map(|it| it.broker)
            .collect::<Vec<_>>()
    };
    assert_eq!(blamed(&[(1, 2), (3, 2)]), [2]);
    assert_eq!(
        blamed(&[(1, 2), (3, 2), (2, 1), (2, 3)]),
        [2],
        "a slow link"
    );
    assert!(blamed(&[(1, 2), (3, 2), (2, 1), (2, 3), (1, 3), (3, 1)]).is_empty());
}

#[test]
fn the_counters_of_the_host_are_evaluated() {
    check(&[StolenCpu], |it| {
        (it.host.steal_ticks, it.host.demand_ticks) = (300, 1000)
    });
    check(&[], |it| {
        (it.host.steal_ticks, it.host.demand_ticks) = (1, 2)
    });
    check(&[MemoryPressure], |it| it.host.memory_stall_us = 500_000);
    check(&[PacketLoss], |it| it.host.udp_dropped = 100);
}

#[test]
fn only_throttling_during_the_observation_is_reported() {
    let throttled = |age_ms| [("producer_byte_rate".to_owned(), age_ms)].into();
    check(&[Quota], |it| it.throttled_ms_ago = throttled(500));
    check(&[], |it| it.throttled_ms_ago = throttled(1500));
}

#[test]
fn reads_of_compaction_are_not_cold_readers() {
    check_all_shards(&[], |it| it.device_read_bytes = 1 << 20);
    check_all_shards(&[ColdReaders], |it| {
        (it.device_read_bytes, it.bytes_out) = (1 << 25, 1 << 25)
    });
    check_all_shards(&[ColdReaders], |it| {
        (it.device_read_bytes, it.cache_misses) = (1 << 20, 5)
    });
}

#[test]
fn requests_that_never_wait_are_not_in_lockstep() {
    check_all_shards(&[OneInFlight], |it| it.lockstep_acks = 2000);
    check_all_shards(&[], |it| {
        it.lockstep_acks = 2000;
        it.ack_us -= 5_900_000;
    });
}

#[test]
fn a_slow_cluster_is_not_reported_as_healthy() {
    check_all_shards(&[UnexplainedLatency], |it| it.ack_us += 1 << 28);
}

#[test]
fn silent_and_restarted_brokers_are_reported() {
    let mut after = cluster(101);
    after.insert(1, Err("no \u{1b}answer".to_owned()));
    after.insert(
        2,
        Ok(BrokerSample {
            epoch: 9,
            ..healthy(101)
        }),
    );
    let diagnosis = diagnose(&cluster(100), &after);
    assert_eq!(diagnosis.brokers, [3]);
    let text = diagnosis.to_string();
    for part in [
        "incomplete",
        "1 is missing: no \\u{1b}answer",
        "2 is missing: it restarted",
    ] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn a_faulty_directory_is_reported() {
    let directory = |path: &str, state: &str| DirectoryEntry {
        path: path.to_owned(),
        state: state.to_owned(),
        ..DirectoryEntry::default()
    };
    let diagnosis = check(&[FaultyDirectory], |it| {
        it.storage.directories = vec![directory("/a", "online"), directory("/b", "hung")];
    });
    assert_eq!(
        diagnosis.findings[0].evidence[0].text,
        "directory /b is hung"
    );
}

#[test]
fn a_store_is_reported_only_if_it_delays_something() {
    let store = |throttled| StoreEntry {
        gets: 100,
        read_bytes: 1 << 20,
        throttled,
        ..StoreEntry::default()
    };
    check(&[], |it| {
        it.storage.stores = vec![store(1)];
        it.storage.tiering.backlog_age_ms = 500_000;
    });
    check(&[FailingStore, StalledUploads], |it| {
        it.storage.stores = vec![store(50)];
        it.storage.tiering.stall_cause = Some("the store is throttling requests".to_owned());
    });
    check(&[RemoteReaders], |it| {
        it.storage.stores = vec![store(0)];
        it.storage.tiering.cache_misses = 100;
    });
}

fn record(sample: &mut BrokerSample, count: usize, stage: Stage, millis: u64) {
    let (mut recorder, mut stages) = (BreakdownRecorder::default(), StageNanos::default());
    stages[stage as usize] = millis * 1_000_000;
    (0..count).for_each(|_| recorder.record(stages.iter().sum(), stages));
    sample.breakdown = (&recorder).into();
}

#[test]
fn slow_writes_are_attributed_by_their_stage() {
    for (cause, count, stage, millis) in [
        (SlowDevice, 1, Stage::Device, 900),
        (SlowReplication, 50, Stage::Replicate, 30),
        (SlowClientLink, 50, Stage::Receive, 30),
        (SlowProcessing, 50, Stage::Queue, 30),
        (UnexplainedLatency, 1, Stage::Socket, 900),
    ] {
        check(&[cause], |it| record(it, count, stage, millis));
        check(&[], |it| record(it, count, stage, millis / 10));
    }
}

#[test]
fn pauses_and_cpu_quotas_are_not_attributed_to_the_disk() {
    check(&[Pauses], |it| {
        it.shards[3].paused_us.insert("stopped".to_owned(), 900_000);
        record(it, 1, Stage::Device, 900);
    });
    check(&[CpuQuota], |it| {
        (it.host.throttled_us, it.is_disk_slow) = (900_000, true)
    });
}

#[test]
fn a_starved_broker_is_not_attributed_to_the_disk() {
    check(&[StolenCpu], |it| {
        it.is_disk_slow = true;
        record(it, 1, Stage::Device, 900);
        for shard in &mut it.shards {
            shard.paused_us.insert("run_queue".to_owned(), 900_000);
            shard.counters.log_write_us += 1 << 30;
        }
    });
}

#[test]
fn a_cpu_quota_is_not_attributed_to_neighbours_or_the_network() {
    let symptoms = |it: &mut BrokerSample| {
        it.shards[0].counters.run_queue_us = 500_000;
        (it.host.tcp_retransmitted, it.host.tcp_sent) = (20, 1000);
    };
    check(&[StolenCpu, PacketLoss], symptoms);
    check(&[CpuQuota], |it| {
        symptoms(it);
        it.host.throttled_us = 400_000;
    });
}

#[test]
fn one_slow_disk_is_reported_despite_cpu_contention() {
    check(&[StolenCpu, SlowDevice], |it| {
        record(it, 50, Stage::Socket, 2);
        for shard in &mut it.shards {
            shard.counters.run_queue_us = 400_000;
            shard.counters.log_write_us += 50_000_000;
            shard.counters.device_write_bytes += 1 << 28;
            shard.counters.bytes_in += 1 << 27;
        }
    });
}

#[test]
fn lag_that_the_commit_interval_explains_is_not_reported() {
    // The partition grows from 200,000 to 202,000 records.
    let has_lag = |from, to, is_active: bool| {
        let [before, after] = [(100, from), (101, to)].map(|(seconds, offset)| {
            let mut sample = healthy(seconds);
            sample.commits.push(CommitSample {
                group: "g".to_owned(),
                topic: "orders".to_owned(),
                partition: 7,
                offset,
            });
            sample
                .active_groups
                .extend(is_active.then(|| "g".to_owned()));
            Samples::from([(1, Ok(sample))])
        });
        diagnose(&before, &after)
            .findings
            .iter()
            .any(|it| it.cause == GrowingLag)
    };
    assert!(has_lag(180_000, 180_200, false), "slow");
    assert!(has_lag(9, 9, true), "stuck");
    assert!(!has_lag(9, 9, false), "abandoned");
    assert!(!has_lag(150_000, 150_000, true), "between commits");
    assert!(!has_lag(9, 9_000, true), "catching up");
}

#[test]
fn wasted_work_and_failures_are_reported() {
    let single_entry = |name: &str, count| [(name.to_owned(), count)].into();
    check(&[RejectedRequests], |it| {
        it.shards[0].errors = single_entry("failed logins", 50)
    });
    check(&[RequestStorm], |it| {
        it.shards[0].requests = single_entry("Fetch", 5_000)
    });
    check(&[], |it| {
        it.shards[0].requests = single_entry("Metadata", 5_000)
    });
    check(&[FullDisk], |it| it.shards[0].full_partitions = 1);
    check(&[UnavailableBroker], |it| it.leaderless = [(2, 4)].into());
    check_all_shards(&[ConnectionChurn], |it| it.connections = 1);
    check_all_shards(&[UnstableGroups], |it| it.rebalances = 1);
    check_all_shards(&[ReadAmplification, ColdReaders], |it| {
        (it.device_read_bytes, it.bytes_out, it.cache_misses) = (1 << 20, 1 << 16, 5)
    });
}

fn client(id: &str) -> Source {
    Source {
        client_id: Some(id.to_owned()),
        address: Some("10.0.0.7".to_owned()),
        ..Source::default()
    }
}

fn events(event: Event, source: Source, count: u64) -> EventCount {
    EventCount {
        event,
        detail: String::new(),
        source,
        count,
    }
}

/// Diagnoses one broker whose samples `change` fills in. It gets 0 for the first, and then 1.
fn diagnose_one(change: impl Fn(&mut BrokerSample, u32)) -> Diagnosis {
    let [before, after] = [0, 1].map(|at| {
        let mut sample = healthy(100 + u64::from(at));
        sample.shards.truncate(1);
        change(&mut sample, at);
        Samples::from([(1, Ok(sample))])
    });
    let ids = blocking_producers(&after).into_iter();
    diagnose_with_ids(
        &before,
        &after,
        &ids.map(|it| (it, format!("txn-{it}"))).collect(),
    )
}

#[track_caller]
fn assert_mentions(diagnosis: &Diagnosis, text: &str) {
    assert!(diagnosis.to_string().contains(text), "{diagnosis}");
}

#[test]
fn only_the_sources_of_new_events_are_named() {
    let churn = |ids: fn(u32) -> String| {
        diagnose_one(|sample, at| {
            let shard = &mut sample.shards[0];
            shard.counters.connections = 50 * u64::from(at);
            shard.events = vec![events(Event::Connection, client("earlier"), 9_000)];
            let recent = (0..50 * at).map(|it| events(Event::Connection, client(&ids(it)), 1));
            shard.events.extend(recent);
        })
    };
    let mainly = r#"50 connections/s (mainly client "cron" at 10.0.0.7)"#;
    assert_mentions(&churn(|_| "cron".to_owned()), mainly);
    let such_as = r#"(many sources, such as client "producer-0" at 10.0.0.7)"#;
    assert_mentions(&churn(|it| format!("producer-{it}")), such_as);
}

#[test]
fn a_rebalance_loop_is_named_and_a_growing_group_is_not() {
    let rebalanced = |new_members| {
        diagnose_one(|sample, at| {
            let group = GroupSample {
                epoch: 30 + 6 * at,
                members: 1 + new_members * at,
            };
            sample.groups.insert("billing".to_owned(), group);
            let source = Source {
                group: Some("billing".to_owned()),
                ..client("flapping")
            };
            sample.shards[0].events = vec![events(Event::Join, source, 3 * u64::from(at))];
        })
    };
    let text = r#"group "billing" rebalanced 6 times (mainly client "flapping" at 10.0.0.7)"#;
    assert_mentions(&rebalanced(0), text);
    assert_eq!(rebalanced(6).findings, []);
}

#[test]
fn an_open_transaction_is_named_by_its_transactional_id() {
    let diagnosis = diagnose_one(|sample, _| {
        sample.now_ms = 60_000;
        sample.transactions = vec![HeldBackEntry {
            producer_id: 7,
            ..HeldBackEntry::default()
        }];
    });
    assert_mentions(&diagnosis, r#"transactional ID "txn-7" (producer 7)"#);
}

#[test]
fn tiny_batches_and_hot_keys_are_observations_below_saturation() {
    let observed = |topic_partitions| {
        diagnose_one(|sample, at| {
            let shard = &mut sample.shards[0];
            shard.partitions[0].bytes = 1_000_000 * u64::from(at);
            shard.partitions[0].topic_partitions = topic_partitions;
            shard.partitions[0].consumed = 0;
            let connection = ClientTraffic {
                source: client("sensor"),
                bytes_in_per_second: 5e5,
                batches_per_second: 1e3,
                ..ClientTraffic::default()
            };
            shard.clients = vec![connection; 2];
        })
    };
    let causes = |it: &Diagnosis| Vec::from_iter(it.observations.iter().map(|it| it.cause));
    let skewed = observed(8);
    assert_eq!(skewed.findings, []);
    assert_eq!(causes(&skewed), [TinyBatches, HotPartition]);
    assert_mentions(
        &skewed,
        r#""sensor" at 10.0.0.7 sent 2000 batches/s of 500 B"#,
    );
    assert_mentions(&skewed, "orders-7 received 1.0 MB/s, 100% of");
    assert_eq!(causes(&observed(1)), [TinyBatches]);
}

#[test]
fn advice_that_is_already_followed_is_omitted() {
    let advice = |is_pinned| {
        let diagnosis = diagnose_one(|sample, at| {
            sample.shards[0].counters.run_queue_us = 400_000 * u64::from(at);
            sample.setup = Some(Setup {
                is_pinned,
                ..Setup::default()
            });
        });
        diagnosis.findings[0].advice.concat()
    };
    assert_eq!(
        advice(false),
        "Move other processes off the broker's cores."
    );
    assert!(advice(true).contains("shard.pinned=false"));
}

#[test]
fn hidden_names_are_not_reported() {
    let diagnosis = diagnose_one(|sample, at| {
        let source = Source {
            group: Some("secret".to_owned()),
            topic: Some("secret".to_owned()),
            ..Source::default()
        };
        sample.shards[0].counters.lock_timeouts = 50 * u64::from(at);
        sample.shards[0].events = vec![events(Event::LockTimeout, source, 50 * u64::from(at))];
        sample.redact(&|_| false, &|_| false);
    });
    let text = &diagnosis.findings[0].evidence[0].text;
    assert_eq!(text, "the locks of 50 records of share groups expired");
}
