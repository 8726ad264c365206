//! Settings of a client metrics subscription.

use super::row::{Family, int, list};

pub(super) const FAMILIES: &[Family] = &[Family {
    help: "",
    no_effect_reason: None,
    rows: &[
        int("interval.ms")
            .with_default("300000")
            .within(100, 3_600_000)
            .description("Interval at which clients push these metrics."),
        list("match").with_default("").description(
            "Clients that push these metrics: a comma-separated list of name=expression.",
        ),
        list("metrics")
            .with_default("")
            .description("Name prefixes of the metrics to push, or * for all."),
    ],
}];
