//! `millctl storage`: data directories and tiered storage.

mod restore;

use clap::Subcommand;
use millrace_client::Client;

use super::exit::Failure;
use super::output::Output;

#[derive(Debug, Subcommand)]
pub(super) enum StorageCommand {
    #[command(flatten)]
    Restore(restore::RestoreCommand),
}

pub(super) async fn run(
    client: &Client,
    command: StorageCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        StorageCommand::Restore(command) => restore::run(client, command, output).await,
    }
}
