//! The text of the mirror commands.

use millrace_console::mirror::{
    AccessChanges, Account, GroupCopy, MirrorPlan, MirrorStatus, Outcome, Subject, TopicStatus,
};
use millrace_console::summaries::pluralize;
use millrace_latency::display::{age, size};

use super::waits::TopicVerification;
use crate::cli::group::table_with_headings;

pub(super) fn plan(plan: &MirrorPlan) -> String {
    let bytes = |bytes: Option<u64>| bytes.map_or("unknown".to_owned(), |it| size(it as f64));
    let rows = plan.topics.iter().map(|it| {
        let (partitions, offsets) = (it.partitions.to_string(), it.offsets.to_string());
        vec![it.topic.clone(), partitions, offsets, bytes(it.bytes)]
    });
    let table = match plan.topics.is_empty() {
        true => String::new(),
        false => table_with_headings(&["topic", "partitions", "offsets", "size"], rows),
    };
    format!(
        "{table}{} with {} and {} ({}), and {}, from cluster {}\n",
        pluralize(plan.topic_count as u64, "topic"),
        pluralize(plan.total.partitions.into(), "partition"),
        pluralize(plan.total.offsets, "offset"),
        plan.total
            .bytes
            .map_or("size unknown".to_owned(), |it| size(it as f64)),
        pluralize(plan.groups as u64, "group"),
        plan.source_cluster.escape_debug(),
    )
}

pub(super) fn status(status: &MirrorStatus) -> String {
    let rows = status.topics.iter().map(|it| {
        vec![
            it.topic.clone(),
            it.state.clone(),
            it.partitions.to_string(),
            it.copied.to_string(),
            it.lag.map_or("unknown".to_owned(), |lag| lag.to_string()),
            format_duration(it.lag_ms),
        ]
    });
    let mut lines = vec![format!("mirror {}: {}", status.mirror, summary(status))];
    let table = table_with_headings(
        &[
            "topic",
            "state",
            "partitions",
            "copied",
            "lag",
            "behind for",
        ],
        rows,
    );
    lines.extend((!status.topics.is_empty()).then(|| table.trim_end().to_owned()));
    lines.extend(status.account.iter().flat_map(tallies));
    let has_groups = status
        .account
        .as_ref()
        .is_none_or(|it| it.groups.copied > 0);
    if let Some(ms) = status
        .groups_age_ms
        .filter(|_| has_groups && status.topics.iter().any(is_mirrored))
    {
        lines.push(format!(
            "group offsets were copied {} ago",
            format_duration(ms)
        ));
    }
    for it in &status.topics {
        let name = &it.topic;
        let others = match it.failed {
            0 | 1 => String::new(),
            failed => format!(" (and {} more)", failed - 1),
        };
        lines.extend(
            it.problem
                .iter()
                .map(|problem| format!("{name}: {problem}{others}")),
        );
        if it.lost > 0 {
            let lost = pluralize(it.lost, "offset");
            lines.push(format!(
                "{name}: the source deleted {lost} before they were copied"
            ));
        }
        if it.unverified > 0 {
            let count = pluralize(it.unverified.into(), "partition");
            lines.push(format!("{name}: {count} continued without a comparison, because the last batch was deleted or compacted"));
        }
    }
    lines.extend(status.problems.iter().cloned());
    let findings = status.account.iter().flat_map(|it| &it.findings);
    let warnings = findings.filter(|it| it.outcome == Outcome::Warning);
    let warnings = warnings.map(|it| it.message.clone());
    lines.extend(warnings.filter(|it| !status.problems.contains(it)));
    lines.join("\n") + "\n"
}

/// Returns a line for each kind of item that the mirror selects.
pub(super) fn tallies(account: &Account) -> Vec<String> {
    let tallies = account.tallies().into_iter();
    let lines = tallies
        .filter(|(_, it)| it.selected > 0)
        .map(|(subject, it)| {
            let name = match subject {
                Subject::Topics => "topics",
                Subject::TopicSettings => "topic settings",
                Subject::Groups => "groups",
                Subject::GroupSettings => "group settings",
                Subject::Access => "ACLs and quotas",
            };
            let others = [
                (it.skipped, "skipped"),
                (it.missing, "missing"),
                (it.invisible, "invisible"),
            ];
            let others = others.into_iter().filter(|(count, _)| *count > 0);
            let others = Vec::from_iter(others.map(|(count, word)| format!(", {count} {word}")));
            format!(
                "{name}: {} selected, {} copied{}",
                it.selected,
                it.copied,
                others.concat()
            )
        });
    lines.collect()
}

fn summary(status: &MirrorStatus) -> String {
    let copied: u64 = status.topics.iter().map(|it| it.copied).sum();
    let is_complete = status.account.as_ref().is_none_or(Account::is_complete);
    match lag(status) {
        _ if status.topics.is_empty() => "no topics".to_owned(),
        _ if status.topics.iter().all(|it| it.state == "promoted") => "promoted".to_owned(),
        _ if status.topics.iter().any(|it| it.problem.is_some()) => {
            "some topics have problems".to_owned()
        }
        None => "the lag is unknown".to_owned(),
        Some(0) if !is_complete => "not everything that is selected is copied".to_owned(),
        // The source's groups may have moved on.
        Some(0) if status.topics.iter().any(|it| it.state == "paused") => "paused".to_owned(),
        Some(0) => "caught up".to_owned(),
        Some(lag) => {
            let percent = (100.0 * copied as f64 / (copied as f64 + lag as f64)).floor();
            let time_left = status
                .time_left_ms
                .map(|ms| format!(", about {} left", format_duration(ms)));
            format!(
                "{percent} % copied, {} behind{}",
                pluralize(lag, "offset"),
                time_left.unwrap_or_default()
            )
        }
    }
}

/// Returns the lag of all topics that are not promoted, if it is known.
pub(super) fn lag(status: &MirrorStatus) -> Option<u64> {
    let mirrored = status.topics.iter().filter(|it| is_mirrored(it));
    mirrored
        .map(|it| it.lag)
        .try_fold(0_u64, |sum, lag| Some(sum.saturating_add(lag?)))
}

fn is_mirrored(topic: &TopicStatus) -> bool {
    !["sealing", "promoted"].contains(&topic.state.as_str())
}

pub(super) fn groups(copies: &[GroupCopy]) -> String {
    let line = |it: &GroupCopy| {
        let (name, offsets) = (&it.group, pluralize(it.offsets as u64, "offset"));
        match (it.offsets, it.kept) {
            (0, _) => {
                format!("group {name:?} has no offsets in the topics that are being copied\n")
            }
            (_, 0) => format!("group {name:?} has the source's {offsets}\n"),
            (_, kept) => format!(
                "group {name:?} keeps {kept} of its {offsets}, because it is in use in this cluster\n"
            ),
        }
    };
    copies.iter().map(line).collect()
}

pub(super) fn access(changes: &AccessChanges) -> String {
    let lines = changes.changes.iter().map(|it| format!("{it}\n"));
    let total = format!(
        "{} in ACLs and quotas\n",
        pluralize(changes.count as u64, "difference")
    );
    lines.chain([total]).collect()
}

pub(super) fn verification(results: &[TopicVerification]) -> String {
    let rows = results.iter().map(|it| {
        let result = match (it.differences.first(), &it.missing) {
            (Some(first), _) => format!("differs in {first}"),
            (None, Some(_)) => "incomplete".to_owned(),
            (None, None) => "equal".to_owned(),
        };
        let counts = [it.equal, it.compacted, it.lag].map(|it| it.to_string());
        [&[it.topic.clone()][..], &counts, &[result]].concat()
    });
    table_with_headings(
        &[
            "topic",
            "records compared",
            "batches compacted differently",
            "lag",
            "result",
        ],
        rows,
    )
}

pub(super) fn format_duration(ms: u64) -> String {
    age(ms as f64 / 1e3)
}
