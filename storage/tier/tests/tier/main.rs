//! Tests of the object formats and the commit protocol on the memory bucket.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod checker;
mod cost;
mod formats;
mod histories;
mod repair;
mod scenarios;
mod support;
