//! Tests that data directories add up and fail independently. All times are virtual.

use std::time::Duration;

use millrace_sim::brokers::directories::{AFFECTED, DirectoryFault, Trial, hangs, throughput};

#[test]
fn two_directories_write_almost_twice_as_much_as_one() {
    const RATE: u32 = 16 << 20;
    let [one, two] = [1, 2].map(|directories| throughput(directories, RATE));
    eprintln!("{one} and {two} bytes per second");
    assert!(one >= u64::from(RATE) * 3 / 4, "the disk is the bottleneck");
    assert!(two * 10 >= one * 18);
}

/// Checks a trial. `goes_offline` states whether the directory must go offline.
fn assert_isolated(trial: Trial, goes_offline: bool) {
    let [before, during, after] = trial.run();
    let healthy = 2 * before.iter().map(|it| it.longest_wait).max().unwrap();
    eprintln!(
        "{trial:?}: {healthy:?}, {:.0?}",
        during.iter().map(|it| it.longest_wait).collect::<Vec<_>>()
    );
    for (partition, (during, after)) in during.iter().zip(&after).enumerate() {
        let context = format!("{trial:?}, partition {partition}: {during:?}, then {after:?}");
        let is_affected = AFFECTED.contains(&partition);
        let (is_offline, has_moved) = (
            is_affected && goes_offline,
            is_affected && trial.brokers > 1,
        );
        let bound = match (is_affected, trial.floods) {
            (false, false) => healthy,
            (false, true) => Duration::from_secs(1),
            _ if has_moved => Duration::from_secs(5),
            _ => Duration::MAX,
        };
        assert!(during.longest_wait <= bound, "{context}");
        assert_eq!(
            (during.is_in_sync, during.is_offline),
            (!has_moved, is_offline),
            "{context}"
        );
        assert_eq!(
            (after.is_in_sync, after.is_offline),
            (!is_offline, is_offline),
            "{context}"
        );
        assert!(after.longest_wait < Duration::from_secs(1), "{context}");
    }
}

fn trial(seed: u64, fault: DirectoryFault, seconds: u64) -> Trial {
    Trial {
        seed,
        brokers: 3,
        fault,
        duration: Duration::from_secs(seconds),
        floods: false,
    }
}

#[test]
fn a_failed_directory_takes_only_its_replicas_offline() {
    assert_isolated(trial(2, DirectoryFault::Failed, 6), true);
}

#[test]
fn a_waiting_read_delays_no_other_fetch_between_the_same_shards() {
    millrace_sim::brokers::directories::slow_reads::fetch_during_blocked_read(1);
}

#[test]
fn a_hung_directory_fails_after_the_timeout() {
    assert_isolated(trial(4, DirectoryFault::Hung, 10), true);
}

#[test]
fn the_replicas_of_a_slow_directory_leave_the_isr_and_return() {
    assert_isolated(trial(1, DirectoryFault::Slow, 10), false);
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn the_replicas_of_a_full_directory_leave_the_isr_and_return() {
    assert_isolated(trial(3, DirectoryFault::Full, 16), false);
}

#[test]
fn a_hung_directory_does_not_keep_the_memory_of_its_shard() {
    for (seed, brokers) in [(1, 1), (2, 1), (3, 3)] {
        let hung = trial(seed, DirectoryFault::Hung, 6);
        assert_isolated(
            Trial {
                brokers,
                floods: true,
                ..hung
            },
            false,
        );
    }
}

fn assert_no_wait(attempts: [hangs::Attempt; 3]) {
    let (times, empty): (Vec<_>, Vec<_>) = attempts.into_iter().unzip();
    assert_eq!(empty, [&AFFECTED[..], &AFFECTED, &[]], "{times:?}");
    assert!(times[0] < Duration::from_secs(1), "{times:?}");
    assert!(times[1] < Duration::from_millis(100), "{times:?}");
}

#[test]
fn a_fetch_does_not_wait_for_a_hung_directory() {
    assert_no_wait(hangs::fetches());
}

#[test]
fn an_offset_lookup_does_not_wait_for_a_hung_directory() {
    assert_no_wait(hangs::offset_lookups());
}

#[test]
fn a_share_fetch_does_not_wait_for_a_hung_directory() {
    assert_eq!(hangs::share_fetches(), [&AFFECTED[..], &[]]);
}

#[test]
fn a_native_consumer_does_not_wait_for_a_hung_directory() {
    assert_eq!(hangs::native_streams(), [&AFFECTED[..], &[]]);
}

#[test]
fn compaction_does_not_wait_for_a_hung_directory() {
    assert_eq!(hangs::compactions(), [&AFFECTED[..], &[]]);
}

#[test]
fn log_deletion_does_not_wait_for_a_hung_directory() {
    assert_eq!(hangs::deletions(), [[0, AFFECTED.len(), 0, 0], [0; 4]]);
}

#[test]
fn a_group_listing_does_not_wait_for_a_hung_directory() {
    let (time, groups) = hangs::group_listing();
    assert_eq!(groups, hangs::GROUPS);
    assert!(time < Duration::from_secs(1), "{time:?}");
}
