//! The crash test ([`crash`], binary `millrace-crash`) and the fuzzer ([`fuzz`], binary
//! `millrace-fuzz`).

pub mod crash;
pub mod fuzz;
