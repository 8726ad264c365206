//! Allows changes to users, ACLs and quotas only if every broker supports them.

use millrace_model::ErrorCode;

use super::super::{ACCESS_CONTROL, Cluster, Command, reject};
use crate::metadata::Rejection;

impl Cluster {
    /// Returns the command if the feature level supports access control.
    pub(in crate::cluster) fn plan_access(&self, command: Command) -> Result<Command, Rejection> {
        self.check_access_control().map(|()| command)
    }

    /// Checks that the cluster supports users, ACLs and quotas.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the feature level still admits older brokers that could not read them.
    pub fn check_access_control(&self) -> Result<(), Rejection> {
        match self.feature_level() >= ACCESS_CONTROL {
            true => Ok(()),
            // Not `UNSUPPORTED_VERSION`, because Kafka's tools would replace the message with their
            // own.
            false => reject(
                ErrorCode::InvalidRequest,
                format!(
                    "the cluster is at feature level {}, but users, ACLs and quotas need \
                     {ACCESS_CONTROL}: once every broker runs this version, run `kafka-features upgrade \
                     --feature millrace.version={ACCESS_CONTROL}`",
                    self.feature_level()
                ),
            ),
        }
    }
}
