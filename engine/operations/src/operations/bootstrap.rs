//! Creates the first user of a cluster, and restores access when passwords are lost. Both use a
//! file containing `name:password`, which the broker reads at startup. Write access to these files
//! already implies control of the broker.
//!
//! | file | effect |
//! | --- | --- |
//! | the one named by `bootstrap.user.file` | the user is created if the cluster has no users |
//! | [`RESET_FILE`] in the data directory | the user is created or gets this password, and the file is removed |
//!
//! In both cases the user gets all permissions. A broker that needs the first file does not start if
//! the file is unusable, and serves no client until the user exists ([`super::is_secured`]).

use std::fs;
use std::io;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use millrace_config::config::Config;
use millrace_macros::boxed;
use millrace_replication::Rejection;
use millrace_replication::cluster::{Cluster, CredentialChange};
use millrace_runtime::{blocking, sleep};
use millrace_security::Secret;
use millrace_security::credentials::{DEFAULT_ITERATIONS, RESET_FILE, for_every_mechanism};
use millrace_shard::shard::Shard;

use super::users::{self, Role};
use super::{Caller, logins};

/// Delay between attempts while the metadata cannot be changed.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// Delay between attempts after any other failure to create the first user.
const LONG_RETRY_BACKOFF: Duration = Duration::from_secs(10);

/// The file of `bootstrap.user.file` is unusable. The message never contains its contents.
#[derive(Debug, thiserror::Error)]
#[error("bootstrap.user.file={}: {source}", file.display())]
pub struct BootstrapError {
    file: PathBuf,
    source: io::Error,
}

/// What to do with the user named in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UserAction {
    CreateFirst,
    Reset,
}

/// Checks `bootstrap.user.file` at startup.
///
/// # Errors
/// The file is unusable, and the stored metadata has no user. Once a user exists, the file may be
/// removed.
#[boxed]
pub async fn check(config: &Config, cluster: &Cluster) -> Result<(), BootstrapError> {
    let Some(file) = config.bootstrap_user.0.clone() else {
        return Ok(());
    };
    let path = file.clone();
    let Err(source) = blocking(move || read_user(&path)).await else {
        return Ok(());
    };
    let error = BootstrapError { file, source };
    if cluster.users().len() == 0 {
        return Err(error);
    }
    millrace_log::warn!(%error, "the bootstrap user file is ignored because the cluster has users");
    Ok(())
}

/// Creates the users named in the files, once the broker has joined its cluster.
#[boxed]
pub async fn create_users(shard: Rc<Shard>) {
    let config = shard.config();
    let reset = config.data_dir.join(RESET_FILE);
    let reset = reset.exists().then_some((reset, UserAction::Reset));
    let first = config.bootstrap_user.0.clone();
    let first = first.map(|file| (file, UserAction::CreateFirst));
    if reset.is_none() && first.is_none() {
        return;
    }
    shard.joined().wait().await;
    for (file, action) in reset.into_iter().chain(first) {
        while action == UserAction::Reset || !shard.access().setup().has_users {
            let Err(reason) = create_user(&shard, &file, action).await else {
                break;
            };
            // Never log the file's contents, even if they are malformed: they are secret.
            millrace_log::error!(file = %file.display(), why = reason, "cannot create the bootstrap user");
            if action == UserAction::Reset {
                break;
            }
            sleep(LONG_RETRY_BACKOFF).await;
        }
    }
}

async fn create_user(shard: &Shard, file: &Path, action: UserAction) -> Result<(), String> {
    let salts = [logins::nonce(), logins::nonce()];
    let [Ok(salt), Ok(other)] = salts else {
        return Err("cannot obtain random bytes from the system".to_owned());
    };
    let path: PathBuf = file.into();
    let read = blocking(move || read(&path, [salt, other])).await;
    let (name, passwords) = read.map_err(|error| error.to_string())?;
    while let Err(rejection) = store_user(shard, &name, &passwords, action).await {
        if !rejection.code.is_retriable() {
            return Err(rejection.message);
        }
        sleep(RETRY_BACKOFF).await;
    }
    millrace_log::info!(user = name, file = %file.display(), "created the bootstrap user with full permissions");
    match action {
        UserAction::CreateFirst => Ok(()),
        // Remove the file, or the next start would undo a later password change.
        UserAction::Reset => {
            fs::remove_file(file).map_err(|error| format!("it cannot be removed: {error}"))
        }
    }
}

/// Reads a file and derives the stored credentials. Runs on a blocking thread.
fn read(
    file: &Path,
    salts: [[u8; logins::SALT_LEN]; 2],
) -> io::Result<(String, Vec<CredentialChange>)> {
    let (name, password) = read_user(file)?;
    if let [b' ' | b'\t', ..] | [.., b' ' | b'\t'] | [b'"', .., b'"'] | [b'\'', .., b'\''] =
        password.expose()
    {
        millrace_log::warn!(file = %file.display(), "the spaces or quotes around the password are part of the password");
    }
    let iterations =
        NonZeroU32::new(DEFAULT_ITERATIONS).expect("the default iteration count is not zero");
    Ok((name, for_every_mechanism(&password, salts, iterations)))
}

/// Reads the name and the password. Runs on a blocking thread.
fn read_user(file: &Path) -> io::Result<(String, Secret)> {
    let line = Secret::new(fs::read(file)?);
    line.name_and_password().ok_or_else(|| {
        let message = "the file must contain one line of the form name:password, in UTF-8";
        io::Error::new(io::ErrorKind::InvalidData, message)
    })
}

async fn store_user(
    shard: &Shard,
    name: &str,
    passwords: &[CredentialChange],
    action: UserAction,
) -> Result<(), Rejection> {
    let caller = Caller::of_broker(shard.broker(), shard.audit());
    let passwords = passwords.to_vec();
    let (exists, has_users) = {
        let cluster = shard.metadata().cluster();
        let exists = !cluster.credentials(name).is_empty();
        (exists, cluster.users().len() > 0)
    };
    match (action, exists) {
        // Another broker created the first user in the meantime.
        (UserAction::CreateFirst, _) if has_users => Ok(()),
        (UserAction::Reset, true) => users::restore(shard, &caller, name, passwords).await,
        _ => users::create(shard, &caller, name, Ok(passwords), Role::Administrator).await,
    }
}
