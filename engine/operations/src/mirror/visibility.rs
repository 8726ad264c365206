//! Finds the selected topics and groups that the source's user cannot see.
//!
//! A source omits them from its lists without an error. It rejects a request that names one, whether
//! or not it exists, so each part of a pattern is probed with one name.

use std::collections::BTreeSet;

use millrace_console::mirror::{Account, Outcome, Selection, Subject};
use millrace_kafka::DescribeGroupsRequest;
use millrace_latency::display::visible;
use millrace_mirror::{Pattern, Probe};
use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use millrace_shard::shard::Shard;

use super::client::{SourceClient, SourceMetadata};
use super::definition::pattern;

/// Checks the topics that match `filter`. `listed` has all that the source lists.
pub(super) async fn check_topics(
    shard: &Shard,
    client: &mut SourceClient,
    selection: &Selection,
    filter: Option<&Pattern>,
    listed: &SourceMetadata,
    account: &mut Account,
) -> Result<(), Rejection> {
    let excluded = pattern(&selection.exclude)?;
    let listed = BTreeSet::from_iter(listed.topics.keys().map(String::as_str));
    let mut probes = Probe::of_unlisted(&selection.topics, &listed);
    probes.retain(|it| {
        !excluded.matches(&it.name) && filter.is_none_or(|filter| filter.matches(&it.name))
    });
    if probes.is_empty() {
        return Ok(());
    }
    let names = probes.iter().map(|it| it.name.clone()).collect();
    let topics = client.metadata(shard, Some(names)).await?.topics;
    let is_denied = |name: &str| {
        let code = topics.get(name).map(|it| it.error_code);
        code == Some(ErrorCode::TopicAuthorizationFailed as i16)
    };
    record(Subject::Topics, "topic", &probes, &is_denied, account);
    Ok(())
}

/// Checks the groups that the pattern `selected` matches. `listed` has those that the source lists.
pub(super) async fn check_groups(
    shard: &Shard,
    client: &mut SourceClient,
    selected: &str,
    listed: &BTreeSet<&str>,
    account: &mut Account,
) -> Result<(), Rejection> {
    let probes = Probe::of_unlisted(selected, listed);
    if probes.is_empty() {
        return Ok(());
    }
    let mut groups = Vec::new();
    if client.supports::<DescribeGroupsRequest>(0) {
        // Any broker checks the permission before it looks for the group.
        let request = DescribeGroupsRequest {
            groups: probes.iter().map(|it| it.name.clone()).collect(),
            ..DescribeGroupsRequest::default()
        };
        groups = client.call_any(shard, request).await?.groups;
    }
    groups.retain(|it| it.error_code == ErrorCode::GroupAuthorizationFailed as i16);
    let is_denied = |name: &str| groups.iter().any(|it| it.group_id == name);
    record(Subject::Groups, "group", &probes, &is_denied, account);
    Ok(())
}

fn record(
    subject: Subject,
    noun: &str,
    probes: &[Probe],
    is_denied: &dyn Fn(&str) -> bool,
    account: &mut Account,
) {
    for probe in probes {
        let name = visible(&probe.name, 300);
        let (outcome, message) = match (&probe.expression, is_denied(&probe.name)) {
            (None, true) => (
                Outcome::Invisible,
                format!(
                    "{noun} `{name}` is not copied: the source's user may not describe it; allow Describe there"
                ),
            ),
            (None, false) => (
                Outcome::Warning,
                format!("the source has no {noun} `{name}`"),
            ),
            (Some(expression), true) => (
                Outcome::Warning,
                format!(
                    "the source's user may not describe every {noun} that matches `{}`; any that it cannot see is not copied",
                    visible(expression, 300)
                ),
            ),
            (Some(_), false) => continue,
        };
        account.record(subject, outcome, message);
    }
}
