//! `millctl group describe`: shows a group's offsets, lag and members.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use millrace_client::Client;
use millrace_wire::{DescribedGroup, DescribedMember, TopicPartitions};
use serde::Serialize;

use super::offsets::{self, TopicPartition};
use super::{number_or_dash, or_dash, table_with_headings};
use crate::cli::connect::failure;
use crate::cli::exit::Failure;
use crate::cli::output::Output;

#[derive(Debug, Args)]
pub(in crate::cli) struct Describe {
    /// The group.
    group: String,
    /// Show the members and their assignments.
    #[arg(long)]
    members: bool,
    /// Show offsets and lag by partition.
    #[arg(long)]
    offsets: bool,
    /// Show the state of the group.
    #[arg(long)]
    state: bool,
}

/// The full description. JSON output always includes all of it.
#[derive(Serialize)]
struct GroupReport {
    group: String,
    state: String,
    r#type: String,
    protocol: String,
    assignor: String,
    epoch: i32,
    target_epoch: Option<i32>,
    members: Vec<Member>,
    offsets: Vec<Row>,
}

#[derive(Serialize)]
struct Member {
    member: String,
    instance: Option<String>,
    rack: Option<String>,
    client_id: String,
    host: String,
    epoch: Option<i32>,
    current: Vec<TopicAssignment>,
    target: Vec<TopicAssignment>,
}

#[derive(Serialize)]
struct TopicAssignment {
    topic: String,
    partitions: Vec<u32>,
}

#[derive(Serialize)]
struct Row {
    topic: String,
    partition: u32,
    committed: Option<u64>,
    high_watermark: Option<u64>,
    lag: Option<u64>,
    member: Option<String>,
    host: Option<String>,
    client_id: Option<String>,
}

pub(super) async fn run(
    client: &Client,
    describe: &Describe,
    output: &Output,
) -> Result<(), Failure> {
    let group = client.describe_group(&describe.group).await;
    let group = group.map_err(|error| failure(&error))?;
    let offsets = match group.group_type == crate::cli::queue::SHARE {
        true => share_rows(client, &group.group).await?,
        false => rows(client, &group).await?,
    };
    let described = GroupReport::new(group, offsets);
    let should_show_all = !(describe.members || describe.offsets || describe.state);
    output.result(&described, |described| {
        let mut parts = Vec::new();
        if describe.state || should_show_all {
            parts.push(state(described));
        }
        if describe.members {
            parts.push(members(&described.members));
        }
        if (describe.offsets || should_show_all) && !described.offsets.is_empty() {
            parts.push(lags(&described.offsets));
        }
        parts.join("\n")
    })
}

/// Returns a row for each partition that has a committed offset or is assigned.
async fn rows(client: &Client, group: &DescribedGroup) -> Result<Vec<Row>, Failure> {
    let committed = offsets::committed(client, &group.group).await?;
    let partition_owners = owners(&group.members);
    let partitions: BTreeSet<&TopicPartition> =
        committed.keys().chain(partition_owners.keys()).collect();
    let topics =
        offsets::topics(client, partitions.iter().map(|(topic, _)| topic.as_str())).await?;
    let mut rows = Vec::with_capacity(partitions.len());
    for partition in partitions {
        let bounds = offsets::bounds(client, &topics, partition).await?;
        let committed = committed.get(partition).map(|offset| offset.0);
        let high_watermark = bounds.map(|bounds| bounds.high_watermark.0);
        let lag = high_watermark.zip(committed);
        let owner = partition_owners.get(partition);
        rows.push(Row {
            topic: partition.0.clone(),
            partition: partition.1,
            committed,
            high_watermark,
            lag: lag.map(|(end, committed)| end.saturating_sub(committed)),
            member: owner.map(|owner| owner.member.clone()),
            host: owner.map(|owner| owner.host.clone()),
            client_id: owner.map(|owner| owner.client_id.clone()),
        });
    }
    Ok(rows)
}

/// Maps each assigned partition to its member.
fn owners(members: &[DescribedMember]) -> BTreeMap<TopicPartition, &DescribedMember> {
    let assigned_partitions = |member: &DescribedMember| -> Vec<TopicPartition> {
        let of_topic = |topic: &TopicPartitions| -> Vec<TopicPartition> {
            let partitions = topic.partitions.iter();
            partitions.map(|&one| (topic.topic.clone(), one)).collect()
        };
        member.current.iter().flat_map(of_topic).collect()
    };
    members
        .iter()
        .flat_map(|member| {
            assigned_partitions(member)
                .into_iter()
                .map(move |partition| (partition, member))
        })
        .collect()
}

/// Returns the partitions of a share group, with the start offset as the committed offset.
async fn share_rows(client: &Client, group: &str) -> Result<Vec<Row>, Failure> {
    let partitions = client
        .describe_queue(group)
        .await
        .map_err(|error| failure(&error))?;
    let rows = partitions.into_iter().map(|it| {
        let offsets = it.offsets.ok();
        Row {
            topic: it.topic,
            partition: it.partition,
            committed: offsets.map(|it| it.start.0),
            high_watermark: offsets.map(|it| it.end.0),
            lag: offsets.map(|_| it.counts.lag()),
            member: None,
            host: None,
            client_id: None,
        }
    });
    Ok(rows.collect())
}

impl GroupReport {
    fn new(group: DescribedGroup, offsets: Vec<Row>) -> Self {
        let assigned = |topics: Vec<TopicPartitions>| {
            let topics = topics.into_iter();
            topics
                .map(|topic| TopicAssignment {
                    topic: topic.topic,
                    partitions: topic.partitions,
                })
                .collect()
        };
        let member = |member: DescribedMember| Member {
            member: member.member,
            instance: member.instance,
            rack: member.rack,
            client_id: member.client_id,
            host: member.host,
            epoch: member.epoch,
            current: assigned(member.current),
            target: assigned(member.target),
        };
        Self {
            group: group.group,
            state: group.state,
            r#type: group.group_type,
            protocol: group.protocol_type,
            assignor: group.assignor,
            epoch: group.epoch,
            target_epoch: group.target_epoch,
            members: group.members.into_iter().map(member).collect(),
            offsets,
        }
    }
}

fn state(group: &GroupReport) -> String {
    let epochs = match group.target_epoch {
        Some(target) => format!("{} (assignment {target})", group.epoch),
        None => group.epoch.to_string(),
    };
    format!(
        "group     {}\nstate     {}\ntype      {}\nassignor  {}\nepoch     {epochs}\nmembers   {}\n",
        group.group,
        group.state,
        group.r#type,
        or_dash(&group.assignor),
        group.members.len()
    )
}

fn members(members: &[Member]) -> String {
    let heading = [
        "MEMBER", "HOST", "CLIENT", "INSTANCE", "EPOCH", "READS", "TARGET",
    ];
    let rows = members.iter().map(|member| {
        vec![
            member.member.clone(),
            or_dash(&member.host).to_owned(),
            or_dash(&member.client_id).to_owned(),
            or_dash(member.instance.as_deref().unwrap_or_default()).to_owned(),
            number_or_dash(member.epoch),
            format_assignment(&member.current),
            format_assignment(&member.target),
        ]
    });
    table_with_headings(&heading, rows)
}

/// Formats an assignment as `orders:0,3 events:1`.
fn format_assignment(assigned: &[TopicAssignment]) -> String {
    let of_topic = |topic: &TopicAssignment| {
        let numbers: Vec<_> = topic.partitions.iter().map(ToString::to_string).collect();
        format!("{}:{}", topic.topic, numbers.join(","))
    };
    let topics: Vec<_> = assigned.iter().map(of_topic).collect();
    or_dash(&topics.join(" ")).to_owned()
}

fn lags(rows: &[Row]) -> String {
    let heading = [
        "TOPIC",
        "PARTITION",
        "COMMITTED",
        "HIGH WATERMARK",
        "LAG",
        "MEMBER",
        "HOST",
        "CLIENT",
    ];
    let text = |cell: &Option<String>| or_dash(cell.as_deref().unwrap_or_default()).to_owned();
    let rows = rows.iter().map(|row| {
        vec![
            row.topic.clone(),
            row.partition.to_string(),
            number_or_dash(row.committed),
            number_or_dash(row.high_watermark),
            number_or_dash(row.lag),
            text(&row.member),
            text(&row.host),
            text(&row.client_id),
        ]
    });
    table_with_headings(&heading, rows)
}
