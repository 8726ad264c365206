//! The limits that depend on the feature level.
//!
//! `apply` rejects a command that exceeds a limit, so all brokers must use the same limits. Below [`LARGE_METADATA`] those of
//! earlier releases apply.

use millrace_model::ErrorCode;

use super::{Cluster, LARGE_METADATA, MAX_OVERRIDES, NAMED_SETTINGS, reject};
use crate::metadata::{
    MAX_PARTITIONS, MAX_PARTITIONS_PER_TOPIC, MAX_SETTING_LEN, MAX_SETTINGS_LEN, MAX_TOPICS,
    Override, Rejection,
};

/// The limits at one feature level.
#[derive(Clone, Copy)]
struct Limits {
    topics: u64,
    partitions_per_topic: u64,
    partitions: u64,
    setting_len: u64,
    settings_len: u64,
}

const SMALL: Limits = Limits {
    topics: 10_000,
    partitions_per_topic: 10_000,
    partitions: 100_000,
    setting_len: 1_024,
    settings_len: u64::MAX,
};

const LARGE: Limits = Limits {
    topics: MAX_TOPICS as u64,
    partitions_per_topic: MAX_PARTITIONS_PER_TOPIC as u64,
    partitions: MAX_PARTITIONS as u64,
    setting_len: MAX_SETTING_LEN as u64,
    settings_len: MAX_SETTINGS_LEN as u64,
};

impl Cluster {
    /// Returns a copy at feature level [`LARGE_METADATA`], if the cluster is below it and every
    /// registered broker supports it. Below [`NAMED_SETTINGS`], only an operator can raise the
    /// level.
    #[must_use]
    pub fn with_large_limits(&self) -> Option<Self> {
        let can_rise = (NAMED_SETTINGS..LARGE_METADATA).contains(&self.feature_level)
            && !self.brokers.is_empty()
            && self.check_feature_level(LARGE_METADATA).is_ok();
        can_rise.then(|| Self {
            feature_level: LARGE_METADATA,
            ..self.clone()
        })
    }

    /// Checks that there is room for one more topic.
    pub(super) fn check_topic_count(&self) -> Result<(), Rejection> {
        let count = self.topics.len() as u64 + 1;
        let limit_name = "topics in the cluster";
        self.check_limit(
            count,
            limit_name,
            |it| it.topics,
            ErrorCode::PolicyViolation,
        )
    }

    /// Checks that a topic with `current` partitions can get `additional`.
    pub(super) fn check_partition_count(
        &self,
        additional: u32,
        current: u32,
    ) -> Result<(), Rejection> {
        let code = ErrorCode::InvalidPartitions;
        if additional == 0 {
            return reject(code, "the number of new partitions must be at least 1");
        }
        let topic_total = u64::from(current) + u64::from(additional);
        let limit_name = "partitions in one topic";
        self.check_limit(topic_total, limit_name, |it| it.partitions_per_topic, code)?;
        let cluster_total = u64::from(self.partitions) + u64::from(additional);
        self.check_limit(
            cluster_total,
            "partitions in the cluster",
            |it| it.partitions,
            code,
        )
    }

    /// Checks the length of a setting's name or value.
    fn check_setting_len(&self, text: &str) -> Result<(), Rejection> {
        let (len, limit_name) = (text.len() as u64, "bytes in one setting");
        self.check_limit(
            len,
            limit_name,
            |it| it.setting_len,
            ErrorCode::InvalidConfig,
        )
    }

    /// Checks that `next` is sorted and stays within the limits when it replaces `current`.
    pub(super) fn check_overrides(
        &self,
        current: &[Override],
        next: &[Override],
    ) -> Result<(), Rejection> {
        let are_sorted = next.windows(2).all(|pair| pair[0].name < pair[1].name);
        if !are_sorted || next.len() > MAX_OVERRIDES {
            return reject(
                ErrorCode::InvalidConfig,
                format!("at most {MAX_OVERRIDES} settings, sorted, each once"),
            );
        }
        for entry in next {
            self.check_setting_len(&entry.name)?;
            self.check_setting_len(&entry.value)?;
        }
        let growth = settings_len(next).saturating_sub(settings_len(current));
        if growth == 0 {
            return Ok(());
        }
        let (len, limit_name) = (self.counts.settings_len() + growth, "bytes in all settings");
        self.check_limit(
            len,
            limit_name,
            |it| it.settings_len,
            ErrorCode::PolicyViolation,
        )
    }

    fn check_limit(
        &self,
        count: u64,
        limit_name: &str,
        limit_of: fn(Limits) -> u64,
        code: ErrorCode,
    ) -> Result<(), Rejection> {
        let (level, large) = (self.feature_level, limit_of(LARGE));
        let limit = match level < LARGE_METADATA {
            true => limit_of(SMALL),
            false => large,
        };
        if count <= limit {
            return Ok(());
        }
        let message = match count <= large {
            true => format!(
                "{count} {limit_name} exceed the limit of {limit} at feature level {level}: once every broker runs this version, \
                `kafka-features upgrade --feature millrace.version={LARGE_METADATA}` raises it to {large}"
            ),
            false => format!("{count} {limit_name} exceed the limit of {large}"),
        };
        reject(code, message)
    }
}

/// Returns the bytes that these settings count against [`MAX_SETTINGS_LEN`].
pub(super) fn settings_len(overrides: &[Override]) -> u64 {
    let len = |entry: &Override| (entry.name.len() + entry.value.len()) as u64;
    overrides.iter().map(len).sum()
}
