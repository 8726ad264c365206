//! Applies administrative operations to a simulated log: delete-records, truncation, retention,
//! flushes and settings.

use std::rc::Rc;

use millrace_model::{LeaderEpoch, Offset};
use millrace_storage::{ChangeError, Latch};

use super::trace::{Violation, ensure};
use super::world::{LogUnderTest, trace};

/// Makes `times` random changes.
pub(super) async fn run(subject: &LogUnderTest, times: u64) -> Result<(), Violation> {
    for _ in 0..times {
        subject.world.pause().await;
        subject.observe()?;
        match subject.world.random_below(10) {
            0 => delete_records(subject).await?,
            1 => truncate(subject).await?,
            2..=4 => maintain(subject).await?,
            5 | 6 => flush(subject).await?,
            7 => check_epochs(subject)?,
            _ => change_settings(subject),
        }
        subject.start_writer();
        subject.observe()?;
    }
    Ok(())
}

pub(super) async fn delete_records(subject: &LogUnderTest) -> Result<(), Violation> {
    let (start, end) = (subject.log.log_start(), subject.log.durable_end());
    let to = start.plus(
        subject
            .world
            .random_below(end.0.saturating_sub(start.0) + 1),
    );
    trace!(subject.world, "{} deletes records below {to}", subject.name);
    subject.ledger.borrow_mut().may_start_at(to.0);
    match subject.log.set_log_start(to).await {
        Ok(now) => ensure!(
            now >= to && subject.log.log_start() >= to,
            "log start {now}, not {to}"
        ),
        Err(error) => check_expected(subject, &error)?,
    }
    Ok(())
}

async fn truncate(subject: &LogUnderTest) -> Result<(), Violation> {
    subject.block_appends().await;
    let truncated = truncate_exclusively(subject).await;
    subject.appends_blocked.set(false);
    truncated
}

async fn truncate_exclusively(subject: &LogUnderTest) -> Result<(), Violation> {
    subject.observe()?;
    let offsets = subject.ledger.borrow().boundaries();
    let keep = offsets.len() - (subject.world.random_below(4) as usize).min(offsets.len() - 1);
    let to = offsets[subject.world.random_below(keep as u64) as usize..][..1][0];
    if to < subject.log.log_start().0 || subject.is_damaged() {
        return Ok(());
    }
    trace!(subject.world, "{} truncates to {to}", subject.name);
    let before = subject.ledger.borrow().truncation();
    subject.ledger.borrow_mut().begin_truncate(to);
    match subject.log.truncate(Offset(to)).await {
        Ok(()) => {
            subject.ledger.borrow_mut().finish_truncate(to);
            let end = subject.log.accepted_end().0;
            ensure!(end == to, "truncated to {to}, ends at {end}");
        }
        Err(error) => {
            check_expected(subject, &error)?;
            // If the log still accepts appends, or will once there is space, the truncation had no
            // effect.
            if matches!(subject.log.latch_reason(), None | Some(Latch::Full)) {
                subject.ledger.borrow_mut().cancel_truncate(before);
            }
        }
    }
    Ok(())
}

async fn maintain(subject: &LogUnderTest) -> Result<(), Violation> {
    let world = &subject.world;
    world
        .clock
        .set(world.clock.get() + world.random_below(200) as i64);
    let (now, start) = (world.now(), subject.log.log_start().0);
    let settings = subject.settings.borrow().clone();
    let result = subject.log.maintain(now).await;
    trace!(world, "{} maintains: {result:?}", subject.name);
    let ledger = subject.ledger.borrow();
    if let (Some(ms), None) = (settings.retention_ms, settings.retention_bytes) {
        let deleted = ledger.newest_deleted(start, subject.log.log_start().0);
        let limit = world.clock.get() - i64::try_from(ms).expect("a few milliseconds");
        let unexpired = deleted.filter(|newest| *newest > limit);
        // Delete-records may have moved the start in the meantime, in which case age is irrelevant.
        let has_clock_moved = subject.world.now() != now;
        ensure!(
            unexpired.is_none() || has_clock_moved,
            "deleted {unexpired:?}, younger than {limit}"
        );
    }
    Ok(())
}

async fn flush(subject: &LogUnderTest) -> Result<(), Violation> {
    let accepted = subject.log.accepted_end();
    let truncations = subject.ledger.borrow().truncations();
    match subject.log.flush().await {
        Ok(()) => {
            subject.observe()?;
            let durable = subject.log.durable_end();
            let was_truncated = subject.ledger.borrow().truncations() != truncations;
            ensure!(
                durable >= accepted || was_truncated,
                "flushed {accepted}, durable is {durable}"
            );
            trace!(subject.world, "{} flushed {accepted}", subject.name);
        }
        Err(error) => check_expected(subject, &error)?,
    }
    Ok(())
}

fn check_epochs(subject: &LogUnderTest) -> Result<(), Violation> {
    let end = subject.log.accepted_end();
    let (epoch, at) = subject.log.end_offset_for_epoch(subject.epoch);
    ensure!(
        epoch <= subject.epoch && at <= end,
        "epoch {epoch} ends at {at}, the log at {end}"
    );
    if subject.epoch.0 > 0 {
        let earlier = LeaderEpoch(subject.epoch.0 - 1);
        let (found, at) = subject.log.end_offset_for_epoch(earlier);
        ensure!(
            found <= earlier && at <= end,
            "epoch {found} ends at {at}, the log at {end}"
        );
    }
    Ok(())
}

fn change_settings(subject: &LogUnderTest) {
    let mut settings = subject.settings.borrow().clone();
    let world = &subject.world;
    // With a journal, toggle `write.caching` more often, because it determines whether the log uses
    // the journal.
    let change = match subject.journal.is_some() && world.one_in(2) {
        true => 0,
        false => world.random_below(4),
    };
    match change {
        0 => settings.write_caching = !settings.write_caching,
        1 => settings.segment_bytes = super::history::segment_bytes(world),
        2 => settings.retention_ms = world.one_in(2).then(|| 50 + world.random_below(500)),
        _ => settings.retention_bytes = world.one_in(2).then(|| world.random_below(100_000)),
    }
    let caching = settings.write_caching;
    trace!(
        world,
        "{} settings: caching {caching}, {settings:?}", subject.name
    );
    subject.cached.set(subject.cached.get() || caching);
    if settings.retention_ms.is_some() || settings.retention_bytes.is_some() {
        let mut ledger = subject.ledger.borrow_mut();
        let end = ledger.end();
        ledger.may_start_at(end);
    }
    subject.settings.replace(settings.clone());
    subject.log.apply_settings(Rc::new(settings));
}

/// Enables the journal for the log's small batches.
pub(super) async fn use_journal(subject: &LogUnderTest) -> Result<(), Violation> {
    match subject.log.use_journal().await {
        Ok(()) => Ok(()),
        Err(error) => check_expected(subject, &error),
    }
}

fn check_expected(subject: &LogUnderTest, error: &ChangeError) -> Result<(), Violation> {
    trace!(subject.world, "{} change fails: {error}", subject.name);
    let is_expected = match error {
        ChangeError::OutOfRange { .. } | ChangeError::Epoch { .. } => false,
        ChangeError::Latched(_) => subject.log.latch_reason().is_some(),
        ChangeError::Disk(error) if error.is_full() => subject.allowed.full,
        ChangeError::Disk(_) => subject.allowed.errors,
    };
    ensure!(is_expected, "a change fails: {error}");
    Ok(())
}
