//! The exit codes and error messages of `millctl`.

use std::fmt;
use std::io;

/// The exit codes of `millctl`. The numbers are stable for scripts; see [`Exit::TABLE`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Success.
    Success = 0,
    /// An error that no other code describes.
    Other = 1,
    /// The command line was wrong.
    Usage = 2,
    /// No such topic, partition, directory, offset or group.
    NotFound = 3,
    /// The broker was unreachable, timed out or is not trusted.
    Connection = 4,
    /// The broker rejected the request.
    Rejected = 5,
    /// A verification found damage or a difference, or a repair left damage.
    Damage = 6,
    /// Interrupted with Ctrl-C or SIGTERM.
    Interrupted = 130,
    /// The reader of standard output closed the pipe.
    Pipe = 141,
}

impl Exit {
    /// The table as `--help` shows it.
    pub const TABLE: &'static str = "\
Exit codes:
  0    everything was done
  1    an error that no other code describes
  2    the command line was wrong
  3    no such topic, partition, offset, group or directory
  4    the broker could not be reached, did not answer in time, or is not the trusted one
  5    the broker refused the request
  6    a verification found damage or a difference, or a repair left damage
  130  interrupted with Ctrl-C or SIGTERM
  141  the reader of standard output went away";
}

impl From<Exit> for std::process::ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// A command's failure: an exit code and a message that suggests what to do next.
#[derive(Debug)]
pub struct Failure {
    /// The process's exit code.
    pub exit: Exit,
    /// The error message; empty if none should be printed.
    pub message: String,
}

impl Failure {
    /// Creates a failure with this exit code and message.
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self {
            exit,
            message: message.into(),
        }
    }

    /// Creates a usage error that argument parsing cannot detect.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    /// Creates a failure for something that does not exist.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(Exit::NotFound, message)
    }

    /// Creates the silent failure for Ctrl-C.
    #[must_use]
    pub fn interrupted() -> Self {
        Self::new(Exit::Interrupted, "")
    }

    /// Creates a failure for an error writing to standard output. A broken pipe is silent.
    #[must_use]
    pub fn from_stdout(error: &io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Self::new(Exit::Pipe, "");
        }
        Self::new(
            Exit::Other,
            format!("cannot write to standard output: {error}"),
        )
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_names_every_code() {
        let codes = [
            Exit::Success,
            Exit::Other,
            Exit::Usage,
            Exit::NotFound,
            Exit::Connection,
            Exit::Rejected,
            Exit::Damage,
            Exit::Interrupted,
            Exit::Pipe,
        ];
        let in_table: Vec<u8> = Exit::TABLE
            .lines()
            .filter_map(|line| line.split_whitespace().next()?.parse().ok())
            .collect();
        assert_eq!(in_table, codes.map(|exit| exit as u8));
    }

    #[test]
    fn a_broken_pipe_prints_no_error() {
        let failure = Failure::from_stdout(&io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!((failure.exit, failure.message.as_str()), (Exit::Pipe, ""));
        let full = Failure::from_stdout(&io::Error::from(io::ErrorKind::StorageFull));
        assert_eq!(full.exit, Exit::Other);
        assert!(!full.message.is_empty());
    }
}
