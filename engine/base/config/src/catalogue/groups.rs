//! Per-group settings.

use super::row::{Family, int};

pub(super) const FAMILIES: &[Family] = &[
    Family {
        help: "",
        without_effect: None,
        rows: &[
            int("consumer.heartbeat.interval.ms")
                .with_default("5000")
                .from(1)
                .defaults_from(&["group.consumer.heartbeat.interval.ms"])
                .description("Heartbeat interval for members of this group."),
            int("consumer.session.timeout.ms")
                .with_default("45000")
                .from(1)
                .defaults_from(&["group.consumer.session.timeout.ms"])
                .description(
                    "Time without a heartbeat after which a member is removed from this group.",
                ),
        ],
    },
    Family {
        help: "Time for which changes are collected before a new partition assignment is computed.",
        without_effect: Some(
            "only groups of 32 or more members collect changes, for up to a second",
        ),
        rows: &[int("consumer.assignment.interval.ms")
            .with_default("1000")
            .from(0)
            .defaults_from(&["group.consumer.assignment.interval.ms"])],
    },
    Family {
        help: "Time for which changes are collected before a share group is reassigned.",
        without_effect: Some("the assignment is computed on the first heartbeat that needs it"),
        rows: &[int("share.assignment.interval.ms")
            .with_default("1000")
            .from(0)
            .defaults_from(&["group.share.assignment.interval.ms"])],
    },
    Family {
        help: "Time for which changes are collected before a new task assignment is computed.",
        without_effect: Some("the assignment is computed on the first heartbeat that needs it"),
        rows: &[int("streams.assignment.interval.ms")
            .with_default("1000")
            .from(0)
            .defaults_from(&["group.streams.assignment.interval.ms"])],
    },
    Family {
        help: "",
        without_effect: None,
        rows: &[
            int("streams.heartbeat.interval.ms")
                .with_default("5000")
                .from(1)
                .defaults_from(&["group.streams.heartbeat.interval.ms"])
                .description("Heartbeat interval for members of this Streams group."),
            int("streams.initial.rebalance.delay.ms")
                .with_default("3000")
                .from(0)
                .defaults_from(&["group.streams.initial.rebalance.delay.ms"])
                .description("Time that the empty Streams group waits for more members."),
            int("streams.num.standby.replicas")
                .with_default("0")
                .from(0)
                .defaults_from(&["group.streams.num.standby.replicas"])
                .description("Number of standby replicas of each stateful task."),
            int("streams.session.timeout.ms")
                .with_default("45000")
                .from(1)
                .defaults_from(&["group.streams.session.timeout.ms"])
                .description("Session timeout for members of this Streams group."),
        ],
    },
];
