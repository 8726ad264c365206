//! `millctl user`: manages users and their passwords.
//!
//! The cluster receives only a verifier, never the password. A generated password is printed once
//! or written to a file.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _};
use std::num::NonZeroU32;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use console::Term;
use millrace_client::{AccessAsk, Client, ClientError, RuleFilter, StoredPassword};
use millrace_replication::cluster::{Acl, Operation, ResourceType, ScramMechanism};
use millrace_security::Secret;
use millrace_security::credentials::{
    DEFAULT_ITERATIONS, RESET_FILE, SALT_LEN, for_every_mechanism,
};
use millrace_security::native::passwords_to_wire;
use serde::Serialize;

use super::connect::failure;
use super::exit::{Exit, Failure};
use super::output::{Output, note, table};

/// Random bytes in a generated password. 160 bits cannot be brute-forced, however fast the hash is.
const PASSWORD_LEN: usize = 20;

/// The alphabet of generated passwords: five bits per character, with no look-alikes.
const ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

/// The lock file that a running broker holds in its data directory.
const LOCK: &str = "lock";

/// The file name that selects standard input.
const STDIN: &str = "-";

#[derive(Debug, Subcommand)]
pub(super) enum UserCommand {
    /// Create a user. The first user has all permissions, and clients must log in from then on.
    Create {
        /// The user name.
        name: String,
        /// Grant the user all permissions.
        #[arg(long)]
        admin: bool,
        #[command(flatten)]
        password: PasswordOptions,
    },
    /// List the users who have a password.
    #[command(alias = "ls")]
    List,
    /// Delete a user and close the user's connections.
    #[command(alias = "rm")]
    Delete {
        /// The user name.
        name: String,
    },
    /// Change a user's password. The change applies to new connections.
    Password {
        /// The user name.
        name: String,
        #[command(flatten)]
        password: PasswordOptions,
    },
    /// Recover access to a cluster whose passwords are lost.
    ///
    /// Sets the user's password and grants all permissions when the broker next starts.
    Reset {
        /// The user name. The user does not have to exist yet.
        name: String,
        /// The data directory of a stopped broker.
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        #[command(flatten)]
        password: PasswordOptions,
    },
}

/// Options for reading and saving a password.
#[derive(Debug, Args)]
pub(super) struct PasswordOptions {
    /// Read the password from the first line of this file, or from standard input with -. By
    /// default, a password is generated.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Write name:password to this new file instead of printing the password. The file is readable
    /// only by you and can be passed to --credentials.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
}

pub(super) async fn run(
    client: &Client,
    command: UserCommand,
    output: &Output,
) -> Result<(), Failure> {
    match command {
        UserCommand::Create {
            name,
            admin,
            password,
        } => {
            let new = NewPassword::new(&name, &password)?;
            let is_first = client.users().await.is_ok_and(|users| users.is_empty());
            let created = client.create_user(&name, new.verifiers()?, admin).await;
            new.output_password(created, output)?;
            print_consequences(client, &name, is_first).await;
            Ok(())
        }
        UserCommand::List => list(client, output).await,
        UserCommand::Delete { name } => delete(client, &name, output).await,
        UserCommand::Password { name, password } => {
            let new = NewPassword::new(&name, &password)?;
            let changed = client.change_password(&name, new.verifiers()?).await;
            new.output_password(changed, output)
        }
        UserCommand::Reset { .. } => unreachable!("needs no broker"),
    }
}

/// Prints a note if the new user makes logins required, or if logins are not enforced.
async fn print_consequences(client: &Client, name: &str, is_first: bool) {
    let request = AccessAsk::Explain {
        principal: format!("User:{name}"),
        address: None,
        operation: Operation::Describe.number(),
        resource: ResourceType::Cluster.number(),
        name: Acl::CLUSTER.to_owned(),
    };
    // The note is optional; the user has been created even if this request fails.
    match client.explain_access(request).await {
        Ok(decision) if !decision.rules_hold => {
            note("ACLs are not enforced on this broker, so every admitted client has full access");
        }
        Ok(decision) if is_first && decision.is_allowed => note(
            "created the cluster's first user, with full access; clients must now authenticate, \
             unless security = optional",
        ),
        _ => {}
    }
}

async fn list(client: &Client, output: &Output) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Row {
        name: String,
        mechanisms: Vec<&'static str>,
        super_user: bool,
    }

    let users = client.users().await.map_err(|error| failure(&error))?;
    let mechanism = |number: i8| match ScramMechanism::from_code(number) {
        Some(ScramMechanism::Sha256) => "SCRAM-SHA-256",
        Some(ScramMechanism::Sha512) => "SCRAM-SHA-512",
        None => "another",
    };
    let rows = users.into_iter().map(|user| Row {
        name: user.name,
        mechanisms: user.mechanisms.into_iter().map(mechanism).collect(),
        super_user: user.is_super_user,
    });
    output.result(&rows.collect::<Vec<_>>(), |rows| {
        let heading = ["NAME", "MECHANISMS", "SUPER USER"].map(String::from);
        let cells = rows.iter().map(|row| {
            let is_super = if row.super_user { "yes" } else { "no" };
            vec![
                row.name.clone(),
                row.mechanisms.join(", "),
                is_super.to_owned(),
            ]
        });
        table(
            &std::iter::once(heading.into())
                .chain(cells)
                .collect::<Vec<_>>(),
        )
    })
}

async fn delete(client: &Client, name: &str, output: &Output) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct DeletedUser<'a> {
        deleted: &'a str,
    }

    let deleted = client.delete_user(name).await;
    deleted.map_err(|error| failure(&error))?;
    let rules = client.access_rules(RuleFilter {
        principal: Some(format!("User:{name}")),
        ..RuleFilter::default()
    });
    if rules.await.is_ok_and(|rules| !rules.is_empty()) {
        let name = super::acl::shell_quote(name);
        note(&format!(
            "the ACLs of this user remain; remove them with `millctl acl remove {name} --all`"
        ));
    }
    output.result(&DeletedUser { deleted: name }, |_| {
        format!("deleted {name}")
    })
}

/// Writes a password reset file for the next broker that starts on a data directory.
pub(super) fn reset(
    name: &str,
    data_dir: &Path,
    options: &PasswordOptions,
    output: &Output,
) -> Result<(), Failure> {
    let _lock = lock(data_dir)?;
    if let Some(path) = super::offline::directories::metadata_directory(data_dir) {
        let text = format!(
            "the users are stored in {}; name that directory",
            path.display()
        );
        return Err(Failure::usage(text));
    }
    let new = NewPassword::new(name, options)?;
    let file = data_dir.join(RESET_FILE);
    let written = write_private(&file, data_dir, &new.line());
    written.map_err(|error| {
        let text = format!("cannot write {}: {error}", file.display());
        Failure::new(Exit::Other, text)
    })?;
    new.output_password(Ok(()), output)?;
    note("the reset takes effect when the broker starts");
    Ok(())
}

/// Prevents a broker from starting on the directory until the returned file is dropped.
fn lock(data_dir: &Path) -> Result<File, Failure> {
    let lock = File::open(data_dir.join(LOCK)).map_err(|error| {
        let text = format!(
            "{} is not a broker's data directory: {error}",
            data_dir.display()
        );
        Failure::not_found(text)
    })?;
    match lock.try_lock_shared() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(Failure::new(
            Exit::Other,
            format!(
                "a broker is running on {}; stop it first",
                data_dir.display()
            ),
        )),
        Err(TryLockError::Error(error)) => Err(Failure::new(
            Exit::Other,
            format!("cannot lock {}: {error}", data_dir.display()),
        )),
    }
}

/// Writes a file that only the directory's owner can read.
fn write_private(file: &Path, data_dir: &Path, line: &Secret) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut written = private_file(file)?;
    let owner = fs::metadata(data_dir)?;
    if owner.uid() != written.metadata()?.uid() {
        fchown(&written, Some(owner.uid()), Some(owner.gid()))?;
    }
    written.write_all(line.expose())?;
    written.sync_all()
}

fn private_file(file: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600).open(file)
}

/// A new password that has not been given to the user yet.
struct NewPassword<'a> {
    name: &'a str,
    password: Secret,
    is_generated: bool,
    /// Created before the user, so that a failure to create the file cannot lose the password.
    file: Option<(&'a Path, File)>,
}

impl<'a> NewPassword<'a> {
    fn new(name: &'a str, options: &'a PasswordOptions) -> Result<Self, Failure> {
        if name.contains([':', '\n']) {
            let text = "a user name must not contain a colon or a line break, because credential files \
                 and HTTP use name:password";
            return Err(Failure::usage(text));
        }
        let password = match &options.password_file {
            Some(file) => read_password(file)?,
            None => generate_password().map_err(|error| no_random_bytes(&error))?,
        };
        let file = options.save.as_deref().map(|path| {
            let file = private_file(path).map_err(|error| {
                let text = format!("cannot create {}: {error}", path.display());
                Failure::new(Exit::Other, text)
            })?;
            Ok((path, file))
        });
        Ok(Self {
            name,
            password,
            is_generated: options.password_file.is_none(),
            file: file.transpose()?,
        })
    }

    /// Returns the verifiers to send to the cluster.
    fn verifiers(&self) -> Result<Vec<StoredPassword>, Failure> {
        let salts = [(); 2].map(|()| random::<SALT_LEN>());
        let [Ok(first), Ok(other)] = salts else {
            return Err(no_random_bytes(&io::ErrorKind::Other.into()));
        };
        let iterations =
            NonZeroU32::new(DEFAULT_ITERATIONS).expect("the default iteration count is not zero");
        let changes = for_every_mechanism(&self.password, [first, other], iterations);
        Ok(passwords_to_wire(changes))
    }

    /// Returns the `name:password` line.
    fn line(&self) -> Secret {
        Secret::new([self.name.as_bytes(), b":", self.password.expose(), b"\n"].concat())
    }

    /// Saves or prints the password once the change has succeeded. A password that the user
    /// supplied is never printed.
    fn output_password(
        self,
        result: Result<(), ClientError>,
        output: &Output,
    ) -> Result<(), Failure> {
        #[derive(Serialize)]
        struct PasswordReport<'a> {
            user: &'a str,
            #[serde(skip_serializing_if = "Option::is_none")]
            password: Option<&'a str>,
        }

        let line = self.line();
        let is_printed = self.is_generated && self.file.is_none();
        if let Some((path, mut file)) = self.file {
            if let Err(error) = result {
                // Remove the empty file.
                let _ = fs::remove_file(path);
                return Err(failure(&error));
            }
            let written = file.write_all(line.expose());
            written.map_err(|error| {
                let text = format!("cannot write {}: {error}", path.display());
                Failure::new(Exit::Other, text)
            })?;
        } else {
            result.map_err(|error| failure(&error))?;
        }
        let password = str::from_utf8(self.password.expose()).ok();
        let report = PasswordReport {
            user: self.name,
            password: password.filter(|_| is_printed),
        };
        output.result(&report, |report| {
            report.password.map_or_else(String::new, str::to_owned)
        })
    }
}

fn read_password(file: &Path) -> Result<Secret, Failure> {
    let unreadable = |error: io::Error| {
        let text = format!("cannot read {}: {error}", file.display());
        Failure::new(Exit::Other, text)
    };
    let mut line = String::new();
    if file.as_os_str() != STDIN {
        let file = File::open(file).map_err(unreadable)?;
        io::BufReader::new(file)
            .read_line(&mut line)
            .map_err(unreadable)?;
    } else if io::stdin().is_terminal() {
        note("password (not echoed):");
        line = Term::stderr().read_secure_line().map_err(unreadable)?;
    } else {
        io::stdin()
            .lock()
            .read_line(&mut line)
            .map_err(unreadable)?;
    }
    line.truncate(line.trim_end_matches(['\r', '\n']).len());
    match line.is_empty() {
        false => Ok(Secret::from(line)),
        true => Err(Failure::usage(
            "the first line is empty; the password must not be empty",
        )),
    }
}

fn generate_password() -> io::Result<Secret> {
    let random_bytes = random::<PASSWORD_LEN>()?;
    let bits = random_bytes
        .iter()
        .flat_map(|byte| (0..8).rev().map(move |at| byte >> at & 1));
    let bits: Vec<u8> = bits.collect();
    let letter = |bits: &[u8]| {
        let number = bits
            .iter()
            .fold(0, |number, bit| number << 1 | usize::from(*bit));
        ALPHABET[number]
    };
    Ok(Secret::new(bits.chunks(5).map(letter).collect()))
}

fn random<const LEN: usize>() -> io::Result<[u8; LEN]> {
    let mut bytes = [0; LEN];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn no_random_bytes(error: &io::Error) -> Failure {
    Failure::new(
        Exit::Other,
        format!("cannot get random bytes from the system: {error}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_passwords_are_unique_and_have_160_bits() {
        let [first, other] = [(); 2].map(|()| generate_password().unwrap());
        assert_eq!(first.expose().len(), 32);
        assert!(
            first
                .expose()
                .iter()
                .all(|letter| ALPHABET.contains(letter))
        );
        assert_ne!(first, other);
    }
}
