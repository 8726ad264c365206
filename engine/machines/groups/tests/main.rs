//! The integration tests, in one program so that they are compiled and linked once.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod assignor_speed;
mod consumer_model;
mod coordinator;
mod golden;
mod pattern_permissions;
mod streams;
