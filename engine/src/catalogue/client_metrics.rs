//! Settings of a client metrics subscription.

use super::row::{Family, int, list};

pub(super) const FAMILIES: &[Family] = &[Family {
    help: "",
    without_effect: None,
    rows: &[
        int("interval.ms")
            .is("300000")
            .within(100, 3_600_000)
            .says("How often clients send these metrics."),
        list("match")
            .is("")
            .says("Which clients send them: name=expression, with commas between."),
        list("metrics")
            .is("")
            .says("The metrics that are sent, by the beginnings of their names; * for all."),
    ],
}];
