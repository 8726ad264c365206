//! Runs the crash test, and checks the manual.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod crash;
mod manual;
