//! Per-group settings.

use super::row::{Family, int};

pub(super) const FAMILIES: &[Family] = &[
    Family {
        help: "",
        no_effect_reason: None,
        rows: &[
            int("consumer.heartbeat.interval.ms")
                .with_default("5000")
                .at_least(1)
                .defaults_from(&["group.consumer.heartbeat.interval.ms"])
                .description("Heartbeat interval for members of this group."),
            int("consumer.session.timeout.ms")
                .with_default("45000")
                .at_least(1)
                .defaults_from(&["group.consumer.session.timeout.ms"])
                .description(
                    "Time without a heartbeat after which a member is removed from this group.",
                ),
        ],
    },
    Family {
        help: "Time for which changes are collected before a new partition assignment is computed.",
        no_effect_reason: Some(
            "only groups of 32 or more members collect changes, for up to a second",
        ),
        rows: &[int("consumer.assignment.interval.ms")
            .with_default("1000")
            .at_least(0)
            .defaults_from(&["group.consumer.assignment.interval.ms"])],
    },
    Family {
        help: "Time for which changes are collected before a share group is reassigned.",
        no_effect_reason: Some("the assignment is computed on the first heartbeat that needs it"),
        rows: &[int("share.assignment.interval.ms")
            .with_default("1000")
            .at_least(0)
            .defaults_from(&["group.share.assignment.interval.ms"])],
    },
    Family {
        help: "Time for which changes are collected before a new task assignment is computed.",
        no_effect_reason: Some("the assignment is computed on the first heartbeat that needs it"),
        rows: &[int("streams.assignment.interval.ms")
            .with_default("1000")
            .at_least(0)
            .defaults_from(&["group.streams.assignment.interval.ms"])],
    },
    Family {
        help: "",
        no_effect_reason: None,
        rows: &[
            int("streams.heartbeat.interval.ms")
                .with_default("5000")
                .at_least(1)
                .defaults_from(&["group.streams.heartbeat.interval.ms"])
                .description("Heartbeat interval for members of this Streams group."),
            int("streams.initial.rebalance.delay.ms")
                .with_default("3000")
                .at_least(0)
                .defaults_from(&["group.streams.initial.rebalance.delay.ms"])
                .description("Time that the empty Streams group waits for more members."),
            int("streams.num.standby.replicas")
                .with_default("0")
                .at_least(0)
                .defaults_from(&["group.streams.num.standby.replicas"])
                .description("Number of standby replicas of each stateful task."),
            int("streams.session.timeout.ms")
                .with_default("45000")
                .at_least(1)
                .defaults_from(&["group.streams.session.timeout.ms"])
                .description("Session timeout for members of this Streams group."),
        ],
    },
];
