//! The integration tests, in one program so that they are compiled and linked once.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod enforcement;
mod fuzz;
mod rules;
mod sasl;
mod tokens;
