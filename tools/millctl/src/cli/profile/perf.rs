//! Runs `perf`, and explains its failures.

use std::fs::File;
use std::io::{self, BufReader, Seek as _};
use std::process::{Command, Stdio};

use super::Profile;
use super::stacks::Stacks;
use crate::cli::exit::{Exit, Failure};

const INSTALL_HINT: &str =
    "install linux-perf (Debian), linux-tools-$(uname -r) (Ubuntu) or perf (Red Hat)";

const PERMISSION_HINT: &str = "run this as root, or as the broker's user after \
    `sysctl -w kernel.perf_event_paranoid=1`; a container also needs CAP_PERFMON";

/// Samples all threads of a process.
pub(super) fn sample(pid: u32, profile: &Profile) -> Result<Stacks, Failure> {
    let Profile {
        seconds, frequency, ..
    } = profile;
    // Unlike the cycle counter, `cpu-clock` exists in every virtual machine.
    let record = format!(
        "record -e cpu-clock --call-graph fp --no-bpf-event -F {frequency} -p {pid} -o - -- sleep {seconds}"
    );
    let samples = perf(&record, Stdio::null())?;
    let script = perf(
        "script -i - -F comm,ip,sym --no-demangle --no-inline",
        samples.into(),
    )?;
    Stacks::parse(BufReader::new(script)).map_err(file_failure)
}

/// Returns the output of `perf` in a file without a name, which an interrupt cannot leave behind.
fn perf(arguments: &str, input: Stdio) -> Result<File, Failure> {
    let mut file = tempfile::tempfile().map_err(file_failure)?;
    let result = Command::new("perf")
        .args(arguments.split(' '))
        .env("LC_ALL", "C")
        .stdin(input)
        .stdout(file.try_clone().map_err(file_failure)?)
        .output()
        .map_err(|error| {
            Failure::new(
                Exit::Other,
                format!("cannot start perf: {error}; {INSTALL_HINT}"),
            )
        })?;
    if !result.status.success() {
        let errors = String::from_utf8_lossy(&result.stderr);
        let message = match ["perf_event_paranoid", "ermission", "not permitted"]
            .iter()
            .any(|sign| errors.contains(sign))
        {
            true => format!("perf is not permitted to sample the broker; {PERMISSION_HINT}"),
            false => format!("perf failed ({}): {}", result.status, errors.trim()),
        };
        return Err(Failure::new(Exit::Other, message));
    }
    file.rewind().map_err(file_failure)?;
    Ok(file)
}

fn file_failure(error: io::Error) -> Failure {
    Failure::new(Exit::Other, format!("cannot use a temporary file: {error}"))
}
