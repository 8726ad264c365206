//! `millctl cluster describe`.

use millrace_client::Client;
use millrace_wire::{BrokerMode, BrokerStanding, ClusterDescription, PartitionCounts};
use serde::Serialize;

use super::super::connect::failure;
use super::super::exit::Failure;
use super::super::output::{Output, table};

#[derive(Serialize)]
struct ClusterSummary {
    cluster_id: String,
    controller: Option<u32>,
    term: u64,
    feature_level: u16,
    quorum: Vec<Member>,
    brokers: Vec<Broker>,
    partitions: Partitions,
}

#[derive(Serialize)]
struct Member {
    id: u32,
    votes: bool,
    lag: Option<u64>,
}

#[derive(Serialize)]
struct Broker {
    id: u32,
    state: &'static str,
    cordoned: bool,
    address: Option<String>,
    rack: Option<String>,
    shards: u8,
    epoch: u64,
    leaders: u32,
    replicas: u32,
}

#[derive(Serialize)]
pub(super) struct Partitions {
    total: u32,
    leaderless: u32,
    under_min_isr: u32,
    under_replicated: u32,
    reassigning: u32,
    not_preferred: u32,
}

impl From<PartitionCounts> for Partitions {
    fn from(counts: PartitionCounts) -> Self {
        Self {
            total: counts.total,
            leaderless: counts.leaderless,
            under_min_isr: counts.under_min_in_sync,
            under_replicated: counts.under_replicated,
            reassigning: counts.reassigning,
            not_preferred: counts.led_elsewhere,
        }
    }
}

pub(super) async fn run(client: &Client, output: &Output) -> Result<(), Failure> {
    let cluster = client.describe_cluster().await;
    let cluster = cluster.map_err(|error| failure(&error))?;
    output.result(&summarize(cluster), text)
}

fn summarize(cluster: ClusterDescription) -> ClusterSummary {
    let members = cluster.quorum.iter().map(|member| Member {
        id: member.broker.0,
        votes: member.votes,
        lag: member.lag,
    });
    ClusterSummary {
        cluster_id: cluster.cluster_id,
        controller: cluster.controller.map(|id| id.0),
        term: cluster.term,
        feature_level: cluster.feature_level,
        quorum: members.collect(),
        brokers: cluster.brokers.into_iter().map(broker).collect(),
        partitions: cluster.partitions.into(),
    }
}

fn broker(status: BrokerStanding) -> Broker {
    let address = status.info.address;
    Broker {
        id: status.info.id.0,
        state: state_name(status.mode),
        cordoned: status.cordoned,
        address: address.map(|(host, port)| format!("{host}:{port}")),
        rack: status.info.rack,
        shards: status.info.shards,
        epoch: status.epoch.0,
        leaders: status.leaders,
        replicas: status.replicas,
    }
}

/// Returns the display name of a broker's state.
fn state_name(mode: BrokerMode) -> &'static str {
    match mode {
        BrokerMode::Fenced => "fenced",
        BrokerMode::Active => "active",
        BrokerMode::ShuttingDown => "shutting down",
    }
}

fn text(d: &ClusterSummary) -> String {
    let none = || "none".to_owned();
    let heading = [
        "BROKER", "STATE", "ADDRESS", "RACK", "CORES", "LEADS", "HOLDS",
    ];
    let rows = d.brokers.iter().map(|broker| {
        let state = match broker.cordoned {
            true => format!("{}, cordoned", broker.state),
            false => broker.state.to_owned(),
        };
        vec![
            broker.id.to_string(),
            state,
            broker.address.clone().unwrap_or_else(none),
            broker.rack.clone().unwrap_or_else(none),
            broker.shards.to_string(),
            broker.leaders.to_string(),
            broker.replicas.to_string(),
        ]
    });
    let heading = heading.map(String::from).to_vec();
    let brokers = table(&std::iter::once(heading).chain(rows).collect::<Vec<_>>());
    let members = d.quorum.iter().map(|member| {
        let kind = if member.votes { "" } else { " (learner)" };
        match member.lag {
            Some(lag) if lag > 0 => format!("{}{kind}, {lag} behind", member.id),
            _ => format!("{}{kind}", member.id),
        }
    });
    let members: Vec<String> = members.collect();
    let p = &d.partitions;
    format!(
        "cluster     {}\ncontroller  {}, term {}\nvoters      {}\npartitions  {}: {} without a leader, {} below \
         min.insync.replicas, {} under-replicated, {} reassigning\n\n{brokers}",
        d.cluster_id,
        d.controller.map_or_else(none, |id| format!("broker {id}")),
        d.term,
        members.join("; "),
        p.total,
        p.leaderless,
        p.under_min_isr,
        p.under_replicated,
        p.reassigning,
    )
}
