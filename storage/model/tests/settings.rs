//! Tests topic settings: names, defaults, ranges and error messages.

use millrace_model::{
    CleanupPolicy, MAX_BATCH_LEN, MIN_SEGMENT_BYTES, SettingError, TimestampType, TopicSettings,
};

fn resolve(overrides: &[(&str, &str)]) -> Result<TopicSettings, SettingError> {
    let overrides: Vec<_> = overrides
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    TopicSettings::resolve(&TopicSettings::default(), &overrides)
}

#[test]
fn every_setting_has_the_expected_default() {
    let entries: Vec<_> = TopicSettings::default()
        .entries()
        .into_iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    let expected = [
        "cleanup.policy=delete",
        "compression.gzip.level=-1",
        "compression.lz4.level=9",
        "compression.type=producer",
        "compression.zstd.level=3",
        "delete.retention.ms=86400000",
        "delivery.delay.max.bytes=17179869184",
        "delivery.delay.max.ms=0",
        "errors.deadletterqueue.group.enable=false",
        "file.delete.delay.ms=60000",
        "flush.bytes=262144",
        "flush.messages=9223372036854775807",
        "flush.ms=100",
        "follower.replication.throttled.replicas=",
        "index.interval.bytes=4096",
        "leader.replication.throttled.replicas=",
        "local.retention.bytes=-2",
        "local.retention.ms=-2",
        "max.compaction.lag.ms=9223372036854775807",
        "max.message.bytes=1048588",
        "message.timestamp.after.max.ms=3600000",
        "message.timestamp.before.max.ms=9223372036854775807",
        "message.timestamp.type=CreateTime",
        "min.cleanable.dirty.ratio=0.5",
        "min.compaction.lag.ms=0",
        "min.insync.replicas=1",
        "preallocate=false",
        "remote.copy.lag.bytes=-1",
        "remote.copy.lag.ms=0",
        "remote.log.copy.disable=false",
        "remote.log.delete.on.disable=false",
        "remote.storage.enable=false",
        "retention.bytes=-1",
        "retention.ms=604800000",
        "segment.bytes=134217728",
        "segment.index.bytes=10485760",
        "segment.jitter.ms=0",
        "segment.ms=604800000",
        "unclean.leader.election.enable=false",
        "write.caching=false",
    ];
    assert_eq!(entries, expected);
}

#[test]
fn each_setting_round_trips() {
    let values = [
        ("cleanup.policy", "compact,delete"),
        ("compression.gzip.level", "6"),
        ("compression.lz4.level", "17"),
        ("compression.type", "zstd"),
        ("compression.zstd.level", "-5"),
        ("delete.retention.ms", "0"),
        ("delivery.delay.max.bytes", "1048576"),
        ("delivery.delay.max.ms", "0"),
        ("errors.deadletterqueue.group.enable", "true"),
        ("file.delete.delay.ms", "0"),
        ("flush.bytes", "1"),
        ("flush.messages", "1"),
        ("flush.ms", "0"),
        ("follower.replication.throttled.replicas", "*"),
        ("index.interval.bytes", "0"),
        ("leader.replication.throttled.replicas", "0:1,1:2"),
        ("local.retention.bytes", "1"),
        ("local.retention.ms", "-1"),
        ("max.compaction.lag.ms", "60000"),
        ("max.message.bytes", "2147483647"),
        ("message.timestamp.after.max.ms", "0"),
        ("message.timestamp.before.max.ms", "5"),
        ("message.timestamp.type", "LogAppendTime"),
        ("min.cleanable.dirty.ratio", "0.01"),
        ("min.compaction.lag.ms", "60000"),
        ("min.insync.replicas", "2"),
        ("preallocate", "true"),
        ("remote.copy.lag.bytes", "1"),
        ("remote.copy.lag.ms", "-1"),
        ("remote.log.copy.disable", "true"),
        ("remote.log.delete.on.disable", "true"),
        ("remote.storage.enable", "true"),
        ("retention.bytes", "-7"),
        ("retention.ms", "-1"),
        ("segment.bytes", "1000"),
        ("segment.index.bytes", "4"),
        ("segment.jitter.ms", "7"),
        ("segment.ms", "60000"),
        ("unclean.leader.election.enable", "true"),
        ("write.caching", "true"),
    ];
    let settings = resolve(&values).unwrap();
    let entries = settings.entries();
    let entries: Vec<_> = entries
        .iter()
        .map(|(name, value)| (*name, value.as_str()))
        .collect();
    assert_eq!(entries, values);
    let limits = settings.produce_limits();
    assert_eq!(
        (limits.max_message_bytes, limits.timestamp_type),
        (MAX_BATCH_LEN, TimestampType::LogAppendTime),
        "no frame of the log is longer"
    );
    assert_eq!(settings.segment_bytes, MIN_SEGMENT_BYTES);
    assert_eq!(settings.retention_bytes, None);
    assert_eq!(
        (
            limits.timestamp_before_max_ms,
            limits.timestamp_after_max_ms
        ),
        (5, 0)
    );
}

#[test]
fn delays_are_limited_to_a_year_and_exclude_write_caching() {
    let year = ("delivery.delay.max.ms", "366 days");
    assert!(resolve(&[year]).unwrap().delays());
    assert!(resolve(&[("delivery.delay.max.ms", "367 days")]).is_err());
    assert!(resolve(&[year, ("write.caching", "true")]).is_err());
}

#[test]
fn overrides_apply_over_the_given_defaults() {
    let defaults = resolve(&[("retention.ms", "5"), ("segment.ms", "6")]).unwrap();
    let overrides = [("retention.ms".to_owned(), "7".to_owned())];
    let settings = TopicSettings::resolve(&defaults, &overrides).unwrap();
    assert_eq!((settings.retention_ms, settings.segment_ms), (Some(7), 6));
}

#[test]
fn rejections_describe_valid_values() {
    let rejected = [
        (
            "retention.mz",
            "1",
            "there is no such setting; the closest is retention.ms",
        ),
        (
            "segment.byte",
            "1",
            "there is no such setting; the closest is segment.bytes",
        ),
        (
            "retention.hours",
            "168",
            "the topic setting is retention.ms=604800000",
        ),
        ("flush.seconds", "1", "there is no such setting"),
        ("colour", "blue", "there is no such setting"),
        (
            "cleanup.policy",
            "shred",
            "must be a comma-separated list of compact, delete",
        ),
        (
            "min.cleanable.dirty.ratio",
            "50",
            "must be a number from 0 to 1",
        ),
        (
            "compression.type",
            "brotli",
            "must be one of uncompressed, zstd, lz4, snappy, gzip, producer",
        ),
        ("write.caching", "1", "must be either true or false"),
        (
            "message.timestamp.type",
            "createtime",
            "must be one of CreateTime, LogAppendTime",
        ),
        (
            "segment.bytes",
            "13",
            "must be a whole number from 14 to 2147483647 bytes",
        ),
        (
            "segment.bytes",
            "2GiB",
            "must be a whole number from 14 to 2147483647 bytes",
        ),
        (
            "max.message.bytes",
            "-1",
            "must be a whole number from 0 to 2147483647 bytes",
        ),
        (
            "compression.gzip.level",
            "0",
            "must be a whole number from 1 to 9, or -1",
        ),
        (
            "segment.ms",
            "100us",
            "must be a whole number from 1 to 9223372036854775807 milliseconds",
        ),
        (
            "min.insync.replicas",
            "0",
            "must be a whole number from 1 to 2147483647 replicas",
        ),
        (
            "retention.ms",
            "-2",
            "must be a whole number from 0 to 9223372036854775807 milliseconds, or -1 for no limit",
        ),
        (
            "segment.ms",
            "",
            "must be a whole number from 1 to 9223372036854775807 milliseconds",
        ),
    ];
    for (name, value, reason) in rejected {
        let error = resolve(&[(name, value)]).unwrap_err();
        assert_eq!(error.reason, reason, "{name}={value}");
        assert_eq!(error.to_string(), format!("{name}={value}: {reason}"));
    }
}

#[test]
fn a_duplicate_setting_is_rejected() {
    let error = resolve(&[("segment.ms", "1"), ("flush.ms", "1"), ("segment.ms", "1")]);
    assert_eq!(error.unwrap_err().reason, "is given more than once");
}

#[test]
fn min_compaction_lag_cannot_exceed_max_lag() {
    let lags = |min, max| {
        resolve(&[
            ("min.compaction.lag.ms", min),
            ("max.compaction.lag.ms", max),
        ])
    };
    assert!(lags("5", "5").is_ok());
    let error = lags("6", "5").unwrap_err();
    assert_eq!(
        error.to_string(),
        "min.compaction.lag.ms=6: must be at most max.compaction.lag.ms, which is 5"
    );
}

#[test]
fn values_are_stored_in_kafka_format() {
    for (name, typed, expected) in [
        ("retention.ms", "7 days", "604800000"),
        ("retention.bytes", " 1GB", "1073741824"),
        ("retention.bytes", "-5", "-5"),
        ("segment.bytes", "512k", "524288"),
        ("unclean.leader.election.enable", " False ", "false"),
        ("min.cleanable.dirty.ratio", "0.50", "0.5"),
        ("cleanup.policy", "delete, compact", "delete,compact"),
        ("cleanup.policy", "compact,compact", "compact"),
        ("cleanup.policy", "", ""),
        (
            "leader.replication.throttled.replicas",
            "0:1, 1:2",
            "0:1,1:2",
        ),
        ("max.message.bytes", "100MB", "104857600"),
    ] {
        assert_eq!(
            TopicSettings::canonical(name, typed).unwrap(),
            expected,
            "{typed}"
        );
        let settings = resolve(&[(name, typed)]).unwrap();
        let entries = settings.entries();
        assert!(
            entries.contains(&(name, expected.to_owned())),
            "{name}={typed}"
        );
    }
    assert!(TopicSettings::canonical("retention.hours", "1").is_err());
}

#[test]
fn a_reset_setting_is_no_longer_listed() {
    let mut settings = resolve(&[("segment.bytes", "1000"), ("preallocate", "true")]).unwrap();
    settings.set("segment.bytes", "128MiB").unwrap();
    settings.set("preallocate", "false").unwrap();
    assert_eq!(settings, TopicSettings::default());
}

#[test]
fn a_topic_without_a_policy_keeps_everything() {
    let settings = resolve(&[("cleanup.policy", "")]).unwrap();
    assert_eq!(settings.cleanup_policy, CleanupPolicy::Keep);
    assert!(!settings.cleanup_policy.deletes() && !settings.cleanup_policy.compacts());
}
