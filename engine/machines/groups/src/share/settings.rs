//! The settings of a share group.

/// `share.auto.offset.reset`: where a group starts in a topic that it has not consumed before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetReset {
    /// At the end of each partition.
    Latest,
    /// At the log start offset.
    Earliest,
    /// At the first record that is at most this many milliseconds old.
    ByDuration(i64),
}

impl OffsetReset {
    /// Parses `latest`, `earliest`, or `by_duration:` followed by an ISO 8601 duration.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "latest" => Some(Self::Latest),
            "earliest" => Some(Self::Earliest),
            _ => duration_ms(text.strip_prefix("by_duration:")?).map(Self::ByDuration),
        }
    }
}

/// The effective settings of a share group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareSettings {
    /// `share.record.lock.duration.ms`.
    pub record_lock_duration_ms: u32,
    /// `share.delivery.count.limit`.
    pub delivery_count_limit: u16,
    /// `share.partition.max.record.locks`.
    pub max_record_locks: u32,
    /// `share.session.timeout.ms`.
    pub session_timeout_ms: u32,
    /// `share.heartbeat.interval.ms`.
    pub heartbeat_interval_ms: u32,
    /// The broker's `group.share.max.size`.
    pub max_size: u32,
    /// The broker's `group.share.max.share.sessions`, for all groups together.
    pub max_share_sessions: u32,
    /// `share.auto.offset.reset`.
    pub auto_offset_reset: OffsetReset,
    /// Whether `share.isolation.level` is `read_committed`.
    pub read_committed: bool,
    /// `share.renew.acknowledge.enable`.
    pub renew_enabled: bool,
    /// `share.retry.backoff.ms`, or 0 for no backoff.
    pub retry_backoff_ms: u32,
    /// `share.retry.backoff.max.ms`.
    pub retry_backoff_max_ms: u32,
    /// `errors.deadletterqueue.topic.name`.
    pub dead_letter_topic: Option<String>,
    /// `errors.deadletterqueue.copy.record.enable`.
    pub dead_letter_copy_record: bool,
    /// `errors.deadletterqueue.redrive.overwrite.enable`.
    pub redrive_overwrites: bool,
    /// The broker's `errors.deadletterqueue.auto.create.topics.enable`.
    pub dead_letter_auto_create: bool,
}

impl ShareSettings {
    /// Applies settings that were validated when they were set. Other names are ignored.
    #[must_use]
    pub fn with<'a>(mut self, settings: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        for (name, value) in settings {
            self.set(name.strip_prefix("group.").unwrap_or(name), value);
        }
        self
    }

    /// Returns the sum of all backoffs of a record that is never accepted, without jitter.
    #[must_use]
    pub fn total_backoff_ms(&self) -> u64 {
        let doubling =
            std::iter::successors(Some(self.retry_backoff_ms), |ms| Some(ms.saturating_mul(2)));
        let backoffs = doubling.take(usize::from(self.delivery_count_limit.saturating_sub(1)));
        backoffs
            .map(|ms| u64::from(ms.min(self.retry_backoff_max_ms)))
            .sum()
    }

    fn set(&mut self, name: &str, value: &str) -> Option<()> {
        let number = || value.parse::<u32>().ok();
        let is_true = value == "true";
        match name {
            "share.record.lock.duration.ms" => self.record_lock_duration_ms = number()?,
            "share.delivery.count.limit" => self.delivery_count_limit = value.parse().ok()?,
            "share.partition.max.record.locks" => self.max_record_locks = number()?,
            "share.session.timeout.ms" => self.session_timeout_ms = number()?,
            "share.heartbeat.interval.ms" => self.heartbeat_interval_ms = number()?,
            "share.max.size" => self.max_size = number()?,
            "share.max.share.sessions" => self.max_share_sessions = number()?,
            "share.auto.offset.reset" => self.auto_offset_reset = OffsetReset::parse(value)?,
            "share.isolation.level" => self.read_committed = value == "read_committed",
            "share.renew.acknowledge.enable" => self.renew_enabled = is_true,
            "share.retry.backoff.ms" => self.retry_backoff_ms = number()?,
            "share.retry.backoff.max.ms" => self.retry_backoff_max_ms = number()?,
            "errors.deadletterqueue.topic.name" => {
                self.dead_letter_topic = (!value.is_empty()).then(|| value.to_owned());
            }
            "errors.deadletterqueue.copy.record.enable" => self.dead_letter_copy_record = is_true,
            "errors.deadletterqueue.redrive.overwrite.enable" => self.redrive_overwrites = is_true,
            "errors.deadletterqueue.auto.create.topics.enable" => {
                self.dead_letter_auto_create = is_true
            }
            _ => {}
        }
        Some(())
    }
}

impl Default for ShareSettings {
    /// Kafka's defaults, except that a group may have 1,000 members instead of 200.
    fn default() -> Self {
        Self {
            record_lock_duration_ms: 30_000,
            delivery_count_limit: 5,
            max_record_locks: 2_000,
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 5_000,
            max_size: 1_000,
            max_share_sessions: 2_000,
            auto_offset_reset: OffsetReset::Latest,
            read_committed: false,
            renew_enabled: true,
            retry_backoff_ms: 0,
            retry_backoff_max_ms: 900_000,
            dead_letter_topic: None,
            dead_letter_copy_record: false,
            redrive_overwrites: false,
            dead_letter_auto_create: false,
        }
    }
}

/// Parses a duration of the form `PnDTnHnMn.nS`.
fn duration_ms(text: &str) -> Option<i64> {
    let text = text.to_ascii_uppercase();
    let text = text
        .strip_prefix('P')
        .filter(|rest| !rest.is_empty() && !rest.ends_with('T'))?;
    let (date, time) = text.split_once('T').unwrap_or((text, ""));
    let time = sum_ms(time, &[('H', 3_600_000), ('M', 60_000), ('S', 1_000)])?;
    sum_ms(date, &[('D', 86_400_000)])?.checked_add(time)
}

fn sum_ms(mut text: &str, units: &[(char, i64)]) -> Option<i64> {
    let mut sum = 0;
    for &(letter, ms) in units {
        let Some((number, rest)) = text.split_once(letter) else {
            continue;
        };
        let (whole, fraction) = number
            .split_once('.')
            .filter(|_| letter == 'S')
            .unwrap_or((number, ""));
        if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        sum += i64::from(whole.parse::<u32>().ok()?) * ms;
        sum += format!("{fraction:0<3.3}").parse::<i64>().ok()?;
        text = rest;
    }
    text.is_empty().then_some(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_follow_iso_8601() {
        for (text, ms) in [
            ("PT1H", 3_600_000),
            ("p1dt1m", 86_460_000),
            ("PT1.5S", 1_500),
            ("PT0.0019S", 1),
        ] {
            assert_eq!(duration_ms(text), Some(ms), "{text}");
        }
        for text in [
            "", "P", "PT", "P1DT", "P1M", "PT-1H", "PT1S1H", "PT1.5H", "PT1.-1S", "1h",
        ] {
            assert_eq!(duration_ms(text), None, "{text}");
        }
    }

    #[test]
    fn backoffs_double_up_to_the_maximum() {
        let overrides = [
            ("share.retry.backoff.ms", "1000"),
            ("share.retry.backoff.max.ms", "5000"),
        ];
        assert_eq!(
            ShareSettings::default().with(overrides).total_backoff_ms(),
            12_000
        );
    }
}
