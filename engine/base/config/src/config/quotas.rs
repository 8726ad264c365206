//! The windows over which Kafka measures quotas. They determine how large a burst may be.

use millrace_security::quota::Bursts;

use super::Config;
use crate::catalogue;

impl Config {
    /// Returns how much of each quota an idle client may use at once.
    #[must_use]
    pub fn quota_bursts(&self) -> Bursts {
        let number = |name: &str| -> u64 {
            let configured = self.settings_of_kafka.get(name).map(String::as_str);
            let text = configured.or_else(|| catalogue::broker(name)?.row.default);
            let number = text.and_then(|text| text.parse().ok());
            number.expect("the catalogue validates these settings, and has their defaults")
        };
        // Kafka's newest window is incomplete, except in the token bucket for controller mutations.
        let complete_windows = number("quota.window.num").saturating_sub(1).max(1);
        let seconds = complete_windows * number("quota.window.size.seconds");
        let mutation_seconds =
            number("controller.quota.window.num") * number("controller.quota.window.size.seconds");
        Bursts {
            usage_ms: seconds.saturating_mul(1_000),
            mutations_ms: mutation_seconds.saturating_mul(1_000),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Layers;

    #[test]
    fn bursts_follow_kafkas_windows() {
        let loaded = Layers::default().build();
        let mut config = loaded.expect("the defaults are valid").config;
        let mut set = |name, value: &str| {
            config.settings_of_kafka.insert(name, value.to_owned());
            let bursts = config.quota_bursts();
            (bursts.usage_ms, bursts.mutations_ms)
        };
        assert_eq!(set("quota.window.num", "11"), (10_000, 11_000));
        assert_eq!(set("quota.window.size.seconds", "3"), (30_000, 11_000));
        assert_eq!(set("quota.window.num", "1"), (3_000, 11_000));
        assert_eq!(set("controller.quota.window.num", "2"), (3_000, 2_000));
    }
}
