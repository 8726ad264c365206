//! `millctl`: see [`millctl::cli`].

use std::process::ExitCode;

fn main() -> ExitCode {
    millctl::cli::main(millrace_macros::version!()).into()
}
