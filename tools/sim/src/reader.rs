//! Simulated readers, which read at random offsets concurrently with the other actors.

use millrace_model::{Offset, Timestamp};
use millrace_storage::{Latch, ReadError};

use super::trace::{Violation, ensure};
use super::world::{LogUnderTest, trace};

/// Performs `times` random reads.
pub(super) async fn run(subject: &LogUnderTest, times: u64) -> Result<(), Violation> {
    for _ in 0..times {
        subject.world.pause().await;
        subject.observe()?;
        match subject.world.random_below(8) {
            0 => out_of_range(subject).await?,
            1 => timestamps(subject).await?,
            _ => read_at_random(subject).await?,
        }
    }
    Ok(())
}

/// Reads everything from the start to the end, in pieces.
pub(super) async fn read_all(subject: &LogUnderTest) -> Result<(), Violation> {
    let end = subject.log.readable_end();
    let mut at = subject.log.log_start();
    let max_bytes = 1 + subject.world.random_below(40_000) as usize;
    while at < end {
        match read_once(subject, at, max_bytes).await? {
            Some(next) => at = next,
            None => break,
        }
    }
    trace!(subject.world, "{} read all up to {at}", subject.name);
    Ok(())
}

/// Passes all frames from `from` to the end of a reopened log to the ledger. Returns `false` if a
/// disk error prevents it.
pub(super) async fn adopt(subject: &LogUnderTest, from: Offset) -> Result<bool, Violation> {
    let (mut at, end) = (from, subject.log.accepted_end());
    while at < end {
        match subject.log.read(at, 30_000, end).await {
            Ok(runs) => {
                ensure!(
                    !runs.is_empty(),
                    "a log that ends at {end} holds nothing at {at}"
                );
                for run in &runs {
                    ensure!(
                        run.base == at,
                        "a run begins at {}, {at} must follow",
                        run.base
                    );
                    subject.ledger.borrow_mut().adopt(run.as_bytes())?;
                    at = run.next;
                }
            }
            Err(error) => {
                check_expected(subject, &error, at, false)?;
                return Ok(false);
            }
        }
    }
    Ok(true)
}

async fn read_at_random(subject: &LogUnderTest) -> Result<(), Violation> {
    let (start, end) = (subject.log.log_start(), subject.log.readable_end());
    if start >= end {
        return Ok(());
    }
    let mut at = start.plus(subject.world.random_below(end.0 - start.0));
    let max_bytes = subject.world.random_below(50_000) as usize;
    for _ in 0..=subject.world.random_below(3) {
        match read_once(subject, at, max_bytes).await? {
            Some(next) if next < subject.log.readable_end() => at = next,
            _ => break,
        }
    }
    Ok(())
}

/// Performs and checks one read. Returns the next offset, or `None` if a concurrent change removed
/// the position or the log is damaged there.
async fn read_once(
    subject: &LogUnderTest,
    from: Offset,
    max_bytes: usize,
) -> Result<Option<Offset>, Violation> {
    let end_offset = subject.log.ack_end();
    let truncations = subject.ledger.borrow().truncations();
    let read = subject.log.read(from, max_bytes, end_offset).await;
    subject.observe()?;
    let changed = subject.ledger.borrow().truncations() != truncations || subject.is_truncating();
    let runs = match read {
        Ok(runs) => runs,
        Err(error) => {
            check_expected(subject, &error, from, changed)?;
            return Ok(None);
        }
    };
    if changed {
        return Ok(None);
    }
    let ledger = subject.ledger.borrow();
    let base = ledger.batch_with(from.0);
    ensure!(
        runs.first().map(|run| run.base.0) == base,
        "a read of {from} begins elsewhere"
    );
    let mut at = base.unwrap_or(from.0);
    let (mut bytes, mut frames) = (0, 0);
    for run in &runs {
        ensure!(
            run.base.0 == at,
            "a run begins at {}, {at} must follow",
            run.base
        );
        frames += ledger.check_run(run.as_bytes(), run.base.0, run.next.0)?;
        bytes += run.as_bytes().len();
        at = run.next.0;
    }
    ensure!(
        at <= end_offset.0,
        "read up to {at}, only {end_offset} was allowed"
    );
    ensure!(
        bytes <= max_bytes || frames == 1,
        "{bytes} bytes in {frames} frames exceed {max_bytes}"
    );
    drop(ledger);
    if !subject.cached.get() {
        subject.ledger.borrow_mut().record_durable_ack(at);
    }
    trace!(subject.world, "{} read {from} to {at}", subject.name);
    Ok(Some(Offset(at)))
}

fn check_expected(
    subject: &LogUnderTest,
    error: &ReadError,
    from: Offset,
    changed: bool,
) -> Result<(), Violation> {
    trace!(subject.world, "{} read of {from}: {error}", subject.name);
    let is_expected = match error {
        ReadError::OutOfRange { .. } => changed || from < subject.log.log_start(),
        ReadError::Damaged { .. } => changed || subject.ledger.borrow().has_flipped_bits(),
        // The disk failed before a segment's removal was durable. The log is latched, and its start
        // is determined when it is reopened.
        ReadError::Disk(error) if error.is_not_found() => changed || has_failed(subject),
        ReadError::Disk(_) => subject.allowed.errors,
        ReadError::Evicted { .. } | ReadError::Remote(_) => false,
    };
    ensure!(is_expected, "a read of {from} fails: {error}");
    Ok(())
}

/// Whether an allowed disk error has latched the log.
fn has_failed(subject: &LogUnderTest) -> bool {
    subject.allowed.errors && matches!(subject.log.latch_reason(), Some(Latch::Failed(_)))
}

async fn out_of_range(subject: &LogUnderTest) -> Result<(), Violation> {
    let beyond = subject.ledger.borrow().end() + 1_000_000;
    let start = subject.log.log_start();
    let mut offsets = vec![Offset(beyond)];
    if start.0 > 0 {
        offsets.push(Offset(subject.world.random_below(start.0)));
    }
    for offset in offsets {
        let read = subject.log.read(offset, 1000, subject.log.ack_end()).await;
        let rejected = match read {
            Err(ReadError::OutOfRange { .. }) => true,
            Err(ReadError::Damaged { .. }) => subject.is_damaged(),
            _ => false,
        };
        ensure!(
            rejected,
            "offset {offset} is out of range, and a read of it succeeds"
        );
    }
    Ok(())
}

async fn timestamps(subject: &LogUnderTest) -> Result<(), Violation> {
    let timestamp = subject.world.clock.get() - subject.world.random_below(300) as i64;
    let truncations = subject.ledger.borrow().truncations();
    let (start, end) = (subject.log.log_start().0, subject.log.readable_end().0);
    let expected = subject
        .ledger
        .borrow()
        .find_timestamp(start, end, timestamp);
    let found = match subject.log.find_timestamp(Timestamp(timestamp)).await {
        Ok(found) => found.map(|(offset, at)| (offset.0, at.0)),
        Err(error) => {
            let changed =
                subject.ledger.borrow().truncations() != truncations || subject.is_truncating();
            return check_expected(subject, &error, Offset(start), changed);
        }
    };
    subject.observe()?;
    let moved = subject.is_truncating()
        || subject.ledger.borrow().truncations() != truncations
        || subject.log.log_start().0 != start;
    if moved || subject.is_damaged() {
        return Ok(());
    }
    match (expected, found) {
        (None, Some((offset, at))) => {
            ensure!(
                offset >= end && at >= timestamp,
                "timestamp {timestamp} is at {offset}"
            );
        }
        _ => ensure!(
            found == expected,
            "timestamp {timestamp} is found at {found:?}, expected {expected:?}"
        ),
    }
    Ok(())
}
