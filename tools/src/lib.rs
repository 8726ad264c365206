//! The broker's tools: the `millctl` command line ([`cli`]), the crash test ([`crash`], binary
//! `millrace-crash`), local clusters ([`cluster`]), the simulator ([`sim`]) and the fuzzer
//! ([`fuzz`], binary `millrace-fuzz`).
//!
//! All communication with a broker goes through `millrace-client`, as in any application; nothing
//! here accesses the broker's process directly. `millctl log` reads the files of a stopped broker
//! through `millrace-storage`.

pub mod broker;
pub mod cli;
pub mod cluster;
pub mod crash;
pub mod fuzz;
pub mod hex;
#[cfg(feature = "simulators")]
pub mod sim;
