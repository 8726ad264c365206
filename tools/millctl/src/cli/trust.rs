//! `millctl trust`: lists and forgets certificates that were trusted on first use.

use std::path::PathBuf;

use clap::Subcommand;
use millrace_client::{KnownBroker, KnownBrokers, broker_addresses};
use millrace_model::text::hex;
use serde::Serialize;

use super::connect::{failure, known_brokers_file};
use super::exit::Failure;
use super::output::{Output, note, table};

#[derive(Debug, Subcommand)]
pub(super) enum TrustCommand {
    /// List the brokers with pinned certificates.
    List,
    /// Forget the pinned certificates of brokers, for example after a reinstall. Each broker's next
    /// certificate is trusted.
    Forget {
        /// The brokers, as host:port. The default port is 9644.
        #[arg(value_name = "ADDRESS", required = true)]
        addresses: Vec<String>,
    },
}

pub(super) async fn run(command: &TrustCommand, output: &Output) -> Result<(), Failure> {
    let file = known_brokers_file()?;
    match command {
        TrustCommand::List => list(&KnownBrokers::in_file(file), output),
        TrustCommand::Forget { addresses } => forget(file, addresses, output).await,
    }
}

fn list(known_brokers: &KnownBrokers, output: &Output) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Row {
        broker: String,
        sha256: String,
    }

    let known_brokers = known_brokers.list().map_err(|error| failure(&error))?;
    let rows: Vec<Row> = known_brokers
        .into_iter()
        .map(|known_brokers| Row {
            broker: known_brokers.broker,
            sha256: hex(&known_brokers.fingerprint),
        })
        .collect();
    output.result(&rows, |rows| {
        let heading = ["BROKER", "SHA-256 OF ITS CERTIFICATE"].map(String::from);
        let cells = rows
            .iter()
            .map(|row| vec![row.broker.clone(), row.sha256.clone()]);
        table(
            &std::iter::once(heading.to_vec())
                .chain(cells)
                .collect::<Vec<_>>(),
        )
    })
}

async fn forget(file: PathBuf, addresses: &[String], output: &Output) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct ForgetResult {
        forgotten: usize,
    }

    // Match each address both as typed, in case the host no longer resolves, and as the client
    // stored it.
    let mut targets = addresses.to_vec();
    for address in addresses {
        if let Ok(resolved) = broker_addresses(address).await {
            targets.extend(resolved.iter().map(ToString::to_string));
        }
    }
    let known_brokers = KnownBrokers::in_file(&file);
    let forgotten = known_brokers
        .forget(&targets)
        .map_err(|error| failure(&error))?;
    if forgotten == 0 {
        return Err(Failure::not_found(format!(
            "no certificate of {} is saved in {}; `millctl trust list` shows the saved certificates",
            addresses.join(", "),
            file.display()
        )));
    }
    output.result(&ForgetResult { forgotten }, |_| {
        let plural = if forgotten == 1 { "" } else { "s" };
        format!("forgot {forgotten} certificate{plural}")
    })
}

/// A snapshot of the pinned certificates.
pub(super) struct Pins {
    file: Option<KnownBrokers>,
    before: Vec<KnownBroker>,
}

impl Pins {
    /// Reads the pins from the file. `None` means that trust on first use is not in effect.
    pub(super) fn load(file: Option<PathBuf>) -> Self {
        let file = file.map(KnownBrokers::in_file);
        let before = read(file.as_ref());
        Self { file, before }
    }

    /// Reports brokers whose certificates changed since the snapshot. These are the user's own
    /// local brokers, because the client rejects any other change.
    pub(super) fn report_changes(&self) {
        for now in read(self.file.as_ref()) {
            let is_changed = |before: &KnownBroker| {
                before.broker == now.broker && before.fingerprint != now.fingerprint
            };
            if self.before.iter().any(is_changed) {
                note(&format!(
                    "{} is your own broker on this machine; its new certificate is now trusted",
                    now.broker
                ));
            }
        }
    }
}

/// Ignores an unreadable file, which the client reports when it needs it.
fn read(file: Option<&KnownBrokers>) -> Vec<KnownBroker> {
    file.and_then(|file| file.list().ok()).unwrap_or_default()
}
