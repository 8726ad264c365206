//! Rules for data directories and object stores.

use millrace_latency::display::size;

use super::{MIN_EVENTS, sources, with_names};
use crate::interval::Interval;

pub(super) fn faulty_directory(broker: &Interval) -> Option<String> {
    join_problems(broker.storage.directory_problems())
}

pub(super) fn failing_store(broker: &Interval) -> Option<String> {
    let (mut problems, remote) = (broker.storage.store_problems(), broker.remote);
    if remote.errors.max(remote.throttled) >= MIN_EVENTS {
        problems.push(format!(
            "of {} requests, {} failed and {} were throttled",
            remote.requests, remote.errors, remote.throttled
        ));
    }
    join_problems(problems)
}

pub(super) fn stalled_uploads(broker: &Interval) -> Option<String> {
    join_problems(broker.storage.upload_problems())
}

pub(super) fn remote_readers(broker: &Interval) -> Option<String> {
    let remote = broker.remote;
    let evidence = (remote.cache_misses >= MIN_EVENTS && remote.read_bytes > 0).then(|| {
        format!(
            "consumers waited for the store {} times, which served {}/s at {:.0} requests/s",
            remote.cache_misses,
            size(broker.rate(remote.read_bytes)),
            broker.rate(remote.requests),
        )
    });
    with_names(evidence, || sources::readers(broker))
}

fn join_problems(problems: Vec<String>) -> Option<String> {
    (!problems.is_empty()).then(|| problems.join("; "))
}
