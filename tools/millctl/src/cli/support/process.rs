//! Collects diagnostics from a local broker process. To get its effective settings, this runs the
//! broker's executable with the same arguments, environment and working directory.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use crate::cluster::process::find_installed;

/// Timeout for a local program.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);

/// Interval for checking whether a program has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Bytes taken from the end of a log: a few hours of verbose logging.
const LOG_LEN: u64 = 8 << 20;

/// A process's standard error, to which a broker logs.
const LOG_DESCRIPTOR: &str = "fd/2";

/// Words that mark a setting's value as secret.
const SECRETS: [&str; 5] = ["password", "passphrase", "secret", "token", "credential"];

/// A file's name, and its content or the reason it is missing.
type ArchiveEntry = (&'static str, Result<Vec<u8>, String>);

/// Collects the files for a running broker.
pub(super) fn collect_from_process(id: u32) -> Vec<ArchiveEntry> {
    let process = PathBuf::from(format!("/proc/{id}"));
    let proc_files = ["limits", "status"].map(|name| fs::read(process.join(name)));
    let proc_files = proc_files.into_iter().collect::<Result<Vec<_>, _>>();
    vec![
        (
            "settings.txt",
            settings(|| command_of(&process), &["config"]),
        ),
        (
            "tune.txt",
            settings(|| command_of(&process), &["tune", "--check"]),
        ),
        (
            "process.txt",
            proc_files
                .map(|parts| parts.concat())
                .map_err(|error| error.to_string()),
        ),
        ("broker.log", read_log(&process)),
    ]
}

/// Collects the files when no local broker is found, including the settings that a new broker would
/// start with.
pub(super) fn without_process() -> Vec<ArchiveEntry> {
    let installed = || {
        let program = find_installed().map_err(|error| error.to_string())?;
        Ok((Command::new(program), Vec::new()))
    };
    let no_log =
        "no local broker process of this user has that address; specify the log file with --log";
    vec![
        (
            "settings-of-a-new-broker.txt",
            settings(installed, &["config"]),
        ),
        ("tune.txt", settings(installed, &["tune", "--check"])),
        ("broker.log", Err(no_log.to_owned())),
    ]
}

/// Runs a subcommand of the broker's executable with the broker's arguments, and returns its output
/// without secrets.
fn settings(
    command: impl Fn() -> Result<(Command, Vec<OsString>), String>,
    subcommand: &[&str],
) -> Result<Vec<u8>, String> {
    let (mut command, arguments) = command()?;
    let stdout = output_of(command.args(subcommand).args(arguments), COMMAND_TIMEOUT)?;
    Ok(without_secrets(&String::from_utf8_lossy(&stdout)).into_bytes())
}

/// Returns a command for a process's executable, with its directory and environment, and the
/// process's setting arguments.
fn command_of(process: &Path) -> Result<(Command, Vec<OsString>), String> {
    let read = |name: &str| -> Result<Vec<OsString>, String> {
        let bytes = fs::read(process.join(name)).map_err(|error| error.to_string())?;
        let texts = bytes
            .split(|byte| *byte == 0)
            .filter(|text| !text.is_empty());
        Ok(texts
            .map(|text| OsString::from_vec(text.to_vec()))
            .collect())
    };
    let arguments = read("cmdline")?.into_iter().skip(1);
    let arguments = arguments.filter(|argument| argument != "serve").collect();
    let mut command = Command::new(process.join("exe"));
    command.env_clear().current_dir(process.join("cwd"));
    for variable in read("environ")? {
        let bytes = variable.into_vec();
        if let Some(at) = bytes.iter().position(|byte| *byte == b'=') {
            let (name, value) = (bytes[..at].to_vec(), bytes[at + 1..].to_vec());
            command.env(OsString::from_vec(name), OsString::from_vec(value));
        }
    }
    Ok((command, arguments))
}

fn read_log(process: &Path) -> Result<Vec<u8>, String> {
    let target = fs::read_link(process.join(LOG_DESCRIPTOR)).map_err(|error| error.to_string())?;
    match target.is_file() {
        true => read_tail(&target),
        false => Err(format!(
            "the log is written to {}; try `journalctl`, and pass a file with --log",
            target.display()
        )),
    }
}

/// Returns the tail of a log, starting at a line boundary.
pub(super) fn read_tail(log: &Path) -> Result<Vec<u8>, String> {
    let read = || {
        let mut file = File::open(log)?;
        let skipped = file.metadata()?.len().saturating_sub(LOG_LEN);
        file.seek(SeekFrom::Start(skipped))?;
        let mut tail = Vec::new();
        file.take(LOG_LEN).read_to_end(&mut tail)?;
        if skipped > 0 {
            let first = memchr::memchr(b'\n', &tail).map_or(0, |at| at + 1);
            tail.drain(..first);
        }
        Ok(tail)
    };
    read().map_err(|error: std::io::Error| format!("{}: {error}", log.display()))
}

fn without_secrets(settings: &str) -> String {
    let line = |line: &str| match line.split_once('=') {
        Some((name, _)) if is_secret(name) => format!("{}= (left out)\n", name),
        _ => format!("{line}\n"),
    };
    settings.lines().map(line).collect()
}

fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    !name.trim_start().starts_with('#') && SECRETS.iter().any(|word| name.contains(word))
}

/// Runs a program and returns its standard output. If it fails without output, the error is its
/// standard error. A program that times out is killed.
pub(super) fn output_of(command: &mut Command, timeout: Duration) -> Result<Vec<u8>, String> {
    let program = command.get_program().to_owned();
    let started = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut child = started.map_err(|error| spawn_error(&program, &error))?;
    let stdout = collect(child.stdout.take());
    let stderr = collect(child.stderr.take());
    let started_at = Instant::now();
    let status = loop {
        match child.try_wait().map_err(|error| error.to_string())? {
            Some(status) => break Some(status),
            None if started_at.elapsed() > timeout => {
                // The program may have exited in the meantime.
                let _ = child.kill();
                let _ = child.wait();
                break None;
            }
            None => thread::sleep(POLL_INTERVAL),
        }
    };
    let join = |thread: thread::JoinHandle<Vec<u8>>| thread.join().unwrap_or_default();
    let (stdout, stderr) = (join(stdout), join(stderr));
    match status {
        None => Err(format!("timed out after {timeout:?}")),
        Some(status) if status.success() || !stdout.is_empty() => Ok(stdout),
        Some(status) => {
            let stderr = String::from_utf8_lossy(&stderr);
            let stderr = stderr.trim().trim_start_matches("error: ");
            Err(if stderr.is_empty() {
                status.to_string()
            } else {
                stderr.to_owned()
            })
        }
    }
}

fn spawn_error(program: &OsStr, error: &std::io::Error) -> String {
    format!("cannot start {}: {error}", program.display())
}

fn collect(pipe: Option<impl Read + Send + 'static>) -> thread::JoinHandle<Vec<u8>> {
    thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            // Keep any output that was read before an error.
            let _ = pipe.read_to_end(&mut bytes);
        }
        bytes
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_output_is_captured_and_a_hung_program_is_killed() {
        let shell =
            |script: &str, timeout| output_of(Command::new("sh").args(["-c", script]), timeout);
        let long = Duration::from_secs(60);
        assert_eq!(shell("echo yes; exit 1", long), Ok(b"yes\n".to_vec()));
        assert_eq!(
            shell("echo error: no >&2; exit 4", long),
            Err("no".to_owned())
        );
        let hung = shell("exec sleep 600", Duration::from_millis(20));
        assert!(hung.is_err_and(|reason| reason.contains("timed out")));
    }

    #[test]
    fn secrets_are_redacted() {
        let settings =
            "quic = \"x\" # default\ntls.key.password = \"hush\" # file\n# a token = b\n";
        let expected = "quic = \"x\" # default\ntls.key.password = (left out)\n# a token = b\n";
        assert_eq!(without_secrets(settings), expected);
    }
}
