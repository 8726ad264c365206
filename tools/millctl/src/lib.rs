//! The `millctl` command line ([`cli`]), local clusters ([`cluster`]) and brokers as child
//! processes ([`broker`]).
//!
//! All communication with a broker goes through `millrace-client`, as in any application.
//! `millctl log` reads the files of a stopped broker through `millrace-storage`.

pub mod broker;
pub mod cli;
pub mod cluster;
