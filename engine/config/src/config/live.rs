//! The settings that a running broker can change when its configuration is reloaded.

use super::keys::Config;

impl Config {
    /// Returns this configuration with all reloadable settings taken from `next`.
    ///
    /// The result is always valid: a new value that conflicts with a non-reloadable setting is not
    /// applied.
    #[must_use]
    pub fn updated(&self, next: &Self) -> Self {
        let mut updated = self.with_live_settings_of(next);
        if updated.shard_memory_bytes.0 < updated.message_max_bytes.0 {
            updated.message_max_bytes = self.message_max_bytes;
        }
        updated
    }
}

/// Returns the names of the keys and Kafka-only settings that differ between two configurations.
#[must_use]
pub fn differences(one: &Config, other: &Config) -> Vec<&'static str> {
    let pairs = one.entries().into_iter().zip(other.entries());
    let keys = pairs.filter(|(one, other)| one.value != other.value);
    let mut names: Vec<&str> = keys.map(|(one, _)| one.name).collect();
    let (one, other) = (&one.settings_of_kafka, &other.settings_of_kafka);
    let new = other.keys().filter(|name| !one.contains_key(*name));
    let all = one.keys().chain(new);
    names.extend(all.filter(|name| one.get(*name) != other.get(*name)));
    names
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use crate::config::Layers;

    fn config(flags: &[(&str, &str)]) -> Config {
        let mut layers = Layers::default();
        for (key, text) in flags {
            layers = layers.flag(key, text).unwrap();
        }
        layers.build().unwrap().config
    }

    #[test]
    fn what_can_change_is_taken_and_the_rest_stays() {
        let running = config(&[("log.roll.ms", "7d"), ("compression.type", "gzip")]);
        let next = config(&[
            ("log.roll.hours", "168"),
            ("log.retention.ms", "1h"),
            ("compression.type", "zstd"),
            ("cores", "1"),
        ]);
        let updated = running.updated(&next);
        assert_eq!(
            differences(&running, &updated),
            ["log.retention.ms", "compression.type"]
        );
        assert_eq!(differences(&updated, &next), ["cores"]);
    }

    #[test]
    fn what_would_contradict_a_setting_that_stays_is_not_taken() {
        let running = config(&[("shard.memory.bytes", "2MiB")]);
        let next = config(&[
            ("shard.memory.bytes", "64MiB"),
            ("message.max.bytes", "10MiB"),
            ("num.partitions", "3"),
        ]);
        let updated = running.updated(&next);
        assert_eq!(differences(&running, &updated), ["num.partitions"]);
        assert_eq!(
            differences(&updated, &next),
            ["shard.memory.bytes", "message.max.bytes"]
        );
    }
}
