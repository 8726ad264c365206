//! `millctl storage`: data directories and tiered storage.

mod moves;
mod restore;
mod status;

use clap::Subcommand;
use millrace_client::Client;

use super::exit::Failure;
use super::output::Output;

#[derive(Debug, Subcommand)]
pub(super) enum StorageCommand {
    /// Show the data directories, moves, object stores and upload backlogs of all brokers.
    Status,
    /// Move replicas to another data directory of their broker. They stay available.
    Move(moves::Move),
    #[command(flatten)]
    Restore(restore::RestoreCommand),
}

pub(super) async fn run(
    client: &Client,
    command: StorageCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        StorageCommand::Status => status::run(client, output).await,
        StorageCommand::Move(options) => moves::run(client, &options, output).await,
        StorageCommand::Restore(command) => restore::run(client, command, output).await,
    }
}
