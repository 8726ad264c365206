//! The settings that a running broker can change when its configuration is reloaded.

use super::keys::Config;

macro_rules! live {
    ($($field:ident)*) => {
        impl Config {
            /// Returns this configuration with all reloadable settings taken from `next`.
            ///
            /// The result is always valid: a new value that conflicts with a non-reloadable setting
            /// is not applied.
            #[must_use]
            pub fn updated(&self, next: &Self) -> Self {
                let mut updated = Self {
                    $($field: next.$field.clone(),)*
                    settings_of_kafka: next.settings_of_kafka.clone(),
                    ..self.clone()
                };
                if updated.shard_memory_bytes.0 < updated.message_max_bytes.0 {
                    updated.message_max_bytes = self.message_max_bytes;
                }
                updated
            }
        }
    };
}

// These settings are read on each use or pushed to their users. All others are read once, because
// they determine what is bound, opened, announced to other brokers or allocated at startup.
live! {
    tls_certificate tls_key tls_ca tls_client_ca log_level
    security super_users allow_everyone audit_file
    http_hosts max_connections connections_max_idle socket_request_max_bytes shutdown_timeout
    controller_quorum_voter_target controller_quorum_voter_replace broker_isolation_timeout replica_selector
    auto_leader_rebalance auto_replica_rebalance replica_catch_up_bytes replica_catch_up_slowdown
    num_partitions default_replication_factor auto_create_topics
    log_retention log_retention_bytes log_retention_check log_segment_bytes log_roll message_max_bytes
    log_message_timestamp_type log_message_timestamp_before_max log_message_timestamp_after_max
    min_insync_replicas unclean_leader_election log_write_caching log_flush_interval log_flush_bytes
    log_cleanup_policy log_cleaner_buffer log_cleaner_ratio log_cleaner_min_lag log_cleaner_max_lag
    log_cleaner_delete_retention
    offsets_topic_replication_factor offsets_topic_num_partitions offsets_topic_segment_bytes
    transaction_state_log_replication_factor transaction_state_log_num_partitions transaction_state_log_segment_bytes
    transaction_max_timeout add_partitions_to_txn_retry_backoff_max transactional_id_expiration producer_id_expiration
    offsets_retention_minutes offset_metadata_max_bytes
    group_min_session_timeout group_max_session_timeout group_initial_rebalance_delay group_heartbeat_hold_max
    group_max_size group_consumer_session_timeout group_consumer_heartbeat_interval group_consumer_max_size
    group_consumer_assignors group_consumer_migration_policy
}

/// Returns the names of the keys and Kafka-only settings that differ between two configurations.
#[must_use]
pub(crate) fn differences(one: &Config, other: &Config) -> Vec<&'static str> {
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
