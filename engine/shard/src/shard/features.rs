//! Raises the cluster's feature level when a feature is first used.

use millrace_macros::boxed;
use millrace_replication::Rejection;
use millrace_replication::cluster::{Command, FEATURE_LEVELS, MIRRORS};

use super::Shard;

impl Shard {
    /// Returns a feature level that every broker supports. The cluster's own level rises only when
    /// a feature is first used, so it can be lower.
    pub fn supported_feature_level(&self) -> u16 {
        let cluster = self.metadata.cluster();
        // With brokers from before `MIRRORS`, only the cluster's own level is relied on.
        (MIRRORS..=FEATURE_LEVELS.most)
            .rfind(|level| cluster.check_feature_level(*level).is_ok())
            .unwrap_or_else(|| cluster.feature_level())
    }

    /// Raises the feature level to `level`, unless it is already that high. Brokers that do not
    /// support the level cannot join the cluster afterwards.
    ///
    /// # Errors
    /// `FEATURE_UPDATE_FAILED` if a broker does not support the level, or the controller's error.
    #[boxed]
    pub async fn require_feature_level(&self, level: u16) -> Result<(), Rejection> {
        let is_reached = || self.metadata.cluster().feature_level() >= level;
        if is_reached() {
            return Ok(());
        }
        self.metadata.cluster().check_feature_level(level)?;
        match self
            .controller
            .propose(Command::SetFeatureLevel { level })
            .await
        {
            // It was raised concurrently.
            Err(_) if is_reached() => Ok(()),
            raised => raised.map(drop),
        }
    }
}
