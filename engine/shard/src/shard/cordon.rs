//! Applies `cordoned.log.dirs` (KIP-1066), and reports to the cluster when it covers all directories.

use std::rc::Rc;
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

impl Shard {
    /// Applies the current value. Shard 0 does this for the broker.
    pub(super) fn apply_cordons(self: &Rc<Self>) {
        if self.id() != ShardId(0) {
            return;
        }
        let cordons: Cordons = self
            .metadata
            .broker_setting(CORDONED_LOG_DIRS)
            .unwrap_or_else(|| self.config().cordoned_log_dirs.clone());
        for state in self.directories().iter().map(|it| it.state()) {
            state.set_cordoned(state.holds_logs() && cordons.contains(state.path()));
        }
        if self.cordon_report().is_none() || self.is_reporting_cordons.replace(true) {
            return;
        }
        let shard = Rc::clone(self);
        self.spawn_background(async move {
            while shard.cordon_report().is_some() && shard.draining().raised().is_none() {
                // The metadata shows whether the report has succeeded.
                let _ = shard.report_cordons().await;
                sleep(RETRY_DELAY).await;
            }
            shard.is_reporting_cordons.set(false);
        });
    }

    /// Records in the metadata whether all directories are cordoned, if that has changed.
    ///
    /// # Errors
    /// The metadata cannot be changed.
    #[boxed]
    pub async fn report_cordons(&self) -> Result<(), Rejection> {
        match self.cordon_report() {
            Some(command) => self.controller.propose(command).await.map(drop),
            None => Ok(()),
        }
    }

    fn cordon_report(&self) -> Option<Command> {
        let mut states = self.directories().iter().map(|it| it.state());
        let are_all_cordoned = states.all(|it| it.is_cordoned() || !it.holds_logs());
        let reported = self
            .metadata
            .cluster()
            .has_only_cordoned_directories(self.broker());
        (are_all_cordoned != reported && self.membership.is_registered())
            .then(|| Command::report_cordoned_directories(self.broker(), are_all_cordoned))
    }
}
