//! Applies `cordoned.log.dirs` (KIP-1066), and reports to the cluster when it covers all directories.

use std::cell::Cell;
use std::time::Duration;

use millrace_config::config::Cordons;
use millrace_macros::boxed;
use millrace_model::ShardId;
use millrace_replication::Rejection;
use millrace_replication::cluster::Command;
use millrace_runtime::sleep;

use super::Shard;

pub const CORDONED_LOG_DIRS: &str = "cordoned.log.dirs";

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The state of the task that reports cordons. At most one such task runs.
#[derive(Default)]
pub(super) struct CordonState {
    is_reporting: Cell<bool>,
}

/// The cordons of the data directories.
#[derive(Clone, Copy)]
pub struct DirectoryCordons<'a> {
    pub(super) shard: &'a Shard,
}

impl DirectoryCordons<'_> {
    /// Applies the current value. Shard 0 does this for the broker.
    pub(super) fn apply(self) {
        if self.shard.id() != ShardId(0) {
            return;
        }
        let cordons: Cordons = self
            .shard
            .metadata
            .broker_setting(CORDONED_LOG_DIRS)
            .unwrap_or_else(|| self.shard.config().cordoned_log_dirs.clone());
        for state in self.shard.directories().iter().map(|it| it.state()) {
            state.set_cordoned(state.holds_logs() && cordons.contains(state.path()));
        }
        if self.pending_report().is_none() || self.shard.cordons.is_reporting.replace(true) {
            return;
        }
        let shard = self.shard.to_rc();
        self.shard.spawn_background(async move {
            while shard.cordons().pending_report().is_some() && shard.draining().raised().is_none()
            {
                // The metadata shows whether the report has succeeded.
                let _ = shard.cordons().report().await;
                sleep(RETRY_DELAY).await;
            }
            shard.cordons.is_reporting.set(false);
        });
    }

    /// Records in the metadata whether all directories are cordoned, if that has changed.
    ///
    /// # Errors
    /// The metadata cannot be changed.
    #[boxed]
    pub async fn report(self) -> Result<(), Rejection> {
        match self.pending_report() {
            Some(command) => self.shard.controller.propose(command).await.map(drop),
            None => Ok(()),
        }
    }

    fn pending_report(self) -> Option<Command> {
        let mut states = self.shard.directories().iter().map(|it| it.state());
        let are_all_cordoned = states.all(|it| it.is_cordoned() || !it.holds_logs());
        let reported = self
            .shard
            .metadata
            .cluster()
            .has_only_cordoned_directories(self.shard.broker());
        (are_all_cordoned != reported && self.shard.membership.is_registered())
            .then(|| Command::report_cordoned_directories(self.shard.broker(), are_all_cordoned))
    }
}
