//! Tests of the group coordinator that replay its log.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod log;
mod model;
mod scripts;
mod share;
mod transactions;
