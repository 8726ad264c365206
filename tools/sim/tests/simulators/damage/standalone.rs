//! Checks a standalone broker, which has no other replica: every batch that is still intact
//! somewhere on its disk is served, or else kept.

use std::collections::BTreeSet;
use std::time::Duration;

use millrace_model::{FRAME_ALIGN, Frame, LogId};
use millrace_storage::disk::memory::MemoryDisk;

use super::{ALL_LOGS, Cluster, Damage, Target, files};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Complete,
    ReportedLoss,
    SilentLoss,
    /// The broker does not start or does not know the topic, and has deleted nothing.
    Preserved,
}

/// `flushed` has the offsets that were in the log's own files, whose space in the journal is free.
pub(super) fn check(
    cluster: &Cluster,
    log: LogId,
    target: Target,
    damage: Damage,
    flushed: &BTreeSet<u64>,
) -> Outcome {
    let script = &cluster.script;
    let intact = &intact_offsets(&script.disk(1), log, ALL_LOGS)
        | &(&intact_offsets(&script.disk(1), log, "/") - flushed);
    script.restart(1);
    script.advance(Duration::from_secs(5));
    if damage == Damage::Unreadable {
        // The errors turn out to be temporary, so nothing may be lost.
        script.crash(1);
        for path in files::snapshot(&script.disk(1)).keys() {
            script.disk(1).set_unreadable(path, None).unwrap();
        }
        script.restart(1);
        assert!(
            script.read(1, 0..cluster.end) == cluster.values,
            "records are lost"
        );
        return Outcome::Complete;
    }
    if script.start_error(1).is_some() || script.view(1).is_none() {
        assert!(
            intact_offsets(&script.disk(1), log, "/").is_superset(&intact),
            "records were deleted"
        );
        return Outcome::Preserved;
    }
    script.restart_if_failed(1);
    // The partition accepts writes, and its readers reach them.
    let new = 1 << 30;
    script.produce(new..new + 1);
    // Only an operator can end a transaction whose marker and coordinator state are both lost.
    let loses_coordinator_state = match damage {
        Damage::Truncated => matches!(
            target,
            Target::WholeLog | Target::WholeDisk | Target::AllMetadata
        ),
        Damage::Older => target == Target::ActiveSegment,
        _ => false,
    };
    let may_hang = loses_coordinator_state && !intact.contains(&(cluster.end - 1));
    let mut served = BTreeSet::new();
    script.until("the new record is served", || {
        script.advance(Duration::from_secs(1));
        served.extend(script.read_remaining(1, 0..script.metadata().high_watermark.0, may_hang));
        served.contains(&new)
    });
    let lost: Vec<_> = cluster
        .values
        .iter()
        .filter(|it| !served.contains(it))
        .collect();
    assert_eq!(
        lost.iter().find(|it| intact.contains(it)),
        None,
        "an intact record is not served"
    );
    match files::snapshot(&script.disk(1))
        .keys()
        .any(|it| it.ends_with("lost-records"))
    {
        _ if lost.is_empty() => Outcome::Complete,
        true => Outcome::ReportedLoss,
        false => Outcome::SilentLoss,
    }
}

/// Returns the offsets of the log's valid frames in any file below `folder`.
pub(super) fn intact_offsets(disk: &MemoryDisk, log: LogId, folder: &str) -> BTreeSet<u64> {
    let mut offsets = BTreeSet::new();
    let snapshot = files::snapshot(disk);
    for (_, bytes) in snapshot.iter().filter(|(path, _)| path.starts_with(folder)) {
        for at in (0..bytes.len())
            .step_by(FRAME_ALIGN)
            .filter(|at| bytes[*at] == b'M')
        {
            if let Ok(frame) = Frame::check_stored(&bytes[at..], log.checksum_seed()) {
                offsets.extend(frame.header().base_offset.0..frame.next_offset().0);
            }
        }
    }
    offsets
}
