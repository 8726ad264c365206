//! Consumer group metrics: the number of groups in each state, and their committed offsets and lag.
//!
//! These values are collected at scrape time, and their labels are names chosen by clients. The
//! collector therefore limits their number ([`GroupsReport::omitted`] counts the rest), and the
//! names are escaped.

use super::Unit;
use super::exposition::{Kind, Page, escaped};

/// The number of groups with one type and state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupsInState {
    /// The group type, for example `classic`.
    pub group_type: &'static str,
    /// The state, for example `Stable`.
    pub state: &'static str,
    /// The number of groups.
    pub groups: u64,
    /// The total number of their members.
    pub members: u64,
}

/// A group's progress in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupProgress {
    /// The group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The offset that the group will read next.
    pub committed: u64,
    /// The partition's high watermark, if its log is open.
    pub high_watermark: Option<u64>,
}

/// A share group's lag in a partition that this broker leads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareLag {
    /// The group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The number of unfinished records.
    pub records: u64,
}

/// A snapshot of all groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupsReport {
    /// Counts by type and state.
    pub states: Vec<GroupsInState>,
    /// Progress by group, topic and partition.
    pub progress: Vec<GroupProgress>,
    /// Number of committed offsets left out of `progress` because of the size limit.
    pub omitted: u64,
    /// The lags of share groups.
    pub share_lags: Vec<ShareLag>,
}

/// Writes the report.
pub(super) fn render(page: &mut Page, report: &GroupsReport) {
    let by_state = |page: &mut Page, name, help, value: fn(&GroupsInState) -> u64| {
        let mut family = page.family(name, Kind::Gauge, Unit::Count, help);
        for row in &report.states {
            let labels = format_args!("type=\"{}\",state=\"{}\"", row.group_type, row.state);
            family.sample(labels, value(row));
        }
    };
    let help = "Consumer groups, by protocol and state.";
    by_state(page, "groups", help, |row| row.groups);
    let help = "Members of consumer groups, by the group's protocol and state.";
    by_state(page, "group_members", help, |row| row.members);
    let by_partition = |page: &mut Page, name, help, value: fn(&GroupProgress) -> Option<u64>| {
        let mut family = page.family(name, Kind::Gauge, Unit::Count, help);
        for row in &report.progress {
            if let Some(value) = value(row) {
                let (group, topic) = (escaped(&row.group), escaped(&row.topic));
                let partition = row.partition;
                let labels =
                    format_args!("group=\"{group}\",topic=\"{topic}\",partition=\"{partition}\"");
                family.sample(labels, value);
            }
        }
    };
    let help = "The committed offset of a group.";
    by_partition(page, "group_committed_offset", help, |row| {
        Some(row.committed)
    });
    let help = "Consumer lag: records between the committed offset and the high watermark.";
    by_partition(page, "group_lag", help, |row| {
        row.high_watermark
            .map(|high_watermark| high_watermark.saturating_sub(row.committed))
    });
    let help = "Committed offsets that are not shown because there are too many.";
    page.family("group_offsets_omitted", Kind::Gauge, Unit::Count, help)
        .value(report.omitted);
    let help = "Unfinished records of a share group, reported by the partition's leader.";
    let mut family = page.family("share_group_lag", Kind::Gauge, Unit::Count, help);
    for row in &report.share_lags {
        let (group, topic, partition) = (escaped(&row.group), escaped(&row.topic), row.partition);
        let labels = format_args!("group=\"{group}\",topic=\"{topic}\",partition=\"{partition}\"");
        family.sample(labels, row.records);
    }
}

#[cfg(test)]
mod tests {
    use super::super::Exposition;
    use super::*;

    #[test]
    fn names_cannot_break_out_of_their_labels() {
        let row = GroupProgress {
            group: "a\"} 1\n\\".to_owned(),
            topic: "t".to_owned(),
            partition: 3,
            committed: 5,
            high_watermark: Some(3),
        };
        let report = GroupsReport {
            progress: vec![row],
            ..GroupsReport::default()
        };
        let mut page = Page::new(Exposition::default());
        render(&mut page, &report);
        let out = page.finish();
        let labels = r#"group="a\"} 1\n\\",topic="t",partition="3""#;
        assert!(
            out.contains(&format!("millrace_group_committed_offset{{{labels}}} 5\n")),
            "{out}"
        );
        assert!(
            out.contains(&format!("millrace_group_lag{{{labels}}} 0\n")),
            "{out}"
        );
    }
}
