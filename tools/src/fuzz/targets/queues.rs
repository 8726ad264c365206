//! The fuzz target for the stored state of share groups.

use millrace_model::{EpochStart, LeaderEpoch, Offset, Timestamp};
use millrace_queues::{Entry, Progress, StateEpoch, StoredState};

use super::super::Target;

/// Returns the targets of `millrace-queues`.
pub(super) fn targets() -> Vec<Target> {
    let epochs = Entry::Epochs(vec![EpochStart {
        epoch: LeaderEpoch(1),
        start: Offset(0),
    }]);
    let progress = Progress {
        end: Offset(9),
        ranges: vec![
            (Offset(1)..Offset(3), StoredState::Finished),
            (Offset(4)..Offset(6), StoredState::Backoff(2, Timestamp(5))),
        ],
        ..Progress::default()
    };
    let group = |progress: Option<Progress>| Entry::Group {
        name: "workers".into(),
        epoch: StateEpoch(3),
        progress,
    };
    let seeds = [epochs, group(Some(progress)), group(None)];
    let seeds = seeds.iter().map(Entry::encode).collect();
    vec![Target::new("queues::entry", entry, seeds)]
}

fn entry(input: &[u8]) {
    if let Ok(entry) = Entry::decode(input) {
        assert_eq!(entry.encode(), input);
    }
}
