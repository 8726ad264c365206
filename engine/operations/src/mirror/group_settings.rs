//! Copies the settings that groups have at the source. They decide what a share group delivers.
//!
//! **Invariant:** a copy removes no setting, and replaces none of a group that is in use here.

use std::collections::{BTreeMap, BTreeSet};

use millrace_console::mirror::{Account, Outcome, Subject};
use millrace_kafka::{
    DescribeConfigsRequest, DescribeConfigsResource, ListConfigResourcesRequest, ListGroupsRequest,
};
use millrace_latency::display::visible;
use millrace_model::ErrorCode;
use millrace_replication::Rejection;
use millrace_shard::shard::Shard;

use super::client::SourceClient;
use super::connection::check;
use super::peers::as_broker;
use super::source_groups::{Coordinator, is_share_group};
use crate::operations::{Intent, queue_admin};

/// The resource type of a group, and the `config_source` of its own settings.
const GROUP_RESOURCE_TYPE: i8 = 32;
const GROUP_CONFIG: i8 = 8;

/// The first ListGroups version with the types of groups. Earlier sources have no group settings.
const GROUP_TYPES_VERSION: i16 = 5;

/// Maximum groups per DescribeConfigs request.
const GROUPS_PER_REQUEST: usize = 200;

/// The own settings of each group that has some.
pub(super) type GroupSettings = BTreeMap<String, BTreeMap<String, String>>;

/// What happens to a setting that differs from the source's.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Copy,
    /// It is only reported, because the mirror is paused or promoted.
    Compare,
}

/// Reads the settings of the selected groups, and records those that the source does not show.
pub(super) async fn read(
    shard: &Shard,
    client: &mut SourceClient,
    coordinators: &[Coordinator],
    is_selected: &dyn Fn(&str) -> bool,
    account: &mut Account,
) -> Result<GroupSettings, Rejection> {
    let mut settings = GroupSettings::new();
    if !client.supports::<ListGroupsRequest>(GROUP_TYPES_VERSION) {
        return Ok(settings);
    }
    let listed = coordinators.iter().flat_map(|it| &it.groups);
    let share_groups = listed.clone().filter(|it| is_share_group(it));
    let share_groups = BTreeSet::from_iter(share_groups.map(|it| &*it.group_id));
    let configured = configured_groups(shard, client).await?;
    let is_exact = configured.is_some();
    let mut names = configured.unwrap_or_else(|| {
        // No setting applies to a group with the classic protocol.
        let groups = listed.filter(|it| !it.group_type.eq_ignore_ascii_case("classic"));
        groups.map(|it| it.group_id.clone()).collect()
    });
    names.retain(|it| is_selected(it));
    for names in names.chunks(GROUPS_PER_REQUEST) {
        let resource = |name: &String| DescribeConfigsResource {
            resource_type: GROUP_RESOURCE_TYPE,
            resource_name: name.clone(),
            configuration_keys: None,
        };
        let request = DescribeConfigsRequest {
            resources: names.iter().map(resource).collect(),
            ..DescribeConfigsRequest::default()
        };
        for result in client.call_any(shard, request).await?.results {
            let group = result.resource_name;
            match check(result.error_code, "DescribeConfigs", None) {
                Ok(()) => {
                    let entries = result.configs.into_iter();
                    let own = entries.filter(|it| it.config_source == GROUP_CONFIG);
                    let own = own.filter_map(|it| Some((it.name, it.value?)));
                    settings.insert(group, own.collect());
                }
                // Kafka 3.8 and 3.9 have types of groups, but no settings for them.
                Err(_) if result.error_code == ErrorCode::InvalidRequest as i16 => {}
                Err(error) => {
                    // Other groups have only timeouts and the like, if they have any setting.
                    let outcome = match is_exact || share_groups.contains(&*group) {
                        true => Outcome::Invisible,
                        false => Outcome::Warning,
                    };
                    let message = format!(
                        "the settings of group `{}` are not copied: {}; its user needs DescribeConfigs on the group",
                        visible(&group, 300),
                        error.message
                    );
                    account.record(Subject::GroupSettings, outcome, message);
                }
            }
        }
    }
    settings.retain(|_, it| !it.is_empty());
    Ok(settings)
}

/// Gives the local groups these settings, and records the outcome of each.
pub(super) async fn apply(
    shard: &Shard,
    settings: GroupSettings,
    mode: Mode,
    in_use: &BTreeSet<String>,
    account: &mut Account,
) {
    let caller = as_broker(shard);
    for (group, mut desired) in settings {
        let resource = queue_admin::settings(shard, &group);
        let (local, count) = (resource.overrides(), desired.len());
        let describe = |message: String| {
            format!(
                "group `{}`: {}",
                visible(&group, 300),
                visible(&message, 600)
            )
        };
        for name in local.keys().filter(|it| !desired.contains_key(*it)) {
            let message = describe(format!("{name} is set here, but not at the source"));
            account.record(Subject::GroupSettings, Outcome::Warning, message);
        }
        desired.retain(|name, value| local.get(name) != Some(&*value));
        let mut copied = count - desired.len();
        desired.retain(|name, value| {
            let (outcome, reason) = if local.contains_key(name) && in_use.contains(&group) {
                (
                    Outcome::Skipped,
                    "the group is in use here with another value",
                )
            } else if mode == Mode::Compare {
                (
                    Outcome::Missing,
                    "the mirror is paused or promoted; `millctl mirror sync --group` copies it",
                )
            } else {
                return true;
            };
            let message = format!("{name}={value} is not copied, because {reason}");
            account.record(Subject::GroupSettings, outcome, describe(message));
            false
        });
        let changes = Vec::from_iter(desired.into_iter().map(|(name, it)| (name, Some(it))));
        // Some settings are valid only together, and one that is invalid must not block the others.
        let together = resource.change(&caller, changes.clone(), Intent::Apply);
        let is_applied = changes.is_empty() || together.await.is_ok();
        for (name, value) in changes {
            let change = vec![(name.clone(), value.clone())];
            let result = match is_applied {
                true => Ok(()),
                false => resource.change(&caller, change, Intent::Apply).await,
            };
            let Err(error) = result else {
                copied += 1;
                continue;
            };
            let is_settled = local.contains_key(&name) || !resource.has_setting(&name);
            let (outcome, remedy) = match is_settled && error.code == ErrorCode::InvalidConfig {
                true => (Outcome::Skipped, ""),
                false => (Outcome::Missing, "; fix that, or set another value here"),
            };
            let (value, reason) = (value.unwrap_or_default(), error.message);
            let message = format!("{name}={value} is not copied ({reason}){remedy}");
            account.record(Subject::GroupSettings, outcome, describe(message));
        }
        account.count(Subject::GroupSettings, Outcome::Copied, copied);
    }
}

/// Returns the groups that have settings, including those that have never had a member, if the
/// source lists them. That takes Kafka 4.1, and DescribeConfigs on the cluster.
async fn configured_groups(
    shard: &Shard,
    client: &mut SourceClient,
) -> Result<Option<Vec<String>>, Rejection> {
    if !client.supports::<ListConfigResourcesRequest>(1) {
        return Ok(None);
    }
    let request = ListConfigResourcesRequest {
        resource_types: vec![GROUP_RESOURCE_TYPE],
    };
    let response = client.call_any(shard, request).await?;
    let names = response.config_resources.into_iter();
    Ok((response.error_code == 0).then(|| names.map(|it| it.resource_name).collect()))
}
