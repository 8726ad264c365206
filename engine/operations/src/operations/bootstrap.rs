//! Creates the first user of a cluster, and restores access when passwords are lost. Both use a
//! file containing `name:password`, which the broker reads at startup. Write access to these files
//! already implies control of the broker.
//!
//! | file | effect |
//! | --- | --- |
//! | the one named by `bootstrap.user.file` | the user is created if the cluster has no users |
//! | [`RESET_FILE`] in the data directory | the user is created or gets this password, and the file is removed |
//!
//! In both cases the user gets all permissions.

use std::fs;
use std::io;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use millrace_replication::Refusal;
use millrace_replication::cluster::CredentialChange;
use millrace_runtime::{blocking, sleep};
use millrace_security::Secret;
use millrace_security::credentials::{DEFAULT_ITERATIONS, RESET_FILE, for_every_mechanism};
use millrace_shard::shard::Shard;

use super::users::{self, Role};
use super::{Caller, logins};

/// Delay between attempts while the metadata cannot be changed.
const PAUSE: Duration = Duration::from_secs(1);

/// What to do with the user named in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UserAction {
    First,
    Reset,
}

/// Creates the users named in the files, once the broker has joined its cluster.
pub async fn make_users(shard: Rc<Shard>) {
    let config = shard.config();
    let reset = config.data_dir.join(RESET_FILE);
    let reset = reset.exists().then_some((reset, UserAction::Reset));
    let first = config.bootstrap_user.0.clone();
    let first = first.map(|file| (file, UserAction::First));
    if reset.is_none() && first.is_none() {
        return;
    }
    shard.joined().wait().await;
    for (file, wanted) in reset.into_iter().chain(first) {
        if wanted == UserAction::First && shard.metadata().cluster().users().len() > 0 {
            continue;
        }
        if let Err(why) = make_user(&shard, &file, wanted).await {
            // Never log the file's contents, even if they are malformed: they are secret.
            millrace_log::error!(file = %file.display(), why, "cannot create the bootstrap user");
        }
    }
}

async fn make_user(shard: &Shard, file: &Path, wanted: UserAction) -> Result<(), String> {
    let salts = [logins::nonce(), logins::nonce()];
    let [Ok(one), Ok(other)] = salts else {
        return Err("cannot obtain random bytes from the system".to_owned());
    };
    let path: PathBuf = file.into();
    let read = blocking(move || read(&path, [one, other])).await;
    let (name, passwords) = read.map_err(|error| error.to_string())?;
    while let Err(refusal) = put(shard, &name, &passwords, wanted).await {
        if !refusal.code.is_retriable() {
            return Err(refusal.message);
        }
        sleep(PAUSE).await;
    }
    millrace_log::info!(user = name, file = %file.display(), "created the bootstrap user with full permissions");
    match wanted {
        UserAction::First => Ok(()),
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
    let line = Secret::new(fs::read(file)?);
    let Some((name, password)) = line.name_and_password() else {
        let message = "it has no line with name:password";
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    };
    let rounds =
        NonZeroU32::new(DEFAULT_ITERATIONS).expect("the default iteration count is not zero");
    Ok((name, for_every_mechanism(&password, salts, rounds)))
}

async fn put(
    shard: &Shard,
    name: &str,
    passwords: &[CredentialChange],
    wanted: UserAction,
) -> Result<(), Refusal> {
    let caller = Caller::of_broker(shard.broker(), shard.audit());
    let passwords = passwords.to_vec();
    let (exists, has_users) = {
        let cluster = shard.metadata().cluster();
        let exists = !cluster.credentials(name).is_empty();
        (exists, cluster.users().len() > 0)
    };
    match (wanted, exists) {
        // Another broker created the first user in the meantime.
        (UserAction::First, _) if has_users => Ok(()),
        (UserAction::Reset, true) => users::restore(shard, &caller, name, passwords).await,
        _ => users::create(shard, &caller, name, Ok(passwords), Role::Administrator).await,
    }
}
