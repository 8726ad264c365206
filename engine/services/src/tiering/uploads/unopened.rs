//! Opens tiered logs after a start or a change of their settings, because only an open log uploads
//! and knows its backlog. Replicated logs are always open.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use millrace_model::LogId;
use millrace_runtime::sleep;
use millrace_shard::shard::Shard;
use millrace_shard::shard::maintain_unopened;
use millrace_shard::tasks;

use super::Uploads;
use crate::ShardServices;

/// The pause between two logs of a shard.
const PAUSE: Duration = Duration::from_millis(10);

/// The size that a log has until it is measured, so that it does not count as uploaded.
const UNMEASURED_BYTES: u64 = 1;

/// The sizes of the logs whose backlog is unknown.
#[derive(Default)]
pub(super) struct UnopenedLogs(RefCell<BTreeMap<LogId, u64>>);

impl UnopenedLogs {
    pub(super) fn remove(&self, log: LogId) {
        self.0.borrow_mut().remove(&log);
    }
}

impl Uploads<'_> {
    /// Returns the size of the tiered logs that may have a backlog and have not been opened.
    pub fn unopened_backlog_bytes(self) -> u64 {
        let mut logs = self.state().unopened.0.borrow_mut();
        logs.retain(|log, _| self.has_unknown_backlog(*log));
        logs.values().sum()
    }

    /// Counts the closed tiered logs among `logs` as backlog, and opens them one at a time.
    pub(crate) fn find_backlogs(self, mut logs: Vec<LogId>) {
        logs.retain(|log| self.has_unknown_backlog(*log));
        if !logs.is_empty() {
            let sizes = logs.iter().map(|log| (*log, UNMEASURED_BYTES));
            self.state().unopened.0.borrow_mut().extend(sizes);
            tasks::background(open_all(self.shard.to_rc(), logs));
        }
    }

    fn has_unknown_backlog(self, log: LogId) -> bool {
        self.is_only_tiered_replica(log) && self.shard.open_partition(log).is_none()
    }
}

async fn open_all(shard: Rc<Shard>, logs: Vec<LogId>) {
    shard.joined().wait().await;
    let sizes = &shard.uploads().state().unopened.0;
    let _permit = shard.uploads().state().openings.reserve(1).await;
    for &log in &logs {
        let bytes = shard.disk_usage().disk_bytes(log).await.unwrap_or(0);
        sizes
            .borrow_mut()
            .entry(log)
            .and_modify(|it| *it = bytes.max(UNMEASURED_BYTES));
    }
    for log in logs {
        if shard.draining().raised().is_none() && shard.uploads().has_unknown_backlog(log) {
            Box::pin(maintain_unopened(&shard, log)).await;
            sleep(PAUSE).await;
        }
    }
}
