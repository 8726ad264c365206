//! The topic settings of tiered storage, and the constraints between them.
//!
//! Earlier releases stored `remote.storage.enable=true` without effect. A topic is therefore tiered
//! only if it also has [`TIERING_ACTIVATED`], which a broker adds when it accepts the setting.

use super::{MIRROR_STATE, MirrorState, SettingError, TopicSettings, setting_error};

/// The topic setting that enables tiered storage.
pub const TIERING_ENABLE: &str = "remote.storage.enable";

/// The internal override of a topic that is tiered or has been.
pub const TIERING_ACTIVATED: &str = "remote.storage.activated";

/// The internal override that names the store of a read-only topic.
pub const TIERING_SOURCE: &str = "remote.storage.source";

/// The local retention that equals the total retention.
const AS_TOTAL: i64 = -2;

impl TopicSettings {
    /// Returns whether `name` is an override that clients can neither see nor set.
    #[must_use]
    pub fn is_internal(name: &str) -> bool {
        [TIERING_ACTIVATED, TIERING_SOURCE, MIRROR_STATE].contains(&name)
    }

    /// Returns these settings with tiered storage enabled.
    #[must_use]
    pub fn with_tiering(self) -> Self {
        Self {
            remote_storage_requested: true,
            remote_storage_activated: true,
            ..self
        }
    }

    /// Returns whether the topic keeps records in the cluster's own store.
    #[must_use]
    pub const fn tiers(&self) -> bool {
        self.remote_storage_requested
            && self.remote_storage_activated
            && self.remote_storage_source.is_none()
    }

    /// Returns whether new records are uploaded.
    #[must_use]
    pub const fn uploads(&self) -> bool {
        self.tiers() && !self.remote_log_copy_disable
    }

    /// Returns the age at which uploaded segments are evicted, if there is one.
    #[must_use]
    pub fn local_retention_limit_ms(&self) -> Option<u64> {
        local_limit(self.local_retention_ms, self.retention_ms)
    }

    /// Returns the local size above which uploaded segments are evicted, if there is one.
    #[must_use]
    pub fn local_retention_limit_bytes(&self) -> Option<u64> {
        local_limit(self.local_retention_bytes, self.retention_bytes)
    }

    /// Returns the age at which a record may be uploaded, if there is one.
    #[must_use]
    pub fn copy_lag_limit_ms(&self) -> Option<u64> {
        self.remote_copy_lag_ms.or(self.local_retention_limit_ms())
    }

    /// Returns the size of newer records at which a record may be uploaded, if there is one.
    #[must_use]
    pub fn copy_lag_limit_bytes(&self) -> Option<u64> {
        self.remote_copy_lag_bytes
            .or(self.local_retention_limit_bytes())
    }

    /// Checks the constraints on a tiered topic. Other topics have none.
    ///
    /// # Errors
    /// The local retention conflicts with the total retention, the copy lag or disabled copying.
    pub fn check_tiering(&self) -> Result<(), SettingError> {
        if !self.tiers() {
            return Ok(());
        }
        for (unit, declared, total, lag) in [
            (
                "ms",
                self.local_retention_ms,
                self.retention_ms,
                self.remote_copy_lag_ms,
            ),
            (
                "bytes",
                self.local_retention_bytes,
                self.retention_bytes,
                self.remote_copy_lag_bytes,
            ),
        ] {
            let name = format!("local.retention.{unit}");
            let local = local_limit(declared, total);
            if let Some(total) = total.filter(|total| local.is_none_or(|local| local > *total)) {
                let reason = format!("must not exceed retention.{unit}, which is {total}");
                return Err(setting_error(&name, &declared.to_string(), reason));
            }
            if self.remote_log_copy_disable && local != total {
                let reason = format!(
                    "must be -2 or equal to retention.{unit} while remote.log.copy.disable is true"
                );
                return Err(setting_error(&name, &declared.to_string(), reason));
            }
            if let Some((lag, local)) = lag.zip(local).filter(|(lag, local)| lag > local) {
                let reason = format!("must not exceed the effective {name}, which is {local}");
                return Err(setting_error(
                    &format!("remote.copy.lag.{unit}"),
                    &lag.to_string(),
                    reason,
                ));
            }
        }
        Ok(())
    }

    /// Applies an internal override. Returns false if `name` is not one.
    pub(super) fn set_internal(&mut self, name: &str, value: &str) -> bool {
        match name {
            TIERING_ACTIVATED => self.remote_storage_activated = true,
            TIERING_SOURCE => self.remote_storage_source = Some(value.to_owned()),
            MIRROR_STATE => self.mirror = MirrorState::parse(value).map(Box::new),
            _ => return false,
        }
        true
    }
}

fn local_limit(declared: i64, total: Option<u64>) -> Option<u64> {
    match declared {
        AS_TOTAL => total,
        _ => u64::try_from(declared).ok(),
    }
}
