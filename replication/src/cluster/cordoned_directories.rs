//! Brokers whose data directories are all cordoned (KIP-1066). They keep their replicas and get no
//! new ones.
//!
//! Only a broker knows its directories, so it reports the state. The report is stored as a setting
//! that earlier versions do not read. It affects how commands are planned, not how they are applied.

use millrace_model::{BrokerId, ErrorCode};

use super::{Cluster, Command, ConfigChange, ConfigOwner, reject};
use crate::metadata::Rejection;

const SETTING: &str = "directories.cordoned";

impl Command {
    /// Returns the command that records whether all directories of a broker are cordoned.
    #[must_use]
    pub fn report_cordoned_directories(broker: BrokerId, all_cordoned: bool) -> Self {
        Self::AlterConfigs {
            owner: ConfigOwner::Broker(broker),
            changes: vec![ConfigChange {
                name: SETTING.to_owned(),
                value: all_cordoned.then(|| "all".to_owned()),
            }],
        }
    }
}

impl Cluster {
    /// Returns whether a broker has reported that all its directories are cordoned.
    #[must_use]
    pub fn has_only_cordoned_directories(&self, broker: BrokerId) -> bool {
        let mut settings = self.configs(ConfigOwner::Broker(broker)).iter();
        settings.any(|setting| setting.name == SETTING)
    }

    /// Returns whether new replicas can be placed on a broker.
    #[must_use]
    pub fn accepts_replicas(&self, broker: BrokerId) -> bool {
        self.broker(broker).is_some_and(|it| !it.cordoned)
            && !self.has_only_cordoned_directories(broker)
    }

    /// Checks that each broker has a directory for a new replica.
    ///
    /// # Errors
    /// `INVALID_REPLICA_ASSIGNMENT`.
    pub fn check_directories<'a>(
        &self,
        mut brokers: impl Iterator<Item = &'a BrokerId>,
    ) -> Result<(), Rejection> {
        match brokers.find(|it| self.has_only_cordoned_directories(**it)) {
            Some(broker) => reject(
                ErrorCode::InvalidReplicaAssignment,
                format!("all log directories of broker {broker} are cordoned"),
            ),
            None => Ok(()),
        }
    }
}
