//! Records the commit of this build, for use in reports.

use std::path::Path;
use std::process::Command;

/// Source paths, relative to this crate. A change in any of them can make the commit dirty.
const SOURCES: [&str; 6] = [
    "src",
    "../engine",
    "../net",
    "../storage",
    "../replication",
    "../Cargo.lock",
];

fn main() {
    println!("cargo::rerun-if-env-changed=MILLRACE_COMMIT");
    if std::env::var_os("MILLRACE_COMMIT").is_some() {
        return; // The commit is set in the environment.
    }
    // The reflog of HEAD changes with every commit and checkout. Missing paths are skipped because
    // Cargo would rerun this script on every build for them.
    let log = git(&["rev-parse", "--git-path", "logs/HEAD"]).unwrap_or_default();
    for source in SOURCES.into_iter().chain([log.as_str()]) {
        if !source.is_empty() && Path::new(source).exists() {
            println!("cargo::rerun-if-changed={source}");
        }
    }
    if let Some(commit) = git(&[
        "describe",
        "--always",
        "--dirty",
        "--abbrev=12",
        "--exclude=*",
    ]) {
        println!("cargo::rustc-env=MILLRACE_COMMIT={commit}");
    }
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let stdout = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| stdout.trim().to_owned())
}
