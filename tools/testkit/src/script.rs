//! Golden scripts for state machines.
//!
//! A line that starts with `> ` is a command, and the following lines are its expected trace.
//! `UPDATE_SCRIPTS=1` rewrites the traces. Review the result before committing it.

use std::cell::Cell;
use std::fmt::Write as _;
use std::path::Path;

thread_local! {
    static MAY_UPDATE: Cell<bool> = const { Cell::new(true) };
}

/// Makes the current test ignore `UPDATE_SCRIPTS`.
pub fn forbid_updates() {
    MAY_UPDATE.set(false);
}

/// A state machine that scripts drive.
pub trait Scripted {
    /// Executes one command and returns the lines of its trace.
    fn run(&mut self, words: &[&str]) -> Vec<String>;
}

/// Runs the script `scripts/<name>` under `crate_dir` and asserts that the trace matches.
pub fn play(crate_dir: &str, name: &str, mut machine: impl Scripted) {
    let path = Path::new(crate_dir).join("scripts").join(name);
    let script = std::fs::read_to_string(&path).unwrap();
    let mut trace = String::new();
    for line in script.lines() {
        if line.is_empty() || line.starts_with('#') {
            writeln!(trace, "{line}").unwrap();
        } else if let Some(command) = line.strip_prefix("> ") {
            writeln!(trace, "{line}").unwrap();
            let words: Vec<&str> = command.split_whitespace().collect();
            for response in machine.run(&words) {
                writeln!(trace, "{response}").unwrap();
            }
        }
    }
    if MAY_UPDATE.get() && std::env::var_os("UPDATE_SCRIPTS").is_some() {
        std::fs::write(&path, &trace).unwrap();
    }
    let expected = std::fs::read_to_string(&path).unwrap();
    for (at, (actual, declared)) in trace.lines().zip(expected.lines()).enumerate() {
        assert_eq!(actual, declared, "{name}, line {}", at + 1);
    }
    assert_eq!(trace.lines().count(), expected.lines().count(), "{name}");
}
