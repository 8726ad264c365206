//! `millctl` against a single real broker. Each test starts its own.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod support;

mod broker {
    mod access;
    mod commands;
    mod groups;
    mod recovery;
}
