//! Accepts options that precede their subcommand, as in
//! `millctl --partitions 3 topic create orders`.
//!
//! A command line is reordered only if it fails to parse as written, and the reordered one must be
//! valid, so no option changes its meaning.

use std::ffi::OsString;

use clap::Command;

/// Moves options that precede a subcommand to the end. Returns `None` if there are none.
pub(super) fn options_last(command: &Command, arguments: &[OsString]) -> Option<Vec<OsString>> {
    let (program, arguments) = arguments.split_first()?;
    let (mut command, mut ordered, mut options) = (command, vec![program.clone()], Vec::new());
    let mut rest = arguments.iter();
    while command.has_subcommands() {
        let argument = rest.next()?;
        match argument
            .to_str()
            .and_then(|name| command.find_subcommand(name))
        {
            Some(subcommand) => {
                command = subcommand;
                ordered.push(argument.clone());
            }
            None => options.push(argument.clone()),
        }
    }
    let moved = !options.is_empty();
    ordered.extend(rest.cloned());
    ordered.extend(options);
    moved.then_some(ordered)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Millctl;

    #[test]
    fn options_are_moved_after_the_full_command() {
        let ordered = |line: &str| {
            let arguments: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            let ordered = options_last(&Millctl::command(), &arguments)?;
            Some(ordered.join(" ".as_ref()).to_string_lossy().into_owned())
        };
        let expected = Some("millctl topic create t --partitions 3".to_owned());
        assert_eq!(ordered("millctl --partitions 3 topic create t"), expected);
        assert_eq!(ordered("millctl topic --partitions 3 create t"), expected);
        assert_eq!(ordered("millctl topic create --partitions 3 t"), None);
        assert_eq!(ordered("millctl --partitions 3 topic"), None);
        assert_eq!(ordered("millctl"), None);
    }
}
