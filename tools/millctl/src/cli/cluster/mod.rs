//! `millctl cluster`: inspects a cluster, manages its brokers and replicas, and runs local
//! clusters.

mod addresses;
mod balance;
mod change;
mod copies;
mod describe;
mod down;
mod health;
mod replicate;
mod up;
mod verify;
mod voters;

use clap::Subcommand;
use millrace_client::Client;
use millrace_model::BrokerId;

use super::connect::BrokerOptions;
use super::exit::Failure;
use super::output::Output;

#[derive(Debug, Subcommand)]
pub(super) enum ClusterCommand {
    #[command(flatten)]
    Local(LocalCommand),
    /// Show the brokers, the metadata quorum and a summary of the partitions.
    Describe,
    /// Check that all brokers and partitions are healthy. Exits with an error if not.
    ///
    /// Warnings, such as for partitions with a single replica, do not affect the exit code.
    Health,
    /// Read and validate all stored records now, and repair damage from other replicas.
    ///
    /// Exits with code 6 if damage remains or records are lost.
    Verify,
    /// Make a stopped broker the only voter, after the metadata quorum was lost for good.
    ///
    /// Without --yes, only reports what may be lost. If the broker has no metadata either, its
    /// topics are recovered from its logs.
    Recover(super::offline::recover::Options),
    /// Drain a broker by moving all its replicas to other brokers.
    Decommission(change::Decommission),
    /// Undo a decommission.
    Recommission {
        /// The broker's id.
        #[arg(value_name = "BROKER")]
        id: u32,
    },
    /// Unregister a broker that is drained and stopped.
    Unregister {
        /// The broker's id.
        #[arg(value_name = "BROKER")]
        id: u32,
    },
    /// Show the voters and learners of the metadata quorum, as seen by its leader.
    Voters,
    /// Make a broker a voter of the metadata quorum.
    ///
    /// The cluster maintains an odd number of voters automatically. Use this command to choose them
    /// yourself.
    AddVoter {
        /// The broker's id.
        #[arg(value_name = "BROKER")]
        id: u32,
    },
    /// Remove a voter from the metadata quorum. Another broker replaces it if one is available.
    RemoveVoter {
        /// The broker's id.
        #[arg(value_name = "BROKER")]
        id: u32,
    },
    /// Show the load of the brokers and the moves that the balancer plans, with reasons and bytes.
    Balance,
    /// Keep the balancer from moving a topic. A manual assignment also does this.
    Pin {
        /// The topic.
        topic: String,
    },
    /// Let the balancer move a topic again.
    Unpin {
        /// The topic.
        topic: String,
    },
    /// Move a partition to other brokers, and pin its topic.
    Reassign(change::Reassign),
    /// Raise or set the replication factor of some or all topics, and wait for the new replicas.
    ///
    /// New replicas are spread across racks and brokers. The command can be interrupted and run
    /// again.
    Replicate(replicate::Replicate),
    /// Elect the preferred leaders of a topic's partitions. The cluster also does this
    /// automatically.
    ElectPreferred {
        /// The topic.
        topic: String,
    },
}

/// Commands that need no connection to a broker.
#[derive(Debug, Subcommand)]
pub(super) enum LocalCommand {
    /// Start a local cluster for testing, with its certificates, directories, ports and processes.
    ///
    /// The cluster runs until Ctrl-C. Running `up` again with the same --dir restarts the same
    /// brokers.
    Up(up::Up),
    /// Stop a cluster that was started with `up --detach`.
    Down(down::Down),
}

pub(super) async fn run_local(command: &LocalCommand, output: &Output) -> Result<(), Failure> {
    match command {
        LocalCommand::Up(up) => up::run(up, output).await,
        LocalCommand::Down(down) => down::run(down, output).await,
    }
}

pub(super) async fn run(
    client: &Client,
    options: &BrokerOptions,
    command: ClusterCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        ClusterCommand::Local(_) | ClusterCommand::Recover(_) => unreachable!("needs no broker"),
        ClusterCommand::Verify => verify::run(client, output).await,
        ClusterCommand::Describe => describe::run(client, output).await,
        ClusterCommand::Health => health::run(client, options, output).await,
        ClusterCommand::Decommission(decommission) => {
            change::decommission(client, decommission, output).await
        }
        ClusterCommand::Recommission { id } => {
            change::recommission(client, BrokerId(id), output).await
        }
        ClusterCommand::Unregister { id } => change::unregister(client, BrokerId(id), output).await,
        ClusterCommand::Voters => voters::list(client, output).await,
        ClusterCommand::AddVoter { id } => voters::add(client, BrokerId(id), output).await,
        ClusterCommand::RemoveVoter { id } => voters::remove(client, BrokerId(id), output).await,
        ClusterCommand::Balance => balance::preview(client, output).await,
        ClusterCommand::Pin { topic } => balance::pin(client, topic, true, output).await,
        ClusterCommand::Unpin { topic } => balance::pin(client, topic, false, output).await,
        ClusterCommand::Reassign(reassign) => change::reassign(client, reassign, output).await,
        ClusterCommand::Replicate(options) => replicate::run(client, &options, output).await,
        ClusterCommand::ElectPreferred { topic } => {
            change::elect_preferred(client, topic, output).await
        }
    }
}

/// Formats broker ids as Kafka's tools do.
pub(super) fn format_ids(ids: &[u32]) -> String {
    let ids: Vec<String> = ids.iter().map(u32::to_string).collect();
    ids.join(",")
}
