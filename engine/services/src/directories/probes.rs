//! Probes one of several directories with durable writes.
//!
//! A probe that fails for a reason other than a lack of resources takes the directory offline. The
//! directory is hung or slow only in comparison with the broker's other directories.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_replication::cluster::{DiskFault, DiskHealth, DiskReport};
use millrace_runtime::sleep;
use millrace_shard::partition::Directory;
use millrace_shard::shard::Shard;
use millrace_shard::shard::condition::{self, PROBE_INTERVAL, WRITES_WHILE_SLOW};
use millrace_storage::disk::DiskError;

/// The content of this file is never read.
const PROBE_FILE: &str = "directory-probe";

/// Runs on shard 0 until the directory fails or the broker shuts down.
pub(super) async fn run(shard: Rc<Shard>, directory: Rc<Directory>) {
    let health = RefCell::new(DiskHealth::new(shard.replicas().now()));
    let watching = or(
        probe(&directory, &health),
        evaluate(&shard, &directory, &health),
    );
    or(shard.draining().wait(), watching).await;
    directory.state().set_health(None, Duration::ZERO);
}

async fn probe(directory: &Directory, health: &RefCell<DiskHealth>) {
    // These are separate loops, because the check can queue behind the removal of large logs.
    let checking = async {
        while directory.is_online() {
            sleep(PROBE_INTERVAL).await;
            // A failure is recorded in the directory.
            let _ = directory.verify().await;
        }
    };
    or(checking, write_blocks(directory, health)).await;
}

async fn write_blocks(directory: &Directory, health: &RefCell<DiskHealth>) {
    let state = directory.state();
    let path = state.path().join(PROBE_FILE);
    let (mut file, mut _full) = (None, None);
    while directory.is_online() {
        let writes = match state.fault() {
            Some(DiskFault::Slow) => WRITES_WHILE_SLOW,
            _ => 1,
        };
        let mut max_latency = Duration::ZERO;
        health.borrow_mut().probe_started();
        for _ in 0..writes {
            let started_at = millrace_runtime::now();
            let written = condition::write(directory.disk(), &path, &mut file).await;
            max_latency = max_latency.max(millrace_runtime::elapsed(started_at));
            let error = written
                .err()
                .inspect(|error| directory.fail_unless_full(error));
            _full = error
                .filter(DiskError::is_full)
                .map(|_| state.full_files().add());
        }
        health
            .borrow_mut()
            .probe_ended(max_latency.as_millis() as u64);
        sleep(PROBE_INTERVAL).await;
    }
}

async fn evaluate(shard: &Rc<Shard>, directory: &Directory, health: &RefCell<DiskHealth>) {
    let state = directory.state();
    loop {
        shard.directories().ticked().notified().await;
        let others = shard
            .directories()
            .online()
            .filter(|it| it.index() != state.index());
        let best = others.map(|it| it.state().probe_latency()).min();
        let (now, mut health) = (shard.replicas().now(), health.borrow_mut());
        // The best of the other directories takes the place of a peer. It never counts as full,
        // because other brokers can take over even if all directories here are.
        let latency_ms = best.unwrap_or(state.probe_latency()).as_millis() as u64;
        health.peer_reported(
            now,
            shard.broker(),
            DiskReport {
                is_full: false,
                latency_ms,
            },
        );
        health.tick(now, state.full_files().any(), 1);
        let path = state.path().display();
        match health.fault() {
            fault if fault == state.fault() => {}
            Some(fault) => millrace_log::error!(%path, "a data directory is {fault}"),
            None => millrace_log::info!(%path, "a data directory is healthy again"),
        }
        state.set_health(
            health.fault(),
            Duration::from_millis(health.report().latency_ms),
        );
    }
}
